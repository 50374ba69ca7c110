//! Stores the results of completed fences.

use revoq_credentials::Revision;

use crate::cluster::kept_fence::KeptFence;
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::{KEPT_FENCE_NODES_MAX, PRUNE_MAX};
use crate::transaction::{CommandTransaction, OperationResult};

/// Stores fence results up to revision `until`. If two leaders report the same fence, the first report wins.
pub(crate) fn store(
    transaction: &mut CommandTransaction<'_>,
    fences: &[KeptFence],
    until: Revision,
) -> Result<OperationResult, Error> {
    let mut kept = query::kept_fences(transaction)?;
    let mut done = OperationResult::default();
    for fence in fences.iter().filter(|fence| fence.revision > kept.until) {
        transaction.put(keys::kept_fence(fence.revision), fence);
        kept.nodes += fence.nodes.len() as u64;
        done.changed += 1;
    }
    kept.until = kept.until.max(until);
    if kept.nodes > KEPT_FENCE_NODES_MAX {
        for old in query::kept_fences_after(transaction, Revision(0), PRUNE_MAX)? {
            transaction.delete(keys::kept_fence(old.revision));
            kept.nodes = kept.nodes.saturating_sub(old.nodes.len() as u64);
            if kept.nodes <= KEPT_FENCE_NODES_MAX {
                break;
            }
        }
    }
    transaction.put(keys::kept_fences(), &kept);
    Ok(done)
}
