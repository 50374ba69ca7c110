//! Reads the audit entries in segments, without restoring them.

use std::ops::{ControlFlow, RangeInclusive};

use revoq_archive::{Archive, Catalog, Error as ArchiveError, Segment};
use revoq_credentials::{AuditEntry, Millis};
use revoq_state::query;

use super::source::RestoreSource;
use crate::blocking::run_blocking;
use crate::error::Error;

/// A part of the archived audit log.
enum AuditItem<'a> {
    Entry(&'a AuditEntry),
    /// Revisions that are in no segment.
    Gap(RangeInclusive<u64>),
}

/// The whole archive of a source, whatever revision or time the source names.
pub(super) struct ArchivedAudit {
    source: RestoreSource,
    archive: Archive,
    catalog: Catalog,
}

impl ArchivedAudit {
    pub(super) async fn open(source: &RestoreSource) -> Result<ArchivedAudit, Error> {
        let source = RestoreSource::whole(&source.path, source.secrets.clone());
        let (archive, catalog) = source.list().await?;
        catalog.cluster()?;
        Ok(ArchivedAudit { source, archive, catalog })
    }

    /// Returns the revision of the last audit entry or base backup that is not later than `time`.
    pub(super) async fn revision_at(mut self, time: Millis) -> Result<u64, Error> {
        if let Err(error @ ArchiveError::Forked { .. }) = self.catalog.plan(None) {
            return Err(self.source.unusable(format!("{error}. A time is ambiguous: name a revision")));
        }
        let Some(base) = self.catalog.bases.iter().rfind(|base| base.summary.header.time <= time) else {
            let advice = match self.catalog.bases.first() {
                Some(oldest) => format!("choose {} or later", oldest.summary.header.time),
                None => "check the location".to_owned(),
            };
            return Err(self.source.unusable(format!("no base backup is as old as {time}: {advice}")));
        };
        let start = base.revision();
        let epoch = self.catalog.epoch_at(start);
        self.catalog.segments.retain(|segment| segment.name.history.epoch == epoch);
        run_blocking(move || {
            let mut found = Ok(start);
            self.scan(start, &mut |item| match item {
                AuditItem::Entry(entry) if entry.time > time => ControlFlow::Break(()),
                AuditItem::Entry(entry) => {
                    found = Ok(entry.revision.0);
                    ControlFlow::Continue(())
                }
                AuditItem::Gap(gap) => {
                    found = Err(gap.into_inner());
                    ControlFlow::Break(())
                }
            })?;
            found.map_err(|(first, last)| {
                self.source.unusable(format!(
                    "revisions {first} to {last} are missing, and may precede {time}: put their segments back, or \
                     name a revision"
                ))
            })
        })
        .await
    }

    /// Visits the items after the revision `after`, and returns the last revision of the segments. It blocks.
    fn scan(
        &self,
        mut after: u64,
        visit: &mut dyn FnMut(AuditItem<'_>) -> ControlFlow<()>,
    ) -> Result<u64, Error> {
        let (mut segments, mut end) = (Vec::<Segment>::new(), after);
        for segment in &self.catalog.segments {
            if segment.name.last > end {
                end = segment.name.last;
                segments.push(*segment);
            }
        }
        for chain in segments.chunk_by(|one, next| next.name.after <= one.name.last) {
            let start = chain[0].name.after.max(after);
            if start > after && visit(AuditItem::Gap(after + 1..=start)).is_break() {
                break;
            }
            for write in self.archive.changes(chain, start, None, &self.source.secrets) {
                let write = write.map_err(|error| {
                    self.source.unusable(format!("{error}. If the file is damaged, move it away"))
                })?;
                if query::audit_entry_in(&write)?
                    .is_some_and(|entry| visit(AuditItem::Entry(&entry)).is_break())
                {
                    return Ok(end);
                }
            }
            after = chain[chain.len() - 1].name.last;
        }
        Ok(end)
    }
}
