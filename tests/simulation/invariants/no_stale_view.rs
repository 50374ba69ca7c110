//! No broker serves clients with a view that lacks a revision whose fence is complete, unless the fence
//! reported its node as unconfirmed.
//!
//! [`fence_enforced`](super::fence_enforced) detects a violation only when a packet passes. This invariant
//! checks whether a packet could pass, each time a fence completes or a grant arrives.

use std::collections::BTreeMap;

use revoq_lease::{FenceStatus, LeaseState};

use super::Invariant;
use crate::broker::SimulatedBroker;
use crate::oracle::{InvariantContext, ObservedClusterEvent};

#[derive(Debug, Default)]
pub(super) struct NoStaleViewInvariant {
    /// For each node, the revision that its view must have reached before it may serve clients.
    floors: BTreeMap<u64, u64>,
    floor: u64,
}

impl NoStaleViewInvariant {
    fn check_broker(&self, broker: &SimulatedBroker, context: &InvariantContext<'_>) -> Result<(), String> {
        let floor = self.floors.get(&broker.node).copied().unwrap_or(self.floor);
        let view = broker.view.revision().0;
        if view >= floor || context.engine.alive(broker.address()).is_none() || !broker.is_open() {
            return Ok(());
        }
        match broker.lease_state(context.now) {
            LeaseState::NotGranted | LeaseState::Lapsed => Ok(()),
            permitted => Err(format!(
                "node {} may serve ({permitted:?}) at revision {view} after the fence of {floor} completed",
                broker.node
            )),
        }
    }
}

impl Invariant for NoStaleViewInvariant {
    fn name(&self) -> &'static str {
        "no_stale_view"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedClusterEvent::Fence { revision, statuses: lines, .. } => {
                let target = context.reference.last_event(*revision);
                for broker in context.brokers {
                    let line = lines.iter().find(|line| line.node == broker.node);
                    let floor = self.floors.entry(broker.node).or_insert(self.floor);
                    if !line.is_some_and(|line| matches!(line.status, FenceStatus::Unconfirmed { .. })) {
                        *floor = (*floor).max(target);
                    }
                }
                self.floor = self.floor.max(target);
                context.brokers.iter().try_for_each(|broker| self.check_broker(broker, context))
            }
            ObservedClusterEvent::Granted { broker, .. } => {
                self.check_broker(context.broker(*broker), context)
            }
            _ => Ok(()),
        }
    }
}
