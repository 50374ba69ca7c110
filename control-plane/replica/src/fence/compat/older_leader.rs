//! Checks the fences that a leader of an earlier release completes, because it may have lost track of a broker node.

use revoq_consensus::StateReader;
use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, former_name};
use revoq_credentials::{Feature, NodeFence, NodeFencing, NodeId, Revision};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate, PeerFeaturesRequest};
use revoq_state::query;
use tonic::{Code, Status};

use crate::error::Error;
use crate::fence::Fencing;

/// Whether the replica at `address` runs release 0.3.0 or earlier.
pub(crate) async fn is_older(fencing: &Fencing, address: &str) -> Result<bool, Status> {
    if fencing.state.is_in_use(Feature::DerivedDenials) {
        return Ok(false);
    }
    match fencing.state.peers.client(address)?.features(PeerFeaturesRequest {}).await {
        Ok(reply) => {
            Ok(!reply.into_inner().features.iter().any(|name| name == Feature::DerivedDenials.name()))
        }
        // The first release does not have this call.
        Err(status) if status.code() == Code::Unimplemented => Ok(true),
        Err(status) => Err(status),
    }
}

/// Checks an update that an older leader has just sent.
pub(crate) async fn check_relayed(fencing: &Fencing, update: FenceUpdate) -> Result<FenceUpdate, Status> {
    if !update.complete {
        return Ok(update);
    }
    let overlooked = overlooked_nodes(fencing, &fencing.state.read().await?, &expired_nodes(&update))?;
    Ok(with_unconfirmed(update, &overlooked))
}

/// Checks a stored fence.
pub(crate) fn check_stored(fencing: &Fencing, update: FenceUpdate) -> Result<FenceUpdate, Error> {
    let overlooked = missing_from_stored(fencing, &fencing.state.stale_read()?, Revision(update.revision))?;
    Ok(with_unconfirmed(update, &overlooked))
}

/// The overlooked nodes, if an older leader may have stored the fence of `revision`.
pub(crate) fn missing_from_stored(
    fencing: &Fencing,
    state: &StateReader,
    revision: Revision,
) -> Result<Vec<NodeId>, Error> {
    if query::in_use_since(state, Feature::DerivedDenials)?.is_some_and(|since| since <= revision) {
        return Ok(Vec::new());
    }
    overlooked_nodes(fencing, state, &[])
}

/// The nodes that may still serve, although an older leader does not wait for them.
fn overlooked_nodes(
    fencing: &Fencing,
    state: &StateReader,
    expired: &[NodeId],
) -> Result<Vec<NodeId>, Error> {
    let needs_declaration = |row: NodeFence| row.state == NodeFencing::Pending && row.has_unknown_terms();
    let has_unknown_brokers = query::node_fence(state, UNKNOWN_BROKERS)?.is_some_and(needs_declaration)
        || fencing.leases.has_unknown_brokers(state, expired)?;
    let mut nodes = fencing.leases.unproven_removals(state.applied())?;
    nodes.extend(has_unknown_brokers.then_some(UNKNOWN_BROKERS));
    Ok(nodes)
}

/// The nodes for which the fence stopped waiting only because of the lease settings.
fn expired_nodes(update: &FenceUpdate) -> Vec<NodeId> {
    let has_expired = |line: &&FenceNode| {
        line.state() == FenceState::Fenced && !line.exited && line.declared_dead_by.is_empty()
    };
    update.nodes.iter().filter(has_expired).map(|line| NodeId(line.node)).collect()
}

/// Lists `nodes` as unconfirmed, unless they have confirmed the revision.
fn with_unconfirmed(mut update: FenceUpdate, nodes: &[NodeId]) -> FenceUpdate {
    let state = FenceState::Unconfirmed.into();
    for &node in nodes {
        match update.nodes.iter_mut().find(|line| line.node == node.0) {
            Some(line) if line.state() == FenceState::Confirmed => {}
            Some(line) => line.state = state,
            None => {
                let name = former_name(node).to_string();
                update.nodes.push(FenceNode { node: node.0, name, state, ..FenceNode::default() });
            }
        }
    }
    update
}
