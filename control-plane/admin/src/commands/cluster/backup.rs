//! `revoqctl cluster backup`: writes a backup to a file, or maintains a directory of backups.
//!
//! On each run, a directory also receives segments with the new row changes, and the new audit entries
//! (`audit-FIRST-LAST.json`). Files that no remaining backup needs are deleted.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_archive::Retention;
use revoq_proto::backup::{LINE_BYTES_MAX, Summary};
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::durable;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::backups_client::BackupsClient;
use revoq_proto::v1::segments_client::SegmentsClient;
use tokio::io::AsyncWriteExt as _;
use tonic::{Status, Streaming};

use super::segments::SegmentDirectory;
use crate::api::channel_with_secret;
use crate::app::CommandContext;
use crate::commands::audit::export::AuditExport;
use crate::error::Error;
use crate::view::{AuditEntry, List};
use crate::{files, parse};

const BACKUP_SUFFIX: &str = ".backup";
pub(crate) const AUDIT_PREFIX: &str = "audit-";
/// Starts the names of the files of `audit export`, which are never deleted.
pub(crate) const ARCHIVE_PREFIX: &str = "archive-";
const PAGE_SIZE: u32 = 1_000;

/// The arguments of `cluster backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// A new file, or - for standard output; with --keep, a directory; with --reclaim, the replicas' archive
    #[arg(value_name = "FILE|DIRECTORY")]
    target: PathBuf,
    /// Leave out persistent sessions, their subscriptions and queued messages, and retained messages
    #[arg(long)]
    no_messages: bool,
    /// Include them, which is the default
    #[arg(long, conflicts_with = "no_messages")]
    messages: bool,
    /// Write a backup, later changes and audit entries to a directory, and keep this many scheduled backups
    #[arg(long, value_name = "COUNT", value_parser = parse::number(1_u64, None))]
    keep: Option<u64>,
    /// Write only changes and audit entries until the newest backup in the directory is this old
    #[arg(long, value_name = "DURATION", requires = "keep", value_parser = parse::duration)]
    every: Option<Duration>,
    /// Write no backup, but move the files of a restored copy of this cluster into a subdirectory of the archive
    #[arg(long, conflicts_with_all = ["messages", "no_messages", "keep", "every"])]
    reclaim: bool,
    /// Authenticate with the replicas' secret instead of an administrator's certificate; needs --endpoint.
    /// `REVOQ_CONTROL_SECRET_FILE` can name a file with it
    #[arg(long, env = "REVOQ_CONTROL_SECRET", hide_env_values = true, value_parser = Secret::parse)]
    secret: Option<Secret>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`].
pub(crate) async fn run(app: &mut CommandContext<'_>, arguments: BackupArgs) -> Result<(), Error> {
    let BackupArgs { target, no_messages, messages: _, keep, every, reclaim, secret } = arguments;
    let secret = crate::replica_secret::or_file(secret)?;
    if !reclaim && target.to_string_lossy().to_lowercase().starts_with("s3://") {
        let text = "this command writes only to files and directories: for S3, set `archive` on the replicas";
        return Err(Error::Usage(text.to_owned()));
    }
    if keep.is_some() && target == Path::new("-") {
        return Err(Error::Usage("--keep needs a directory, not standard output".to_owned()));
    }
    // Not an error, because the variable is often set in a shell that also has a context.
    if secret.is_some() && app.global().endpoint.is_empty() {
        app.note(
            "the replicas' secret is not used without --endpoint; using the administrator's certificate",
        );
    }
    let source = BackupSource::new(app, secret, !no_messages)?;
    if reclaim {
        let note = super::reclaim::run(&source, &target).await?;
        app.note(&note);
        return Ok(());
    }
    if let Some(keep) = keep {
        let directory = BackupDirectory { path: &target, source: &source };
        return directory.update(app, usize::try_from(keep).unwrap_or(usize::MAX), every).await;
    }
    if target == Path::new("-") {
        // `tokio::io::stdout` would wait for the lock that `main` holds.
        let out = io::stdout().as_fd().try_clone_to_owned().map_err(Error::Output)?;
        return source.write(&mut File::from(out).into()).await.map_err(|error| error.at(&target));
    }
    source.save(&target).await?;
    app.note(&format!("written to {}", target.display()));
    Ok(())
}

/// The cluster to back up.
pub(super) struct BackupSource {
    channel: ControlChannel,
    /// Proof of the replicas' secret. Without it, the administrator's certificate is used.
    proof: Option<Vec<u8>>,
    includes_messages: bool,
    /// Limits the search for a replica, but not the transfer.
    timeout: Duration,
}

/// Why a transfer failed.
enum BackupTransferError {
    Write(io::Error),
    Status(Status),
}

impl From<io::Error> for BackupTransferError {
    fn from(error: io::Error) -> BackupTransferError {
        BackupTransferError::Write(error)
    }
}

impl From<Status> for BackupTransferError {
    fn from(status: Status) -> BackupTransferError {
        BackupTransferError::Status(status)
    }
}

impl BackupTransferError {
    fn at(self, path: &Path) -> Error {
        match self {
            BackupTransferError::Write(error) => Error::file("write", path)(error),
            BackupTransferError::Status(status) => status.into(),
        }
    }
}

impl BackupSource {
    fn new(
        app: &CommandContext<'_>,
        secret: Option<Secret>,
        includes_messages: bool,
    ) -> Result<BackupSource, Error> {
        let endpoints = &app.global().endpoint;
        let timeout = app.global().timeout;
        let (channel, proof) = match secret.filter(|_| !endpoints.is_empty()) {
            Some(secret) => (channel_with_secret(endpoints, &secret)?, Some(secret.proof())),
            None => (app.api()?.channel().clone(), None),
        };
        Ok(BackupSource { channel, proof, includes_messages, timeout })
    }

    async fn parts(&self) -> Result<Streaming<v1::BackupPart>, Status> {
        let request = v1::TakeBackupRequest {
            proof: self.proof.clone().unwrap_or_default().into(),
            includes_messages: self.includes_messages,
            omits_messages: !self.includes_messages,
        };
        let call = |channel| {
            let request = request.clone();
            let is_by_secret = self.proof.is_some();
            async move {
                let mut client = BackupsClient::new(channel);
                if is_by_secret { client.take_by_secret(request).await } else { client.take(request).await }
            }
        };
        Ok(self.channel.call(Persistence::READ.with_patience(self.timeout), call).await?.into_inner())
    }

    pub(super) async fn segments(
        &self,
        mut request: v1::TakeSegmentsRequest,
    ) -> Result<Streaming<v1::SegmentPart>, Status> {
        request.proof = self.proof.clone().unwrap_or_default().into();
        let call = |channel| {
            let request = request.clone();
            let is_by_secret = self.proof.is_some();
            async move {
                let mut client = SegmentsClient::new(channel);
                if is_by_secret { client.take_by_secret(request).await } else { client.take(request).await }
            }
        };
        Ok(self.channel.call(Persistence::READ.with_patience(self.timeout), call).await?.into_inner())
    }

    /// Writes asynchronously: if a slow disk or pipe blocked this thread, the connection would miss its
    /// keep-alive pings and be closed.
    async fn write(&self, out: &mut tokio::fs::File) -> Result<(), BackupTransferError> {
        let mut parts = self.parts().await?;
        while let Some(part) = parts.message().await? {
            out.write_all(&part.data).await?;
            if part.is_last {
                return Ok(out.flush().await?);
            }
        }
        Err(Status::unavailable("the replica stopped in the middle of the backup; try again").into())
    }

    /// Writes to a temporary file and renames it, so that `path` never holds a partial backup.
    async fn save(&self, path: &Path) -> Result<(), Error> {
        if path.is_dir() {
            let text = "this is a directory: name a file, or add --keep COUNT";
            return Err(Error::file("write", path)(io::Error::other(text)));
        }
        if path.exists() {
            return Err(Error::file("write", path)(io::ErrorKind::AlreadyExists.into()));
        }
        let written: Result<(), BackupTransferError> = async {
            let draft = durable::draft(path, files::PRIVATE)?;
            self.write(&mut tokio::fs::File::from(draft.as_file().try_clone()?)).await?;
            Ok(durable::commit(draft, path).map(drop)?)
        }
        .await;
        written.map_err(|failure| failure.at(path))
    }

    pub(super) async fn audit(&self, after: u64) -> Result<v1::ListAuditResponse, Error> {
        let proof = self.proof.clone();
        let call = |channel| {
            let proof = proof.clone();
            async move {
                match proof {
                    Some(proof) => {
                        let request = v1::AuditBySecretRequest { proof: proof.into(), after };
                        BackupsClient::new(channel).audit_by_secret(request).await
                    }
                    None => {
                        let request =
                            v1::ListAuditRequest { after, page_size: PAGE_SIZE, ..Default::default() };
                        AuditClient::new(channel).list(request).await
                    }
                }
            }
        };
        Ok(self.channel.call(Persistence::READ.with_patience(self.timeout), call).await?.into_inner())
    }
}

/// A directory of backups.
struct BackupDirectory<'a> {
    path: &'a Path,
    source: &'a BackupSource,
}

impl BackupDirectory<'_> {
    async fn update(
        &self,
        app: &mut CommandContext<'_>,
        keep: usize,
        every: Option<Duration>,
    ) -> Result<(), Error> {
        files::create_private_directory(self.path)?;
        let mut segments = SegmentDirectory::open(self.path, self.source).await?;
        let newest = backups(self.path)?.pop();
        // Without exports, only the segments can show that the directory belongs to another cluster.
        if let Some((_, backup)) = &newest
            && exports(self.path, AUDIT_PREFIX)?.is_empty()
        {
            segments.extend(backup).await?;
        }
        let summary = newest.as_ref().map(|(summary, _)| summary);
        // Segments follow the exports, so that the audit log of a restored cluster continues the exports.
        let pruned_after = self.update_exports(app, summary).await?;
        let is_outdated = |newest: &Summary| {
            every.is_none_or(|every| parse::clock().0 >= newest.header.time.0 + millis(every))
        };
        let is_due = pruned_after.is_some() || summary.is_none_or(is_outdated);
        let mut continued = newest.map(|(_, path)| path);
        if let Some(backup) = &continued
            && let Some(gap) = segments.extend(backup).await?
        {
            if !is_due {
                app.note(&format!("taking a backup early: {gap}"));
            }
            continued = None;
        }
        if is_due || continued.is_none() {
            let added = self.add_backup(app).await?;
            if let Some(after) = pruned_after {
                self.export(app, after, None).await?;
            }
            // An unbroken chain lets the previous backup stand in for this one.
            if let Some(previous) = continued {
                segments.extend(&previous).await?;
            }
            if let Some(gap) = segments.extend(&added).await? {
                app.warn(&[format!("the next run will take another backup: {gap}")]);
            }
        }
        self.prune(Retention { keep, every: every.unwrap_or_default() })?;
        segments.prune().await
    }

    /// Exports the new audit entries. If some of them were pruned, a backup must come first: it then exports
    /// nothing, and returns the number of the last saved entry.
    async fn update_exports(
        &self,
        app: &mut CommandContext<'_>,
        newest: Option<&Summary>,
    ) -> Result<Option<u64>, Error> {
        let exports = exports(self.path, AUDIT_PREFIX)?;
        let exported = exports.last().map(|export| export.last);
        // The first backup contains all earlier entries.
        let Some(after) = exported.or(newest.map(|summary| summary.header.audit)) else { return Ok(None) };
        let next = self.source.audit(after).await?.entries.first().map_or(0, |entry| entry.number);
        if next > after + 1 {
            app.warn(&[format!(
                "audit entries {} to {} were pruned before they were saved here: to restore an earlier backup, \
                 replay the archive of `audit prune` too",
                after + 1,
                next - 1
            )]);
            return Ok(Some(after));
        }
        self.export(app, after, exports.last()).await?;
        Ok(None)
    }

    async fn add_backup(&self, app: &mut CommandContext<'_>) -> Result<PathBuf, Error> {
        let path = self.path.join(format!("{}{BACKUP_SUFFIX}", parse::clock().to_string().replace(':', "-")));
        self.source.save(&path).await?;
        app.note(&format!("written to {}", path.display()));
        Ok(path)
    }

    /// Exports the audit entries after `after`, one file per page.
    async fn export(
        &self,
        app: &mut CommandContext<'_>,
        mut after: u64,
        last: Option<&AuditExportFile>,
    ) -> Result<(), Error> {
        if let Some(export) = last {
            self.check_continues(export).await?;
        }
        loop {
            let page = self.source.audit(after).await?;
            let (Some(first), Some(last)) = (page.entries.first(), page.entries.last()) else {
                return Ok(());
            };
            let path = self.path.join(format!("{AUDIT_PREFIX}{:012}-{:012}.json", first.number, last.number));
            after = last.number;
            let list = List::<AuditEntry>::new(page.revision, page.entries);
            let text = serde_json::to_string(&list).expect("output types always serialize");
            files::write(&path, &text, files::PRIVATE, true)?;
            app.note(&format!("written to {}", path.display()));
            if after >= page.last {
                return Ok(());
            }
        }
    }

    /// Rejects exports of another audit log. A restored cluster's log continues from the backup, not from the
    /// lost log.
    async fn check_continues(&self, export: &AuditExportFile) -> Result<(), Error> {
        let exported = AuditExport::read(&export.path)?.items.pop().map(|entry| entry.hash);
        let page = self.source.audit(export.last - 1).await?;
        let here = page.entries.into_iter().next().map(AuditEntry::from);
        // The log may be pruned up to exactly the last exported entry.
        let here =
            here.map(|entry| if entry.number == export.last { entry.hash } else { entry.previous_hash });
        if exported.is_some() && exported == here {
            return Ok(());
        }
        Err(Error::Audit(format!(
            "{} is from another cluster, or from before this one was restored: write to another directory",
            export.path.display()
        )))
    }

    /// Deletes the expired backups, and the exports that the remaining backups do not need.
    fn prune(&self, retention: Retention) -> Result<(), Error> {
        let mut backups = backups(self.path)?;
        let times: Vec<_> = backups.iter().map(|(summary, _)| summary.header.time).collect();
        let kept = backups.split_off(retention.expired(&times));
        let needed = kept.first().map_or(0, |(summary, _)| summary.header.audit);
        let old = exports(self.path, AUDIT_PREFIX)?
            .into_iter()
            .filter(|export| export.last <= needed)
            .map(|export| export.path);
        let mut old = backups.into_iter().map(|(_, path)| path).chain(old);
        old.try_for_each(|path| fs::remove_file(&path).map_err(Error::file("delete", &path)))
    }
}

/// A file of audit entries in a backup directory or an archive.
pub(crate) struct AuditExportFile {
    pub(crate) last: u64,
    pub(crate) path: PathBuf,
}

/// Returns `LAST` for a file that is named `PREFIXFIRST-LAST.json`.
pub(crate) fn last_in_name<'a>(path: &'a Path, prefix: &str) -> Option<&'a str> {
    Some(path.file_name()?.to_str()?.strip_prefix(prefix)?.strip_suffix(".json")?.split_once('-')?.1)
}

/// Returns the exports in a directory, in order.
pub(crate) fn exports(directory: &Path, prefix: &str) -> Result<Vec<AuditExportFile>, Error> {
    let export =
        |path: PathBuf| Some(AuditExportFile { last: last_in_name(&path, prefix)?.parse().ok()?, path });
    let mut exports: Vec<_> = list_directory(directory)?.into_iter().filter_map(export).collect();
    exports.sort_by_key(|export| export.last);
    Ok(exports)
}

/// Returns the backups, oldest first.
fn backups(directory: &Path) -> Result<Vec<(Summary, PathBuf)>, Error> {
    let mut backups = Vec::new();
    for path in list_directory(directory)? {
        if path.to_string_lossy().ends_with(BACKUP_SUFFIX) {
            backups
                .extend(summary(&path).map_err(Error::file("read", &path))?.map(|summary| (summary, path)));
        }
    }
    backups.sort_by_key(|(summary, _)| summary.header.time);
    Ok(backups)
}

fn list_directory(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = || fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>();
    read().map_err(Error::file("read", directory))
}

/// Returns `None` if the file is not a backup of a known version.
fn summary(path: &Path) -> io::Result<Option<Summary>> {
    let mut start = Vec::new();
    File::open(path)?.take(LINE_BYTES_MAX as u64).read_to_end(&mut start)?;
    Ok(Summary::parse(&start))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
