//! A completed fence lists every known node with a truthful status. A `confirmed` node has no open gate for a
//! denied principal. A node that may still serve such a principal under an unlimited grace period is
//! `unconfirmed`, not `fenced`.

use revoq_credentials::StaleGrace;
use revoq_lease::{NodeStanding, Standing};

use super::Invariant;
use crate::broker::Broker;
use crate::oracle::{Fact, Scene};

#[derive(Debug, Default)]
pub(super) struct Named;

/// Returns a live session whose principal is denied at `revision` and at every later revision.
fn open_gate(broker: &Broker, scene: &Scene<'_>, revision: u64) -> Option<u64> {
    let denied =
        broker.registry.live().find(|(_, session)| !scene.truth.lets_in(revision, &session.principal));
    denied.map(|(number, _)| number)
}

fn judge(line: &NodeStanding, scene: &Scene<'_>, revision: u64, target: u64) -> Result<(), String> {
    let process = scene.process_of(line.node);
    let node = line.node;
    match line.standing {
        Standing::Waiting { .. } => Err(format!("node {node} is still pending in a completed fence")),
        Standing::Confirmed => {
            let open = process.and_then(|broker| open_gate(broker, scene, revision));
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
        Standing::Fenced { .. } => {
            let boundless = |broker: &&Broker| broker.view.settings().stale_grace == StaleGrace::Never;
            let serving = process.filter(boundless).filter(|broker| broker.registry.live().next().is_some());
            match serving.and_then(|broker| open_gate(broker, scene, revision)) {
                Some(session) => {
                    Err(format!("node {node} is fenced, but serves session {session} with unlimited grace"))
                }
                None => Ok(()),
            }
        }
        Standing::Exited if process.is_some() => {
            Err(format!("node {node} is reported as exited, but is running"))
        }
        Standing::Unconfirmed { .. } if !scene.truth.never_in_force() => {
            Err(format!("node {node} is unconfirmed, but the grace period was always finite"))
        }
        Standing::Exited | Standing::Unconfirmed { .. } => Ok(()),
    }
}

impl Invariant for Named {
    fn name(&self) -> &'static str {
        "fence_report"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        let Fact::Fence { revision, lines, .. } = fact else { return Ok(()) };
        let Some(at) = scene.truth.at(*revision) else {
            return Err(format!("a fence completed for uncommitted revision {revision}"));
        };
        // The nodes that were registered at the revision and have not been removed since.
        let mut known = at.nodes.intersection(&scene.truth.latest().nodes);
        if let Some(node) = known.find(|node| !lines.iter().any(|line| line.node == **node)) {
            return Err(format!("the fence of {revision} does not list node {node}"));
        }
        let target = scene.truth.last_event(*revision);
        lines
            .iter()
            .try_for_each(|line| judge(line, scene, *revision, target))
            .map_err(|error| format!("the fence of {revision}: {error}"))
    }
}
