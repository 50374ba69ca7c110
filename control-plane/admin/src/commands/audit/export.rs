//! The files that `audit list --output json` writes.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::NEWEST_DEFAULT;
use crate::commands::cluster::backup::{ARCHIVE_PREFIX, AUDIT_PREFIX, exports};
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
    pub(crate) items: Vec<AuditEntry>,
}

impl AuditExport {
    pub(crate) fn read(path: &Path) -> Result<AuditExport, Error> {
        let content = files::read_export(path)?;
        let text = revoq_proto::input::text(&content).map_err(Error::file("read", path))?;
        serde_json::from_str(&text).map_err(|error| {
            Error::Audit(format!("{}: not an export of `audit list --output json`: {error}", path.display()))
        })
    }

    /// Returns the number of an entry that the log may have had beyond the end of this file, and the evidence.
    fn omitted(&self) -> Option<(u64, String)> {
        if let Some(last) = self.last {
            return Some((last, format!("is from a log that had entries up to {last}")));
        }
        let end = self.items.last()?;
        (self.items.len() as u64 == NEWEST_DEFAULT && self.revision > Some(end.revision)).then(|| {
            let evidence =
                format!("has exactly {NEWEST_DEFAULT} entries, the default limit of `audit list` in 0.3.0");
            (end.number.saturating_add(1), evidence)
        })
    }
}

/// The entries of several files, backup directories and archives, which may overlap.
pub(crate) struct MergedExports {
    /// In log order.
    pub(crate) entries: Vec<AuditEntry>,
    /// The highest entry that a file suggests the log had, and the evidence.
    pub(crate) expected: Option<(u64, String)>,
}

impl MergedExports {
    pub(crate) fn read(paths: &[PathBuf]) -> Result<MergedExports, Error> {
        let (mut entries, mut expected) = (Vec::new(), None);
        for path in paths {
            if path.is_dir() {
                for file in exports(path, ARCHIVE_PREFIX)?.into_iter().chain(exports(path, AUDIT_PREFIX)?) {
                    entries.extend(AuditExport::read(&file.path)?.items);
                }
            } else {
                let export = AuditExport::read(path)?;
                let omitted = export.omitted();
                expected =
                    expected.max(omitted.map(|(number, why)| (number, format!("{} {why}", path.display()))));
                entries.extend(export.items);
            }
        }
        // Of two copies, keep one with a record. Different entries of one number both stay, and break the chain.
        entries.sort_by_key(|entry| (entry.number, entry.record.is_none()));
        entries.dedup_by(|later, earlier| (later.number, &later.hash) == (earlier.number, &earlier.hash));
        Ok(MergedExports { entries, expected })
    }
}
