//! `revoqctl audit replay`: repeats the changes made after a backup, and opens the restored cluster.

use std::path::PathBuf;

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::backups_client::BackupsClient;
use revoq_proto::v1::restores_client::RestoresClient;
use serde::Serialize;
use tonic::Status;

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::audit::export::MergedExports;
use crate::commands::cluster::open::DEVICES_CAN_CONNECT;
use crate::error::Error;
use crate::output::rows;
use crate::progress::ProgressIndicator;
use crate::view::Tabular;

/// The maximum number of entries in one request. The replica commits them one at a time.
const BATCH_ENTRIES_MAX: usize = 100;
/// The maximum size of the records in one request, unless a single record is larger. This leaves room in a
/// gRPC message for the text of the entries.
const BATCH_RECORD_BYTES_MAX: usize = 1024 * 1024;
const OPEN: &str = "run `revoqctl audit replay --finish`";

/// The arguments of `audit replay`.
#[derive(Debug, Args)]
pub struct ReplayAuditArgs {
    /// The lost cluster's audit log since the backup: exports in order, or the directory of
    /// `cluster backup --keep`
    #[arg(required_unless_present = "finish", value_name = "FILE|DIRECTORY")]
    files: Vec<PathBuf>,
    /// Continue if entries are missing, and list them
    #[arg(long)]
    skip_missing: bool,
    /// Open the cluster to devices, or fail if something needs your attention. Without files, open it
    /// regardless
    #[arg(long)]
    finish: bool,
}

#[derive(Default, Serialize)]
struct AuditReplayResult {
    /// The last entry that has been replayed.
    until: u64,
    /// Whether the cluster is open.
    finished: bool,
    /// The entries that this run could not complete.
    unfinished: Vec<UnfinishedAuditEntry>,
    /// The number of entries that this and all earlier runs could not complete.
    #[serde(skip)]
    unfinished_total: u64,
    /// The highest entry that any run has submitted.
    #[serde(skip)]
    submitted: u64,
}

#[derive(Serialize)]
struct UnfinishedAuditEntry {
    number: u64,
    action: String,
    subject: String,
    reason: String,
}

impl Tabular for UnfinishedAuditEntry {
    const COLUMNS: &'static [&'static str] = &["number", "action", "subject", "reason"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("number", self.number.to_string()),
            ("action", self.action.clone()),
            ("subject", self.subject.clone()),
            ("reason", self.reason.clone()),
        ]
    }
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], also if `--finish` leaves the cluster closed; [`Error::Audit`].
pub(crate) async fn run(app: &mut CommandContext<'_>, arguments: ReplayAuditArgs) -> Result<(), Error> {
    let ReplayAuditArgs { files, skip_missing, finish } = arguments;
    let api = app.api()?.quiet();
    let mut replayed = AuditReplayResult::default();
    let MergedExports { entries, evidence } = MergedExports::read(&files).await;
    replayed.load(&api).await?;
    // Recorded before anything else can fail.
    if let Some((number, reason)) = evidence.missing_entry(replayed.until) {
        app.warn(&replayed.await_entries(&api, number, &reason).await?);
    }
    let entries = wire(entries?)?;
    if replayed.unfinished_total > 0 && entries.first().is_some_and(|first| first.number <= replayed.until) {
        app.warn(&[format!(
            "no entry up to {} is replayed again: to apply those that --skip-missing left out, restore the backup again",
            replayed.until
        )]);
    }
    if let Err(error) = replayed.submit(&api, &entries, skip_missing).await {
        if !replayed.unfinished.is_empty() {
            // The next run skips these entries, and would not list them.
            app.note(&format!("These entries need your attention:\n{}", rows(&replayed.unfinished)));
        }
        return Err(error);
    }
    if let Some(last) = entries.last().filter(|last| last.number < replayed.until) {
        app.warn(&[format!(
            "the files end at entry {}, so they add nothing; if the lost cluster had entries after {}, pass those",
            last.number, replayed.until
        )]);
    }
    let obstacle = replayed.obstacle();
    if finish && (files.is_empty() || obstacle.is_none()) {
        replayed.record_response(
            call(&api, v1::ReplayRequest { is_complete: true, ..Default::default() }).await?,
        );
        replayed.finished = true;
    }
    if replayed.finished {
        app.warn(&replayed.warnings());
        // The cluster is open even if this fails.
        if let Ok(opened) = api
            .read(v1::OpenClusterRequest { dry_run: true, ..Default::default() }, rpc!(RestoresClient::open))
            .await
        {
            app.warn(&opened.warnings);
        }
    }
    app.output.document_or_text(&replayed, || replayed.text())?;
    match obstacle {
        Some(obstacle) if finish && !replayed.finished => Err(Status::failed_precondition(format!(
            "the replay is not finished, because {obstacle}. A restored cluster stays closed. Resolve this first; to \
             open it regardless, {OPEN}"
        ))
        .into()),
        _ => Ok(()),
    }
}

fn next_batch(entries: &[v1::AuditEntry]) -> &[v1::AuditEntry] {
    let mut bytes = 0;
    let fitting = entries.iter().take(BATCH_ENTRIES_MAX).take_while(|entry| {
        bytes += entry.record.len();
        bytes <= BATCH_RECORD_BYTES_MAX
    });
    &entries[..fitting.count().max(1)]
}

fn wire(entries: Vec<crate::view::AuditEntry>) -> Result<Vec<v1::AuditEntry>, Error> {
    let entry = |entry: crate::view::AuditEntry| {
        let number = entry.number;
        let entry = revoq_credentials::AuditEntry::try_from(entry);
        entry.map(|entry| (&entry).into()).map_err(|error| Error::Audit(format!("entry {number}: {error}")))
    };
    entries.into_iter().map(entry).collect()
}

async fn call(api: &ControlPlaneClient, request: v1::ReplayRequest) -> Result<v1::ReplayResponse, Error> {
    api.change(request, rpc!(BackupsClient::replay)).await
}

impl AuditReplayResult {
    async fn submit(
        &mut self,
        api: &ControlPlaneClient,
        entries: &[v1::AuditEntry],
        skips_missing: bool,
    ) -> Result<(), Error> {
        let progress = ProgressIndicator::bar(entries.len() as u64, "audit entries");
        let mut done = 0;
        while done < entries.len() {
            let batch = next_batch(&entries[done..]);
            self.record_response(
                call(api, v1::ReplayRequest { entries: batch.to_vec(), skips_missing, is_complete: false })
                    .await?,
            );
            done += batch.len();
            progress.set(done as u64);
        }
        Ok(())
    }

    /// Loads the results of earlier runs.
    async fn load(&mut self, api: &ControlPlaneClient) -> Result<(), Error> {
        call(api, v1::ReplayRequest::default()).await.map(|response| self.record_response(response))
    }

    /// Makes this and later runs wait for the entries up to `number`. Returns the warnings.
    async fn await_entries(
        &mut self,
        api: &ControlPlaneClient,
        number: u64,
        reason: &str,
    ) -> Result<Vec<String>, Error> {
        self.submitted = self.submitted.max(number);
        let missing = format!("entries may be missing from the exports: {reason}");
        let entries = vec![v1::AuditEntry { number, ..Default::default() }];
        call(api, v1::ReplayRequest { entries, ..Default::default() }).await.map(|_| vec![missing])
    }

    fn record_response(&mut self, response: v1::ReplayResponse) {
        self.until = response.until;
        self.unfinished_total = response.unfinished_total;
        self.submitted = self.submitted.max(response.submitted);
        self.unfinished.extend(response.unfinished.into_iter().map(|left| {
            let v1::replay_response::Unfinished { number, action, subject, reason } = left;
            UnfinishedAuditEntry { number, action, subject, reason }
        }));
    }

    /// Returns the reason, if any, why only an explicit `--finish` without files may open the cluster.
    fn obstacle(&self) -> Option<String> {
        if !self.unfinished.is_empty() {
            return Some("the listed entries need your attention".to_owned());
        }
        self.listed_earlier().or_else(|| self.failure())
    }

    fn listed_earlier(&self) -> Option<String> {
        let count = self.unfinished_total;
        (count > 0).then(|| {
            format!(
                "an earlier run listed missing entries, or others that need your attention ({count} in all)"
            )
        })
    }

    fn failure(&self) -> Option<String> {
        let first = self.until + 1;
        let last = self.submitted;
        (first <= last).then(|| {
            format!(
                "an earlier replay failed or an export is incomplete, so the cluster has not replayed entries {first} to \
                 {last}, nor any later one"
            )
        })
    }

    /// The warnings on opening the cluster. The last is unconditional, because no export shows what followed it.
    fn warnings(&self) -> Vec<String> {
        let general = format!(
            "a credential that the lost cluster denied after audit entry {} may be valid again; if there is \
             one, deny it now",
            self.until
        );
        self.listed_earlier().into_iter().chain(self.failure()).chain([general]).collect()
    }

    fn text(&self) -> String {
        let until = format!("the lost cluster's audit log is replayed up to entry {}", self.until);
        if self.finished {
            return format!("{until}; {DEVICES_CAN_CONNECT}\n");
        }
        if self.unfinished.is_empty() && self.submitted > self.until {
            return format!("{until}; replay the later entries next\n");
        }
        if self.unfinished.is_empty() {
            let until =
                self.listed_earlier().map_or(until.clone(), |listed| format!("{until}, but {listed}"));
            return format!("{until}; if there are no more entries, {OPEN}\n");
        }
        format!("{until}. Resolve these, then {OPEN}\n{}", rows(&self.unfinished))
    }
}
