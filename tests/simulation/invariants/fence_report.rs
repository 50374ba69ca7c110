//! A completed fence lists every known node with a truthful status. A `confirmed` node has no open gate for a
//! denied principal. A node that may still serve such a principal under an unlimited grace period is
//! `unconfirmed`, not `fenced`.

use revoq_credentials::LeaseGracePeriod;
use revoq_lease::{FenceStatus, NodeFenceStatus};

use super::Invariant;
use crate::broker::SimulatedBroker;
use crate::oracle::{InvariantContext, ObservedClusterEvent};

#[derive(Debug, Default)]
pub(super) struct FenceReportInvariant;

/// Returns a live session whose principal is denied at `revision` and at every later revision.
fn open_gate(broker: &SimulatedBroker, context: &InvariantContext<'_>, revision: u64) -> Option<u64> {
    let denied = broker
        .registry
        .live()
        .find(|(_, session)| !context.reference.allows_since(revision, &session.principal));
    denied.map(|(number, _)| number)
}

fn check_status(
    line: &NodeFenceStatus,
    context: &InvariantContext<'_>,
    revision: u64,
    target: u64,
) -> Result<(), String> {
    let process = context.process_of(line.node);
    let node = line.node;
    match line.status {
        FenceStatus::Waiting { .. } => Err(format!("node {node} is still pending in a completed fence")),
        FenceStatus::Confirmed => {
            let open = process.and_then(|broker| open_gate(broker, context, revision));
            let behind = process.filter(|broker| {
                broker.view.revision().0 < target && broker.registry.live().next().is_some()
            });
            match (open, behind) {
                (Some(session), _) => Err(format!("node {node} is confirmed, but session {session} is open")),
                (None, Some(broker)) => {
                    let view = broker.view.revision();
                    Err(format!("node {node} is confirmed, but its view is at revision {view}"))
                }
                (None, None) => Ok(()),
            }
        }
        FenceStatus::Fenced { .. } => {
            let boundless =
                |broker: &&SimulatedBroker| broker.view.settings().stale_grace == LeaseGracePeriod::Never;
            let serving = process.filter(boundless).filter(|broker| broker.registry.live().next().is_some());
            match serving.and_then(|broker| open_gate(broker, context, revision)) {
                Some(session) => {
                    Err(format!("node {node} is fenced, but serves session {session} with unlimited grace"))
                }
                None => Ok(()),
            }
        }
        FenceStatus::Exited | FenceStatus::DeclaredDead if process.is_some() => {
            Err(format!("node {node} is reported as exited, but is running"))
        }
        FenceStatus::Unconfirmed { .. } if !context.reference.had_unlimited_grace() => {
            Err(format!("node {node} is unconfirmed, but the grace period was always finite"))
        }
        FenceStatus::Exited | FenceStatus::DeclaredDead | FenceStatus::Unconfirmed { .. } => Ok(()),
    }
}

impl Invariant for FenceReportInvariant {
    fn name(&self) -> &'static str {
        "fence_report"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        let ObservedClusterEvent::Fence { revision, statuses: lines, .. } = observation else {
            return Ok(());
        };
        let Some(at) = context.reference.at(*revision) else {
            return Err(format!("a fence completed for uncommitted revision {revision}"));
        };
        // The nodes that were registered at the revision and have not been removed since.
        let mut known = at.nodes.intersection(&context.reference.latest().nodes);
        if let Some(node) = known.find(|node| !lines.iter().any(|line| line.node == **node)) {
            return Err(format!("the fence of {revision} does not list node {node}"));
        }
        let target = context.reference.last_event(*revision);
        lines
            .iter()
            .try_for_each(|line| check_status(line, context, *revision, target))
            .map_err(|error| format!("the fence of {revision}: {error}"))
    }
}
