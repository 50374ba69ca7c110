//! Checks the fences that a leader of an earlier release completes, because it may have lost track of a broker node.

use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, former_name};
use revoq_credentials::{Feature, NodeFencing, NodeId};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate, PeerFeaturesRequest};
use revoq_state::query;
use tonic::{Code, Status};

use crate::error::Error;
use crate::fence::Fencing;

/// Whether the replica at `address` runs release 0.3.0 or earlier.
pub(super) async fn is_older(fencing: &Fencing, address: &str) -> Result<bool, Status> {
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
pub(super) async fn check_relayed(fencing: &Fencing, update: FenceUpdate) -> Result<FenceUpdate, Status> {
    if !update.complete {
        return Ok(update);
    }
    let state = fencing.state.read().await?;
    let is_overlooked = fencing.leases.has_unproven_removal()?
        || fencing.leases.has_unknown_brokers(&state, &expired_nodes(&update))?;
    Ok(if is_overlooked { with_unknown_brokers(update) } else { update })
}

/// Checks a stored fence, which an older leader may have completed if it precedes format 4.
pub(super) fn check_stored(fencing: &Fencing, update: FenceUpdate) -> Result<FenceUpdate, Error> {
    let state = fencing.state.stale_read()?;
    if query::in_use_since(&state, Feature::DerivedDenials)?.is_some_and(|since| since.0 <= update.revision) {
        return Ok(update);
    }
    let is_overlooked = match query::node_fence(&state, UNKNOWN_BROKERS)? {
        Some(row) => row.state == NodeFencing::Pending && row.has_unknown_terms(),
        None => fencing.leases.has_unknown_brokers(&state, &expired_nodes(&update))?,
    };
    Ok(if is_overlooked { with_unknown_brokers(update) } else { update })
}

/// The nodes for which the fence stopped waiting only because of the lease settings.
fn expired_nodes(update: &FenceUpdate) -> Vec<NodeId> {
    let has_expired = |line: &&FenceNode| {
        line.state() == FenceState::Fenced && !line.exited && line.declared_dead_by.is_empty()
    };
    update.nodes.iter().filter(has_expired).map(|line| NodeId(line.node)).collect()
}

fn with_unknown_brokers(mut update: FenceUpdate) -> FenceUpdate {
    if update.nodes.iter().all(|line| line.node != UNKNOWN_BROKERS.0) {
        let (name, state) = (former_name(UNKNOWN_BROKERS).to_string(), FenceState::Unconfirmed.into());
        update.nodes.insert(0, FenceNode { node: UNKNOWN_BROKERS.0, name, state, ..FenceNode::default() });
    }
    update
}
