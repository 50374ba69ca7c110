//! Stores findings. A timer deletes each one at the end of its lifetime.

use std::collections::BTreeSet;

use revoq_rows::{ReadError, Reader as _, decode_row};

use super::formats;
use crate::findings::{LIFETIME_MS, STORED_PER_KIND_MAX, StoredFinding};
use crate::transaction::LogEntryTransaction;
use crate::{Client, MAINTENANCE_BATCH_MAX, Outcome, keys};

/// See [`LogCommand::StoreFindings`](crate::LogCommand::StoreFindings).
pub(super) fn store(
    transaction: &mut LogEntryTransaction<'_>,
    findings: &[StoredFinding],
) -> Result<Outcome, ReadError> {
    if findings.len() > MAINTENANCE_BATCH_MAX {
        return Ok(Outcome::Unknown);
    }
    let mut grown = BTreeSet::new();
    for finding in findings.iter().filter(|finding| finding.fits() && keys::is_tenant(&finding.tenant)) {
        let client = Client { tenant: &finding.tenant, device: &finding.device, id: &finding.client_id };
        let key = keys::finding(&client, &finding.kind);
        match transaction.row::<StoredFinding>(&key)? {
            Some(stored) if stored.last_ms >= finding.last_ms => continue,
            Some(stored) => transaction.delete(timer(stored.last_ms, &key)),
            None => _ = grown.insert(keys::findings(&finding.tenant, &finding.kind)),
        }
        transaction.mark(timer(finding.last_ms, &key));
        let denial = if formats::forgets_causes(transaction)? { None } else { finding.denial.clone() };
        transaction.put(key, &StoredFinding { denial, ..finding.clone() });
    }
    grown.into_iter().try_for_each(|prefix| delete_excess(transaction, prefix))?;
    Ok(Outcome::Done)
}

/// Deletes the oldest findings below `prefix` that exceed [`STORED_PER_KIND_MAX`].
fn delete_excess(transaction: &mut LogEntryTransaction<'_>, prefix: Vec<u8>) -> Result<(), ReadError> {
    let rows = transaction.scan_prefix(prefix, STORED_PER_KIND_MAX + MAINTENANCE_BATCH_MAX)?;
    let excess = rows.len().saturating_sub(STORED_PER_KIND_MAX);
    if excess == 0 {
        return Ok(());
    }
    let mut by_age = BTreeSet::new();
    for (key, row) in rows {
        by_age.insert((decode_row::<StoredFinding>(&key, &row)?.last_ms, key));
    }
    for (last_ms, key) in by_age.into_iter().take(excess) {
        transaction.delete(timer(last_ms, &key));
        transaction.delete(key);
    }
    Ok(())
}

fn timer(last_ms: u64, key: &[u8]) -> Vec<u8> {
    keys::timer(last_ms.saturating_add(LIFETIME_MS), key)
}
