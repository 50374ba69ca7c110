//! Fences broker nodes. [`revoq_credentials::records::node_fence`] gives the overview.

use revoq_credentials::{Change, Feature, NodeFence, NodeFenceStep, NodeFencing, NodeId, NodeKind, Refusal};
use revoq_rows::ReadError;

use super::nodes;
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::ACTOR_BYTES_MAX;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length};

pub(crate) fn step(
    transaction: &mut CommandTransaction<'_>,
    id: NodeId,
    step: &NodeFenceStep,
) -> Result<OperationResult, Error> {
    let before = query::node_fence(transaction, id)?;
    let row = match (&before, step) {
        (Some(row), _) => row.clone(),
        // The leader may repeat a step, and the node may have left since the step was proposed.
        (None, NodeFenceStep::Complete(_) | NodeFenceStep::Reverse) => {
            return Ok(OperationResult::one_if(false));
        }
        (None, NodeFenceStep::Begin) if query::node(transaction, id)?.is_none() => {
            return Ok(OperationResult::one_if(false));
        }
        // A removal before node fencing was in use has left no row.
        (None, NodeFenceStep::DeclareDead(_))
            if transaction.uses(Feature::DerivedDenials)? && query::has_left_no_row(transaction, id)? =>
        {
            NodeFence::without_row(id, transaction.revision)
        }
        (None, _) => new_row(transaction, id)?,
    };
    let state = match step {
        NodeFenceStep::Begin if before.is_none() => Some(NodeFencing::Pending),
        NodeFenceStep::Complete(revision) if *revision == row.revision && row.is_removed => {
            transaction.changes.push(Change::NodeRemoved(id));
            None
        }
        NodeFenceStep::Complete(revision) if *revision == row.revision => Some(NodeFencing::Fenced),
        NodeFenceStep::Reverse if !row.is_removed => None,
        NodeFenceStep::DeclareDead(by) => {
            check_length("administrator", by.len(), ACTOR_BYTES_MAX)?;
            if let NodeFencing::DeclaredDead(first) = &row.state {
                let state = format!("was already declared dead by {first}");
                return Err(
                    Refusal::precondition(format!("node {id}"), state, "no fence waits for it").into()
                );
            }
            Some(NodeFencing::DeclaredDead(by.clone()))
        }
        NodeFenceStep::Remove => return remove(transaction, row),
        NodeFenceStep::Begin | NodeFenceStep::Complete(_) | NodeFenceStep::Reverse => {
            return Ok(OperationResult::one_if(false));
        }
    };
    transaction
        .audit(format!("node {id}"))
        .before(describe(before.as_ref().map(|before| &before.state), false).to_owned())
        .after(describe(state.as_ref(), row.is_removed).to_owned())
        .detail(format!("broker {}", row.name));
    match state {
        Some(state) => put(transaction, NodeFence { state, ..row }),
        None => transaction.delete(keys::node_fence(id)),
    }
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

fn new_row(transaction: &CommandTransaction<'_>, id: NodeId) -> Result<NodeFence, Error> {
    let node = expect_found(query::node(transaction, id)?, "node", &id.to_string())?;
    if node.kind != NodeKind::Broker {
        return Err(Refusal::precondition(format!("node {id}"), "is a replica", "name a broker node").into());
    }
    let state = NodeFencing::Pending;
    let revision = transaction.revision;
    Ok(NodeFence { node: id, name: node.name, joined: node.revision, state, revision, is_removed: false })
}

fn remove(transaction: &mut CommandTransaction<'_>, row: NodeFence) -> Result<OperationResult, Error> {
    let result = nodes::remove(transaction, row.node)?;
    let state = if row.state == NodeFencing::Pending { row.state } else { NodeFencing::Fenced };
    put(transaction, NodeFence { state, is_removed: true, ..row });
    Ok(result)
}

/// Invalidates the completions that were evaluated under the previous `stale_grace`. A node that has not stopped
/// yet may learn of a longer grace period.
pub(crate) fn restart_pending(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    for row in query::node_fences(transaction)? {
        if row.state == NodeFencing::Pending {
            put(transaction, row);
        }
    }
    Ok(())
}

fn put(transaction: &mut CommandTransaction<'_>, row: NodeFence) {
    transaction.put(keys::node_fence(row.node), &NodeFence { revision: transaction.revision, ..row });
}

fn describe(state: Option<&NodeFencing>, is_removed: bool) -> &'static str {
    match state {
        None if is_removed => "stopped",
        None => "unfenced",
        Some(NodeFencing::Pending) => "fencing",
        Some(NodeFencing::Fenced) => "fenced",
        Some(NodeFencing::DeclaredDead(_)) => "declared dead",
    }
}
