//! Marks the certificates that were issued so shortly before a gap that broker nodes would take them for lost ones.

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Millis, Revision};
use revoq_rows::{ReadError, Reader, Write};

use super::{add_gap, entry_time, mark_if_needed};
use crate::certificates::query::renewals;
use crate::keys::{table, tenant_of};
use crate::limits::PAGE_SIZE_MAX;
use crate::recovery::keys;
use crate::transaction::CommandTransaction;
use crate::{audit, certificates, format, tenants};

/// Visits the certificates to mark, a page at a time.
///
/// The command that begins an epoch marks all of them in memory. A recovery therefore writes the marks ahead of
/// it, with [`GapMarker::next_writes`]. A mark is harmless if no gap follows.
pub struct GapMarker {
    pub(super) gap: HistoryGap,
    /// The unvisited range of each tenant's index by time of issue, last tenant first.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

impl GapMarker {
    /// Prepares for an epoch that begins at this revision and time.
    pub fn new(reader: &dyn Reader, revision: Revision, until: Millis) -> Result<GapMarker, ReadError> {
        let last = audit::query::audit_head(reader)?.map_or(0, |head| head.number);
        let precedes_upgrade = !format::derives_denials(reader)?;
        let gap = HistoryGap::new(revision, last, entry_time(reader, last)?, until, precedes_upgrade);
        let mut ranges = Vec::new();
        // Otherwise, the migration marks the certificates.
        if !precedes_upgrade {
            for (key, _) in reader.scan_prefix(table(tenants::keys::TENANTS), usize::MAX)?.iter().rev() {
                let (prefix, end) = revoq_rows::prefix(certificates::keys::of_tenant(&tenant_of(key)?));
                ranges.push((certificates::keys::issued(prefix, gap.start()), end));
            }
        }
        Ok(GapMarker { gap, ranges })
    }

    /// Returns the marks of the next page, or `None` after the last.
    pub fn next_writes(&mut self, reader: &dyn Reader) -> Result<Option<Vec<Write>>, ReadError> {
        let mut transaction = CommandTransaction::new(reader, self.gap.revision, self.gap.until);
        add_gap(&mut transaction, self.gap)?;
        let has_page = self.mark_page(&mut transaction)?;
        let mut writes = transaction.into_writes();
        let gaps = keys::history_gaps();
        writes.retain(|write| !matches!(write, Write::Put(key, _) if *key == gaps));
        Ok(has_page.then_some(writes))
    }

    pub(super) fn mark_page(&mut self, transaction: &mut CommandTransaction<'_>) -> Result<bool, ReadError> {
        let Some((from, end)) = self.ranges.pop() else { return Ok(false) };
        let page = transaction.scan(&from, &end, PAGE_SIZE_MAX)?;
        self.ranges.extend(page.last().map(|(key, _)| ([key.as_slice(), &[0]].concat(), end)));
        for (key, _) in page {
            let id = certificates::query::id_from_index_key(&key)?;
            if renewals::ancestry(transaction, &id)?.lineage.is_none() {
                mark_if_needed(transaction, &certificates::query::row_by_id(transaction, &id)?)?;
            }
        }
        Ok(true)
    }
}
