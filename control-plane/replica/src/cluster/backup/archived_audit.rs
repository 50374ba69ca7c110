//! Reads the audit entries in segments, without restoring them.

use std::ops::{ControlFlow, RangeInclusive};

use revoq_archive::{Archive, Catalog, Error as ArchiveError, Segment};
use revoq_credentials::{AuditEntry, Millis};
use revoq_state::query;
use tracing::warn;

use super::source::RestoreSource;
use crate::blocking::run_blocking;
use crate::error::Error;

/// The most dropped denials that `cluster open` shows. The log has all of them.
const LISTED_DENIALS_MAX: usize = 1_000;

const DENYING_ACTIONS: &[&str] = &[
    "administrator.remove",
    "bridge.delete",
    "crl.entries",
    "crl.import",
    "crl.lockout",
    "delete",
    "jwt.keys",
    "jwt.revoke",
    "jwt.update",
    "recovery.deny",
    "revoke",
    "suspend",
];

/// A part of the archived audit log.
enum AuditItem<'a> {
    Entry(&'a AuditEntry),
    /// Revisions that are in no segment.
    Gap(RangeInclusive<u64>),
}

impl AuditItem<'_> {
    /// Describes the item if it may have ended someone's access.
    fn denial(self) -> Option<String> {
        let AuditEntry { revision, time, actor, action, subject, before, outcome, .. } = match self {
            AuditItem::Entry(entry) => entry,
            AuditItem::Gap(gap) => {
                let (first, last) = gap.into_inner();
                return Some(format!("any denial in revisions {first} to {last}, which are in no segment"));
            }
        };
        let denies =
            DENYING_ACTIONS.contains(&action.as_str()) || (action == "password.set" && !before.is_empty());
        (denies && outcome == "ok")
            .then(|| format!("`{action}` of {subject} (revision {revision}, {time}, by {actor})"))
    }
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

    /// Logs and lists the denials after the revision `kept`, and the revisions whose denials are unknown.
    pub(super) async fn denials_after(self, kept: u64) -> Result<Vec<String>, Error> {
        run_blocking(move || {
            let mut list = Vec::new();
            let mut count = 0_usize;
            let end = self.scan(kept, &mut |item| {
                if let Some(denial) = item.denial() {
                    warn!("the restore drops {denial}");
                    count += 1;
                    list.extend((count <= LISTED_DENIALS_MAX).then_some(denial));
                }
                ControlFlow::Continue(())
            })?;
            let more = count - list.len();
            list.extend((more > 0).then(|| format!("{more} more, which the restoring replica has logged")));
            list.push(format!("any denial after revision {end}, where the archive ends"));
            Ok(list)
        })
        .await
    }

    /// Visits the items after the revision `after`, and returns the last revision of the segments. It blocks.
    fn scan(
        &self,
        mut after: u64,
        visit: &mut dyn FnMut(AuditItem<'_>) -> ControlFlow<()>,
    ) -> Result<u64, Error> {
        let mut segments = Vec::<Segment>::new();
        let mut end = after;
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
