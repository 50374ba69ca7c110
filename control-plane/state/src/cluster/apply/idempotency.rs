//! Stores the outcomes of requests that may be retried.

use revoq_credentials::{Millis, Outcome};
use revoq_rows::{ReadError, Reader};

use crate::cluster::idempotency::{IdempotentRequest, StoredOutcome};
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::{PRUNE_MAX, REQUEST_KEPT_MS, REQUESTS_KEPT_MAX};
use crate::read;
use crate::transaction::{CommandTransaction, check_limit};

/// Prunes some expired outcomes, and refuses the request if the limit is still reached.
pub(crate) fn make_room(transaction: &mut CommandTransaction<'_>) -> Result<(), Error> {
    let (from, to) = (keys::requests_until(Millis(0)), keys::requests_until(transaction.time.plus(1)));
    for (key, _) in transaction.scan(&from, &to, PRUNE_MAX)? {
        let request = key
            .last_chunk()
            .copied()
            .ok_or_else(|| ReadError(format!("key {} has no idempotency key", key.escape_ascii())))?;
        remove_outcome(transaction, &request)?;
    }
    let existing = query::stored_outcome_count(transaction)?;
    let remedy = "leave out the idempotency key, or wait: each is kept for 24 hours";
    check_limit("requests_kept_max", existing, REQUESTS_KEPT_MAX, remedy)?;
    Ok(())
}

pub(crate) fn store_outcome(
    transaction: &mut CommandTransaction<'_>,
    once: &IdempotentRequest,
    outcome: Outcome,
) -> Result<(), ReadError> {
    // An expired outcome may not have been pruned yet.
    remove_outcome(transaction, &once.key)?;
    let until = transaction.time.plus(REQUEST_KEPT_MS);
    transaction.put(keys::request(&once.key), &StoredOutcome { request: once.request, outcome, until });
    transaction.put_index_entry(keys::request_until(until, &once.key));
    count(transaction, |count| count + 1)
}

fn remove_outcome(transaction: &mut CommandTransaction<'_>, key: &[u8; 32]) -> Result<(), ReadError> {
    let Some(StoredOutcome { until, .. }) = read::row(transaction, &keys::request(key))? else {
        return Ok(());
    };
    transaction.delete(keys::request(key));
    transaction.delete(keys::request_until(until, key));
    count(transaction, |count| count - 1)
}

fn count(transaction: &mut CommandTransaction<'_>, change: impl FnOnce(u64) -> u64) -> Result<(), ReadError> {
    let count = change(query::stored_outcome_count(transaction)?);
    transaction.put(keys::stored_outcome_count(), &count);
    Ok(())
}
