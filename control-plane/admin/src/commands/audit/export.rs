//! The files that `audit list --output json` writes.

use std::io;
use std::path::{Path, PathBuf};

use revoq_archive::{Archive, Base, Location};
use serde::{Deserialize, Serialize};

use super::NEWEST_DEFAULT;
use crate::commands::cluster::backup::{ARCHIVE_PREFIX, AUDIT_PREFIX, exports, last_in_name};
use crate::error::Error;
use crate::files;
use crate::view::AuditEntry;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AuditExport {
    /// The revision that the responding replica had applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<u64>,
    /// The number of the log's last entry. Backup directories, archives and releases up to 0.3.0 omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last: Option<u64>,
    /// The tenant to which the entries are restricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<String>,
    pub(crate) items: Vec<AuditEntry>,
}

impl AuditExport {
    pub(crate) fn read(path: &Path) -> Result<AuditExport, Error> {
        let content = files::read_export(path)?;
        let text = revoq_proto::input::text(&content).map_err(Error::file("read", path))?;
        let invalid = |reason| Error::Audit(format!("{}: {reason}", path.display()));
        let export: AuditExport = serde_json::from_str(&text)
            .map_err(|error| invalid(format!("not an export of `audit list --output json`: {error}")))?;
        match &export.tenant {
            Some(tenant) => {
                Err(invalid(format!("it has only the entries of tenant {tenant}; export the whole log")))
            }
            None => Ok(export),
        }
    }

    /// Whether this may be the output of a release that stopped at its default limit without notice.
    fn may_be_cut_off(&self) -> bool {
        let is_behind = self.items.last().is_some_and(|end| self.revision > Some(end.revision));
        self.last.is_none() && self.items.len() as u64 == NEWEST_DEFAULT && is_behind
    }
}

/// The entries of several files, backup directories and archives, which may overlap.
pub(crate) struct MergedExports {
    /// In log order, or the error of the first file that cannot be read.
    pub(crate) entries: Result<Vec<AuditEntry>, Error>,
    pub(crate) evidence: Evidence,
}

impl MergedExports {
    pub(crate) async fn read(paths: &[PathBuf]) -> MergedExports {
        let mut entries = Vec::new();
        let mut evidence = Evidence::default();
        let mut newest = None;
        let mut failure = None;
        for path in paths {
            let files = evidence.list_exports(path).await.map_err(|error| _ = failure.get_or_insert(error));
            for file in files.unwrap_or_default() {
                let export = evidence.read_export(&file).map_err(|error| _ = failure.get_or_insert(error));
                let Ok(export) = export else { continue };
                // Only the file that was written last says where the log ended.
                let is_whole = file != *path || !export.may_be_cut_off();
                newest = newest.max(Some((export.revision, is_whole, path)));
                entries.extend(export.items);
            }
        }
        if let Some((_, false, path)) = newest.filter(|_| failure.is_none()) {
            evidence.unknown_end = Some(format!(
                "{} has exactly {NEWEST_DEFAULT} entries, the default limit of `audit list` in 0.3.0; pass an \
                 export of the later ones",
                path.display()
            ));
        }
        // Of two copies, keep one with a record. Different entries of one number both stay, and break the chain.
        entries.sort_by_key(|entry| (entry.number, entry.record.is_none()));
        entries.dedup_by(|later, earlier| (later.number, &later.hash) == (earlier.number, &earlier.hash));
        evidence.last_read = entries.last().map_or(0, |entry| entry.number);
        MergedExports { entries: failure.map_or(Ok(entries), Err), evidence }
    }
}

/// Evidence of audit entries beyond the exports, with a warning message for each item.
#[derive(Default)]
pub(crate) struct Evidence {
    /// The last entry that could be read.
    last_read: u64,
    /// Entries that the log had.
    entries: Vec<(u64, String)>,
    /// Set if the log may have gone on by an unknown number of entries.
    unknown_end: Option<String>,
}

impl Evidence {
    /// Returns the highest entry that the log may have had, unless it was read or the cluster has `replayed` it.
    pub(crate) fn missing_entry(self, replayed: u64) -> Option<(u64, String)> {
        let end = self.last_read.max(replayed);
        let next = self.unknown_end.map(|text| (end.saturating_add(1), text));
        self.entries.into_iter().chain(next).max().filter(|(last, _)| *last > end)
    }

    /// Returns the file at `path`, or the exports in a backup directory or an archive.
    async fn list_exports(&mut self, path: &Path) -> Result<Vec<PathBuf>, Error> {
        if !path.is_dir() {
            return Ok(vec![path.to_owned()]);
        }
        let files: Vec<_> =
            exports(path, ARCHIVE_PREFIX)?.into_iter().chain(exports(path, AUDIT_PREFIX)?).collect();
        let archive = Archive::open(&Location::Directory(path.to_owned()))?;
        let catalog = archive.catalog().await;
        if files.is_empty()
            && catalog.as_ref().is_ok_and(|catalog| catalog.bases.iter().all(Base::is_continuous))
        {
            let text = "it was written by neither `cluster backup --keep` nor `audit export`; name the exported files, or \
                        restore from it and run `revoqctl cluster open` if it is a continuous archive";
            return Err(Error::file("read", path)(io::Error::other(text)));
        }
        match async { archive.last_audit_entry(&catalog?).await }.await {
            Ok(None) => {}
            Ok(Some(last)) => {
                let text = format!(
                    "the backups and segments in {} have the entries up to {last}; restore from that directory",
                    path.display()
                );
                self.entries.push((last, text));
            }
            Err(error) => {
                self.unknown_end = Some(format!("a file that may have later entries is unusable: {error}"));
            }
        }
        Ok(files.into_iter().map(|file| file.path).collect())
    }

    fn read_export(&mut self, path: &Path) -> Result<AuditExport, Error> {
        let export = AuditExport::read(path);
        let named = last_in_generated_name(path);
        let file = path.display();
        self.entries.extend(
            named.map(|last| (last, format!("{file} must end with entry {last}; pass an intact copy"))),
        );
        match &export {
            Ok(AuditExport { last: Some(last), .. }) => {
                let text = format!("{file} is from a log that had entries up to {last}; pass those too");
                self.entries.push((*last, text));
            }
            Err(_) if named.is_none() && path.exists() => {
                self.unknown_end = Some(format!("{file} may have later entries; pass a usable export"));
            }
            Ok(_) | Err(_) => {}
        }
        export
    }
}

/// `revoqctl` pads the number with zeros to 12 digits. In any other name, it may be a date.
fn last_in_generated_name(path: &Path) -> Option<u64> {
    let last = [ARCHIVE_PREFIX, AUDIT_PREFIX].into_iter().find_map(|prefix| last_in_name(path, prefix))?;
    last.parse().ok().filter(|_| last.len() == 12 && last.starts_with('0'))
}
