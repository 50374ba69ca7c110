//! Once the fence of a revision is complete, no broker passes a packet from or to a principal that is denied
//! at that revision, until a later change allows the principal again.
//!
//! Nodes that the fence reports as unconfirmed are exempt.

use std::collections::BTreeMap;

use revoq_lease::FenceStatus;

use super::Invariant;
use crate::oracle::{InvariantContext, ObservedClusterEvent};

#[derive(Debug, Default)]
pub(super) struct FenceEnforcedInvariant {
    /// For each node, the highest revision whose fence completed without reporting the node as unconfirmed.
    floors: BTreeMap<u64, u64>,
    /// The highest revision whose fence is complete. It applies to nodes that joined later.
    floor: u64,
}

impl FenceEnforcedInvariant {
    fn floor(&self, node: u64) -> u64 {
        self.floors.get(&node).copied().unwrap_or(self.floor)
    }
}

impl Invariant for FenceEnforcedInvariant {
    fn name(&self) -> &'static str {
        "fence_enforced"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedClusterEvent::Fence { revision, statuses: lines, .. } => {
                let unconfirmed = |node| {
                    let standing = lines.iter().find(|line| line.node == node).map(|line| line.status);
                    matches!(standing, Some(FenceStatus::Unconfirmed { .. }))
                };
                for broker in context.brokers {
                    let floor = self.floors.entry(broker.node).or_insert(self.floor);
                    if !unconfirmed(broker.node) {
                        *floor = (*floor).max(*revision);
                    }
                }
                self.floor = self.floor.max(*revision);
                Ok(())
            }
            ObservedClusterEvent::Passed { broker, principal, direction, .. } => {
                let broker = context.broker(*broker);
                let floor = self.floor(broker.node);
                if context.reference.allows_since(floor, principal) {
                    return Ok(());
                }
                let view = broker.view.revision();
                Err(format!(
                    "node {} passed a packet ({direction:?}) for {principal:?}, which has been denied \
                     since the completed fence of revision {floor}; its view is at revision {view}",
                    broker.node
                ))
            }
            _ => Ok(()),
        }
    }
}
