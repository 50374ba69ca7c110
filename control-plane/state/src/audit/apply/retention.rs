//! Prunes the oldest audit entries.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Feature, Refusal, audit};

use crate::apply::OperationResult;
use crate::apply::transaction::CommandTransaction;
use crate::error::Error;
use crate::keys;
use crate::limits::AUDIT_PRUNE_MAX;
use crate::query::{self, expect_found};

/// Deletes the next [`AUDIT_PRUNE_MAX`] entries, but none after entry `until`. The command's own entry states
/// where the log now starts, so the hash chain covers that too, and the log is never empty.
pub(crate) fn prune(transaction: &mut CommandTransaction<'_>, until: u64) -> Result<OperationResult, Error> {
    if query::restored(transaction)?.is_some() {
        let remedy = "finish `revoqctl audit replay` first";
        return Err(Refusal::precondition("the cluster", "is being restored", remedy).into());
    }
    // Both migrations read the whole log.
    if !query::is_migrated(transaction)?
        || (transaction.uses(Feature::DerivedDenials)? && !query::has_format_4(transaction)?)
    {
        return Err(Refusal::precondition("the cluster", "is migrating its data", "try again later").into());
    }
    let pruned = query::audit_pruned(transaction)?.number;
    let number = until.min(pruned + AUDIT_PRUNE_MAX);
    if number <= pruned {
        return Ok(OperationResult::default());
    }
    let last: Option<AuditEntry> = query::row(transaction, &keys::audit(number))?;
    let last = AuditHead { number, hash: expect_found(last, "audit entry", &number.to_string())?.hash };
    for number in pruned + 1..=number {
        transaction.delete(keys::audit(number));
    }
    transaction.put(keys::audit_pruned(), &last);
    transaction.audit("audit log".to_owned()).detail(audit::prune_detail(last));
    Ok(OperationResult { changed: number - pruned, ..OperationResult::default() })
}
