//! Checks the fences that a leader of an earlier release completes, because it may have lost track of a broker node.

use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, former_name};
use revoq_credentials::{Feature, NodeId};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate, PeerFeaturesRequest};
use tonic::{Code, Status};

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

/// Adds the unknown broker nodes to the last update, unless this replica can rule them out.
pub(super) async fn check(fencing: &Fencing, mut update: FenceUpdate) -> Result<FenceUpdate, Status> {
    if !update.complete || update.nodes.iter().any(|line| line.node == UNKNOWN_BROKERS.0) {
        return Ok(update);
    }
    let has_expired = |line: &&FenceNode| {
        line.state() == FenceState::Fenced && !line.exited && line.declared_dead_by.is_empty()
    };
    let expired: Vec<_> = update.nodes.iter().filter(has_expired).map(|line| NodeId(line.node)).collect();
    if fencing.leases.may_be_overlooked(&fencing.state.read().await?, &expired)? {
        let (name, state) = (former_name(UNKNOWN_BROKERS).to_string(), FenceState::Unconfirmed.into());
        update.nodes.insert(0, FenceNode { node: UNKNOWN_BROKERS.0, name, state, ..FenceNode::default() });
    }
    Ok(update)
}
