//! Reads the fences that the leader has stored.

use revoq_credentials::{Event, Millis, Revision};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate};
use revoq_state::{FenceEnd, KeptFence, KeptFenceNode, query};

use crate::error::Error;
use crate::state::CredentialState;

/// Progress is recorded after this many changes, even if none of them had a fence.
pub(crate) const EVENTS_MAX: usize = 1_000;

/// Returns the changes whose fence is not known to be complete, newest first.
pub fn running(state: &CredentialState, limit: usize) -> Result<Vec<Event>, Error> {
    let Revision(until) = query::kept_fences(&state.stale_read()?)?.until;
    let changes = match state.group.changes(until, 2 * EVENTS_MAX) {
        Err(revoq_consensus::Error::Compacted { .. }) => Vec::new(),
        changes => changes?,
    };
    let events = changes.iter().rev().map(|(_, row)| Event::decode(row));
    let awaited = events.filter(|event| event.as_ref().map_or(true, Event::is_awaited)).take(limit);
    awaited.collect::<Result<_, _>>().map_err(|error| Error::corrupt("a change row", error))
}

/// Returns the final state of a revision's fence, if it is stored.
pub(crate) fn stored_fence(state: &CredentialState, revision: u64) -> Result<Option<FenceUpdate>, Error> {
    let kept = query::kept_fence(&state.stale_read()?, Revision(revision))?;
    let nodes = |fence: KeptFence| fence.nodes.into_iter().map(to_wire_node).collect();
    Ok(kept.map(|fence| FenceUpdate { revision, nodes: nodes(fence), complete: true }))
}

pub(crate) fn to_wire_node(node: KeptFenceNode) -> FenceNode {
    let state = match node.end {
        FenceEnd::Confirmed => FenceState::Confirmed,
        FenceEnd::Fenced | FenceEnd::Exited => FenceState::Fenced,
    };
    FenceNode {
        node: node.node.0,
        name: node.name,
        state: state.into(),
        sessions_cut: node.sessions_cut,
        gate_micros: node.gate_micros,
        confirmed_micros: node.confirmed_micros,
        until_ms: node.until.unwrap_or(Millis(0)).0,
        exited: node.end == FenceEnd::Exited,
        declared_dead_by: node.declared_dead_by.unwrap_or_default(),
    }
}
