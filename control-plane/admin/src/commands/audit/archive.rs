//! `revoqctl audit export` and `audit prune`: maintain an archive of the audit log, and delete archived entries
//! from the cluster.
//!
//! An archive is a directory of files `archive-FIRST-LAST.json`. Their names differ from those of the exports
//! in a backup directory, which `cluster backup --keep` deletes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_proto::v1;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::audit_retention_client::AuditRetentionClient;
use serde::Serialize;

use super::{HashChainVerifier, require_whole_log};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::commands::cluster::backup::{ARCHIVE_PREFIX, exports};
use crate::error::Error;
use crate::progress::ProgressIndicator;
use crate::view::{AuditEntry, List};
use crate::{files, parse};

const PAGE_SIZE: u32 = 1_000;

/// The arguments of `audit prune`.
#[derive(Debug, Args)]
pub struct PruneAuditArgs {
    /// The archive; created if it does not exist
    directory: PathBuf,
    /// Delete the entries of at least this age, for example 90d
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    older_than: Duration,
    /// Count the entries, but write and delete nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct AuditExported {
    exported: u64,
    last: u64,
    last_hash: String,
}

#[derive(Serialize)]
struct AuditPruned {
    dry_run: bool,
    exported: u64,
    pruned: u64,
    /// The oldest entry that the cluster keeps.
    first: u64,
}

pub(crate) async fn export(app: &mut CommandContext<'_>, directory: &Path) -> Result<(), Error> {
    let mut archive = AuditArchive::open(directory, u64::MAX)?;
    let exported = archive.update(&app.api()?.quiet(), false).await?;
    let end = archive.chain.finish(None)?;
    let text =
        format!("{exported} entries exported, up to entry {}\nlast hash: {}\n", end.last, end.last_hash);
    app.output
        .document_or_text(&AuditExported { exported, last: end.last, last_hash: end.last_hash }, || text)
}

pub(crate) async fn prune(app: &mut CommandContext<'_>, arguments: PruneAuditArgs) -> Result<(), Error> {
    let PruneAuditArgs { directory, older_than, dry_run } = arguments;
    let api = app.api()?.quiet();
    let oldest = page(&api, 0, 1).await?.entries.first().map_or(1, |entry| entry.number);
    let mut archive = AuditArchive::open(&directory, oldest)?;
    // Reading a large archive blocks this thread, so the first connection may have missed its keep-alive pings.
    let api = app.api()?.quiet();
    let exported = archive.update(&api, dry_run).await?;
    let start = archive.chain.finish(None)?.first;
    if start > oldest {
        return Err(Error::Audit(format!(
            "nothing was pruned, because {} lacks entries {oldest} to {}: put their files back, or use a new directory",
            directory.display(),
            start - 1
        )));
    }
    let (last, hash) = archive.chain.last().expect("the archive has entries");
    let older_than_ms = ttl_ms(Some(older_than));
    let exported_hash = hash.to_vec().into();
    let request = v1::PruneAuditRequest { older_than_ms, exported: last, exported_hash, dry_run };
    let (pruned, first) = delete(&api, request).await?;
    app.output.document_or_text(&AuditPruned { dry_run, exported, pruned, first }, || match dry_run {
        true => format!(
            "would export {exported} entries and prune {pruned}; the log would start at entry {first}\n"
        ),
        false => format!("{exported} entries exported, {pruned} pruned; the log starts at entry {first}\n"),
    })
}

/// Repeats the request until it is complete. Returns the number of deleted entries, and the oldest that is left.
async fn delete(api: &ControlPlaneClient, request: v1::PruneAuditRequest) -> Result<(u64, u64), Error> {
    let progress = ProgressIndicator::bar(0, "entries pruned");
    let mut pruned = 0;
    loop {
        let response = api.change(request.clone(), rpc!(AuditRetentionClient::prune)).await?;
        pruned += response.pruned;
        if request.dry_run || response.remaining == 0 {
            return Ok((pruned + response.remaining, response.first + response.remaining));
        }
        progress.set_length(pruned + response.remaining);
        progress.set(pruned);
    }
}

struct AuditArchive<'a> {
    directory: &'a Path,
    /// Ends at the last archived entry.
    chain: HashChainVerifier,
}

impl AuditArchive<'_> {
    /// Verifies the files from the one with entry `from`, and always the last file.
    fn open(directory: &Path, from: u64) -> Result<AuditArchive<'_>, Error> {
        let files = if directory.exists() { exports(directory, ARCHIVE_PREFIX)? } else { Vec::new() };
        let from = from.min(files.last().map_or(0, |file| file.last));
        let mut chain = HashChainVerifier::default();
        files.iter().filter(|file| file.last >= from).try_for_each(|file| chain.add_file(&file.path))?;
        Ok(AuditArchive { directory, chain })
    }

    /// Appends the cluster's new entries, and returns their number.
    async fn update(&mut self, api: &ControlPlaneClient, dry_run: bool) -> Result<u64, Error> {
        self.check_continues(api).await?;
        let progress = ProgressIndicator::bar(0, "entries exported");
        let mut exported = 0;
        loop {
            let page = page(api, self.chain.last().map_or(0, |(last, _)| last), PAGE_SIZE).await?;
            let list = List::<AuditEntry>::new(page.revision, page.entries);
            let (Some(first), Some(last)) = (list.items.first(), list.items.last()) else {
                return Ok(exported);
            };
            list.items.iter().try_for_each(|entry| self.chain.add(entry.clone(), "the cluster"))?;
            if !dry_run {
                self.write(&format!("{ARCHIVE_PREFIX}{:012}-{:012}.json", first.number, last.number), &list)?;
            }
            exported += list.items.len() as u64;
            if last.number >= page.last {
                return Ok(exported);
            }
            progress.set_length(exported + page.last - last.number);
            progress.set(exported);
        }
    }

    async fn check_continues(&self, api: &ControlPlaneClient) -> Result<(), Error> {
        let Some((last, hash)) = self.chain.last() else { return Ok(()) };
        let problem = match page(api, last.saturating_sub(1), 1).await?.entries.first() {
            Some(entry) if entry.hash[..] == hash || entry.previous_hash[..] == hash => return Ok(()),
            Some(entry) if entry.number > last + 1 => format!(
                "lacks entries {} to {}, which were pruned: use the archive that has them, or a new directory",
                last + 1,
                entry.number - 1
            ),
            _ => "is from another cluster, or from before this one was restored: use a new directory"
                .to_owned(),
        };
        Err(Error::Audit(format!("{} {problem}", self.directory.display())))
    }

    /// Returns once the file is durable, because it may soon be the only copy.
    fn write(&self, name: &str, list: &List<AuditEntry>) -> Result<(), Error> {
        files::create_private_directory(self.directory)?;
        let path = self.directory.join(name);
        let text = serde_json::to_string(list).expect("output types always serialize");
        files::write(&path, &text, files::PRIVATE, true)
    }
}

async fn page(api: &ControlPlaneClient, after: u64, page_size: u32) -> Result<v1::ListAuditResponse, Error> {
    let request = v1::ListAuditRequest { after, page_size, tenant: String::new() };
    let page = api.read(request, rpc!(AuditClient::list)).await?;
    require_whole_log(&page)?;
    Ok(page)
}
