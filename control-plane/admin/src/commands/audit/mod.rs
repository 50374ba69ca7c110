//! `revoqctl audit`: lists, verifies and replays the audit log.

pub mod archive;
pub(crate) mod export;
mod replay;
#[cfg(test)]
mod tests;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoq_credentials::TenantName;
use revoq_credentials::audit::{AuditChainVerifier, PRUNE_ACTION, prune_detail};
use revoq_credentials::records::AuditHead;
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use serde::Serialize;

use self::replay::ReplayAuditArgs;
use super::cluster::backup::{ARCHIVE_PREFIX, AUDIT_PREFIX, exports};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::error::Error;
use crate::output::rows;
use crate::parse;
use crate::progress::ProgressIndicator;
use crate::view::{AuditEntry, hex};
use archive::PruneAuditArgs;
use export::AuditExport;

const PAGE_SIZE: u32 = 1_000;
const NEWEST_DEFAULT: u64 = 50;

/// List, verify, archive and replay the hash-chained audit log
#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// List entries, oldest first; --output json produces the export that `audit verify` reads
    List(ListAuditArgs),
    /// Verify the hash chain of the cluster's audit log, or of exported files offline
    Verify(VerifyAuditArgs),
    /// Append the new entries to an archive
    Export {
        /// The archive; created if it does not exist
        directory: PathBuf,
    },
    /// Append the new entries to an archive, then delete the old ones from the cluster
    Prune(PruneAuditArgs),
    /// Replay the changes made after a backup that has no segments, and open the restored cluster
    ///
    /// After a forced recovery, this replays the lost denials.
    Replay(ReplayAuditArgs),
}

/// The arguments of `audit list`.
#[derive(Debug, Args)]
pub struct ListAuditArgs {
    /// List only entries after this number [default: the newest entries]
    #[arg(long, value_name = "NUMBER")]
    pub after: Option<u64>,
    /// List at most this many [default: 50, or all with --after]
    #[arg(long, value_name = "COUNT", value_parser = parse::number(1_u64, None))]
    pub limit: Option<u64>,
    /// List all entries
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
}

/// The arguments of `audit verify`.
#[derive(Debug, Args)]
pub struct VerifyAuditArgs {
    /// Archives, or exports from `audit list --output json`, in order; if omitted, the cluster's log is verified
    pub files: Vec<PathBuf>,
    /// The previously recorded hash of the last entry, to detect truncation
    #[arg(long, value_name = "HASH")]
    pub expect_last: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct AuditVerification {
    pub(super) entries: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) last_hash: String,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::Audit`].
pub async fn run(app: &mut CommandContext<'_>, command: AuditCommand) -> Result<(), Error> {
    match command {
        AuditCommand::List(arguments) => list(app, &arguments).await,
        AuditCommand::Replay(arguments) => replay::run(app, arguments).await,
        AuditCommand::Export { directory } => archive::export(app, &directory).await,
        AuditCommand::Prune(arguments) => archive::prune(app, arguments).await,
        AuditCommand::Verify(arguments) => {
            let mut chain = HashChainVerifier::default();
            if arguments.files.is_empty() {
                verify_live(&app.api()?, &mut chain).await?;
            }
            for path in &arguments.files {
                if path.is_dir() { chain.add_directory(path) } else { chain.add_file(path) }?;
            }
            let verified = chain.finish(arguments.expect_last.as_deref())?;
            let AuditVerification { entries, first, last, last_hash } = &verified;
            app.output.document_or_text(&verified, || {
                format!("{entries} entries verified, {first} to {last}\nlast hash: {last_hash}\n")
            })
        }
    }
}

async fn list(app: &mut CommandContext<'_>, arguments: &ListAuditArgs) -> Result<(), Error> {
    let scope = app.scope().await?;
    let log = AuditLogReader { api: &app.api()?, tenant: scope.as_ref() };
    let progress = ProgressIndicator::spinner("audit entries");
    let after = arguments.after.or(arguments.all.then_some(0));
    let list = match after {
        Some(after) => log.after(after, arguments.limit.unwrap_or(u64::MAX), &progress).await?,
        None => log.newest(arguments.limit.unwrap_or(NEWEST_DEFAULT), &progress).await?,
    };
    drop(progress);
    if let (None, Some(after), Some(first)) = (&scope, after, list.items.first())
        && first.number > after.saturating_add(1)
    {
        app.note(&format!("The entries before {} were pruned; see your archive.", first.number));
    }
    app.output.document_or_text(&list, || rows(&list.items))
}

/// The audit log, optionally filtered by tenant.
struct AuditLogReader<'a> {
    api: &'a ControlPlaneClient,
    tenant: Option<&'a TenantName>,
}

impl AuditLogReader<'_> {
    async fn page(&self, after: u64, page_size: u32) -> Result<v1::ListAuditResponse, Error> {
        let tenant = self.tenant.map_or_default(ToString::to_string);
        let request = v1::ListAuditRequest { after, page_size, tenant };
        self.api.read(request, rpc!(AuditClient::list)).await
    }

    /// Returns the first `limit` entries with a number above `after`.
    async fn after(
        &self,
        mut after: u64,
        limit: u64,
        progress: &ProgressIndicator,
    ) -> Result<AuditExport, Error> {
        let mut list = AuditExport { tenant: self.tenant.map(ToString::to_string), ..AuditExport::default() };
        while (list.items.len() as u64) < limit {
            let wanted = (limit - list.items.len() as u64).min(PAGE_SIZE.into());
            let page = self.page(after, u32::try_from(wanted).expect("at most a page")).await?;
            list.revision = Some(page.revision);
            list.last = Some(page.last);
            let until = page.until;
            list.items.extend(page.entries.into_iter().map(AuditEntry::from));
            progress.set(list.items.len() as u64);
            if until <= after || until >= page.last {
                break;
            }
            after = until;
        }
        Ok(list)
    }

    /// Returns the last `limit` entries. A tenant's entries may be sparse, so the search window grows until
    /// it holds enough.
    async fn newest(&self, limit: u64, progress: &ProgressIndicator) -> Result<AuditExport, Error> {
        let last = self.page(u64::MAX - 1, 1).await?.last;
        let mut back = limit;
        loop {
            let mut list = self.after(last.saturating_sub(back), u64::MAX, progress).await?;
            let found = list.items.len() as u64;
            if found >= limit || back >= last {
                let surplus = found.saturating_sub(limit);
                list.items.drain(..usize::try_from(surplus).unwrap_or(usize::MAX));
                return Ok(list);
            }
            back = back.saturating_mul(8);
        }
    }
}

async fn verify_live(api: &ControlPlaneClient, chain: &mut HashChainVerifier) -> Result<(), Error> {
    let progress = ProgressIndicator::bar(0, "audit entries");
    let log = AuditLogReader { api, tenant: None };
    let mut after = 0;
    loop {
        let page = log.page(after, PAGE_SIZE).await?;
        require_whole_log(&page)?;
        progress.set_length(page.last);
        if page.entries.is_empty() && after < page.last {
            let reason = format!("the cluster: entries {} to {} are missing", after + 1, page.last);
            return Err(Error::Audit(reason));
        }
        for entry in page.entries {
            after = entry.number;
            chain.add(entry.into(), "the cluster")?;
        }
        progress.set(after);
        if after >= page.last {
            return chain.require_first_entry("the cluster");
        }
    }
}

pub(super) fn require_whole_log(page: &v1::ListAuditResponse) -> Result<(), Error> {
    if !page.tenant.is_empty() {
        return Err(Error::Usage(format!(
            "you can read only the entries of tenant {}, and a partial log cannot be verified: ask a \
                 cluster administrator",
            page.tenant
        )));
    }
    Ok(())
}

/// Verifies the hash chain of consecutive entries.
#[derive(Default)]
pub(super) struct HashChainVerifier {
    verifier: AuditChainVerifier,
    entries: u64,
    first: Option<u64>,
    /// The detail of the pruning that explains a start after entry 1, until its entry is found.
    unseen_pruning: Option<String>,
}

impl HashChainVerifier {
    pub(super) fn add(&mut self, entry: AuditEntry, source_name: &str) -> Result<(), Error> {
        let number = entry.number;
        let entry = revoq_credentials::AuditEntry::try_from(entry)
            .map_err(|error| Error::Audit(format!("{source_name}: entry {number}: {error}")))?;
        self.verifier.check(&entry).map_err(|fault| Error::Audit(format!("{source_name}: {fault}")))?;
        self.entries += 1;
        if *self.first.get_or_insert(number) == number && number != 1 {
            let last = AuditHead { number: number.saturating_sub(1), hash: entry.previous_hash };
            self.unseen_pruning = Some(prune_detail(last));
        }
        self.unseen_pruning.take_if(|detail| entry.action == PRUNE_ACTION && entry.detail == *detail);
        Ok(())
    }

    /// The number and hash of the last entry.
    pub(super) fn last(&self) -> Option<(u64, [u8; 32])> {
        self.verifier.last()
    }

    /// Adds the archive in a directory, or else the exports of `cluster backup --keep`.
    fn add_directory(&mut self, directory: &std::path::Path) -> Result<(), Error> {
        let archive = exports(directory, ARCHIVE_PREFIX)?;
        let files = if archive.is_empty() { exports(directory, AUDIT_PREFIX)? } else { archive };
        if files.is_empty() {
            return Err(Error::Usage(format!("{} contains no exported audit entries", directory.display())));
        }
        files.iter().try_for_each(|file| self.add_file(&file.path))
    }

    pub(super) fn add_file(&mut self, path: &std::path::Path) -> Result<(), Error> {
        let source_name = path.display().to_string();
        AuditExport::read(path)?.items.into_iter().try_for_each(|entry| self.add(entry, &source_name))
    }

    /// Checks that the log starts at entry 1, or where one of its own entries says that it was pruned.
    pub(super) fn require_first_entry(&self, source_name: &str) -> Result<(), Error> {
        match self.first {
            Some(first) if self.unseen_pruning.is_some() => Err(Error::Audit(format!(
                "{source_name}: the log starts at entry {first}, not 1, and records no such pruning"
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn finish(&self, expected_last: Option<&str>) -> Result<AuditVerification, Error> {
        let last = self.verifier.last();
        let (last, hash) = last.ok_or_else(|| Error::Audit("there are no entries".to_owned()))?;
        let last_hash = hex(&hash);
        if let Some(expected) = expected_last.filter(|expected| !expected.eq_ignore_ascii_case(&last_hash)) {
            let reason = format!(
                "the last entry, {last}, has hash {last_hash} and not {expected}: entries are missing \
                 at the end, or new ones were appended"
            );
            return Err(Error::Audit(reason));
        }
        Ok(AuditVerification { entries: self.entries, first: self.first.unwrap_or(last), last, last_hash })
    }
}
