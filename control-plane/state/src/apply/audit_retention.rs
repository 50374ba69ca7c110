//! Prunes the oldest audit entries.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Feature, Refusal, audit};

use crate::error::Error;
use crate::lifecycle::revocation::suspensions;
use crate::limits::AUDIT_PRUNE_MAX;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{format, read, recovery};

/// Deletes the next [`AUDIT_PRUNE_MAX`] entries, but none after entry `until`. The command's own entry states
/// where the log now starts, so the hash chain covers that too, and the log is never empty.
pub(crate) fn prune(transaction: &mut CommandTransaction<'_>, until: u64) -> Result<OperationResult, Error> {
    if recovery::query::restored(transaction)?.is_some() {
        let remedy = "finish `revoqctl audit replay` first";
        return Err(Refusal::precondition("the cluster", "is being restored", remedy).into());
    }
    // Both migrations read the whole log.
    if !format::is_migrated(transaction)?
        || (transaction.uses(Feature::DerivedDenials)? && !format::has_format_4(transaction)?)
    {
        return Err(Refusal::precondition("the cluster", "is migrating its data", "try again later").into());
    }
    let pruned = crate::audit::query::audit_pruned(transaction)?.number;
    let number = until.min(pruned + AUDIT_PRUNE_MAX);
    if number <= pruned {
        return Ok(OperationResult::default());
    }
    let last: Option<AuditEntry> = read::row(transaction, &crate::audit::keys::audit(number))?;
    let last = expect_found(last, "audit entry", &number.to_string())?;
    suspensions::prune_parts(transaction, last.revision)?;
    let last = AuditHead { number, hash: last.hash };
    for number in pruned + 1..=number {
        transaction.delete(crate::audit::keys::audit(number));
    }
    transaction.put(crate::audit::keys::audit_pruned(), &last);
    transaction.audit("audit log".to_owned()).detail(audit::prune_detail(last));
    Ok(OperationResult { changed: number - pruned, ..OperationResult::default() })
}
