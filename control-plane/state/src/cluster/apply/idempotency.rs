//! Stores the outcomes of requests that may be retried.

use revoq_credentials::{Feature, Fingerprint, Millis, Outcome};
use revoq_rows::{ReadError, Reader};

use super::share::{Holdings, SharedLimit};
use crate::cluster::idempotency::{IdempotentRequest, StoredOutcome};
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::{PRUNE_MAX, REQUEST_KEPT_MS, REQUESTS_KEPT_MAX};
use crate::read;
use crate::transaction::CommandTransaction;

const LIMIT: SharedLimit<'_> = SharedLimit {
    name: "requests_kept_max",
    capacity: REQUESTS_KEPT_MAX,
    has_cluster_rows: true,
    remedy: "leave out the idempotency key, or wait: each is kept for 24 hours",
};

/// Prunes some expired outcomes, and refuses the request if there is still no room for its outcome.
pub(crate) fn make_room(
    transaction: &mut CommandTransaction<'_>,
    once: &IdempotentRequest,
) -> Result<(), Error> {
    let from = keys::requests_until(Millis(0));
    let to = keys::requests_until(transaction.time.plus(1));
    let expired = transaction.scan(&from, &to, PRUNE_MAX)?;
    // A refusal would undo the pruning, and the outcomes that are left may be the tenant's expired ones.
    let tenant = once.tenant.filter(|_| expired.len() < PRUNE_MAX);
    for (key, _) in expired {
        let request = key
            .last_chunk()
            .copied()
            .ok_or_else(|| ReadError(format!("key {} has no idempotency key", key.escape_ascii())))?;
        remove_outcome(transaction, &request)?;
    }
    let all = query::stored_outcome_count(transaction)?;
    let of_cluster = all.saturating_sub(tenant_count(transaction, None)?);
    let own = tenant.map(|tenant| tenant_count(transaction, Some(&tenant))).transpose()?;
    LIMIT.check(transaction, &Holdings { all, of_cluster, own })
}

pub(crate) fn store_outcome(
    transaction: &mut CommandTransaction<'_>,
    once: &IdempotentRequest,
    outcome: Outcome,
) -> Result<(), ReadError> {
    // An expired outcome may not have been pruned yet.
    remove_outcome(transaction, &once.key)?;
    let until = transaction.time.plus(REQUEST_KEPT_MS);
    let tenant = if transaction.uses(Feature::Format7)? { once.tenant } else { None };
    transaction
        .put(keys::request(&once.key), &StoredOutcome { request: once.request, outcome, until, tenant });
    transaction.put_index_entry(keys::request_until(until, &once.key));
    count(transaction, tenant, |count| count + 1)
}

fn remove_outcome(transaction: &mut CommandTransaction<'_>, key: &[u8; 32]) -> Result<(), ReadError> {
    let Some(StoredOutcome { until, tenant, .. }) = read::row(transaction, &keys::request(key))? else {
        return Ok(());
    };
    transaction.delete(keys::request(key));
    transaction.delete(keys::request_until(until, key));
    count(transaction, tenant, |count| count - 1)
}

fn count(
    transaction: &mut CommandTransaction<'_>,
    tenant: Option<Fingerprint>,
    change: impl Fn(u64) -> u64,
) -> Result<(), ReadError> {
    let count = change(query::stored_outcome_count(transaction)?);
    transaction.put(keys::stored_outcome_count(), &count);
    let Some(tenant) = tenant else { return Ok(()) };
    for holder in [Some(&tenant), None] {
        match change(tenant_count(transaction, holder)?) {
            0 => transaction.delete(keys::tenant_outcome_count(holder)),
            count => transaction.put(keys::tenant_outcome_count(holder), &count),
        }
    }
    Ok(())
}

/// The number of stored outcomes of one tenant, or of all.
fn tenant_count(reader: &dyn Reader, tenant: Option<&Fingerprint>) -> Result<u64, ReadError> {
    Ok(read::row(reader, &keys::tenant_outcome_count(tenant))?.unwrap_or_default())
}
