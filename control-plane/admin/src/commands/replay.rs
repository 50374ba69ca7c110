//! `revoqctl audit replay`: what a restored cluster has to be told before it lets devices in.

use std::path::PathBuf;

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::backups_client::BackupsClient;
use serde::Serialize;

use super::backup::read_exports;
use crate::api::Api;
use crate::app::App;
use crate::error::Error;
use crate::progress::Progress;
use crate::screen::rows;
use crate::view::View;

/// Entries in one call: it does them one after the other.
const ENTRIES: usize = 100;
/// Bytes of records in one call, unless a single record has more. A message has room for them and for the texts.
const RECORD_BYTES: usize = 1024 * 1024;

/// What the command is given.
#[derive(Debug, Args)]
pub struct Replay {
    /// The lost cluster's audit log since the backup: exports in their order, or the folder of `cluster backup --keep`
    #[arg(required_unless_present = "finish", value_name = "FILE|FOLDER")]
    files: Vec<PathBuf>,
    /// Go on where entries are missing, and list them
    #[arg(long)]
    skip_missing: bool,
    /// That is all: let devices in, unless something is left to see to. Without files: let them in whatever is left
    #[arg(long)]
    finish: bool,
}

#[derive(Serialize)]
struct Replayed {
    /// The last entry in force.
    until: u64,
    /// Devices are let in.
    finished: bool,
    unfinished: Vec<Unfinished>,
}

#[derive(Serialize)]
struct Unfinished {
    number: u64,
    action: String,
    subject: String,
    reason: String,
}

impl View for Unfinished {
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

/// Does it.
///
/// # Errors
/// [`Error::Status`], [`Error::Audit`].
pub(super) async fn run(app: &mut App<'_>, arguments: Replay) -> Result<(), Error> {
    let Replay { files, skip_missing, finish } = arguments;
    let api = app.api()?.quiet();
    let mut replayed = Replayed { until: 0, finished: false, unfinished: Vec::new() };
    let entries = wire(read_exports(&files)?)?;
    let progress = Progress::bar(entries.len() as u64, "audit entries");
    let mut done = 0;
    while done < entries.len() {
        let entries = next_batch(&entries[done..]);
        let request =
            v1::ReplayRequest { entries: entries.to_vec(), skips_missing: skip_missing, is_complete: false };
        replayed.take(call(&api, request).await?);
        done += entries.len();
        progress.set(done as u64);
    }
    drop(progress);
    if finish && replayed.unfinished.is_empty() {
        replayed.take(call(&api, v1::ReplayRequest { is_complete: true, ..Default::default() }).await?);
        replayed.finished = true;
    }
    app.screen.either(&replayed, || replayed.text())
}

fn next_batch(entries: &[v1::AuditEntry]) -> &[v1::AuditEntry] {
    let mut bytes = 0;
    let fitting = entries.iter().take(ENTRIES).take_while(|entry| {
        bytes += entry.record.len();
        bytes <= RECORD_BYTES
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

/// Asked again at will: what is in force already is passed over.
async fn call(api: &Api, request: v1::ReplayRequest) -> Result<v1::ReplayResponse, Error> {
    api.change(request, |channel, request| async move { BackupsClient::new(channel).replay(request).await })
        .await
}

impl Replayed {
    fn take(&mut self, answer: v1::ReplayResponse) {
        self.until = answer.until;
        self.unfinished.extend(answer.unfinished.into_iter().map(|left| {
            let v1::replay_response::Unfinished { number, action, subject, reason } = left;
            Unfinished { number, action, subject, reason }
        }));
    }

    fn text(&self) -> String {
        let until = format!("the lost cluster's audit log is in force up to entry {}", self.until);
        if self.finished {
            return format!("{until}; devices are let in\n");
        }
        let next = "let devices in with `revoqctl audit replay --finish`";
        if self.unfinished.is_empty() {
            return format!("{until}; if there is no more, {next}\n");
        }
        format!("{until}. See to these, then {next}\n{}", rows(&self.unfinished))
    }
}
