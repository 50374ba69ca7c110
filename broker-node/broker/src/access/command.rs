//! Administrators' commands that move this node's clients to other nodes: drain and rebalance.

use std::time::Duration;

use revoq_credentials::{Drained, Millis, Rebalance};
use tokio::sync::watch;

/// The message that explains why a drained node rejects clients.
pub(crate) const DRAINED: &str = "the node is drained";

/// Tells the node whether to serve its clients or to move them to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeCommand {
    /// Serve clients normally.
    Serve,
    /// Reject new clients, and disconnect all others within `duration`. `since` distinguishes one drain from
    /// the next.
    Drain { since: Millis, duration: Duration },
    /// Disconnect the clients in excess of `share` within `duration`.
    Rebalance { share: usize, duration: Duration },
}

/// Holds the current command, and notifies the task that executes it.
pub(crate) struct NodeCommandChannel(watch::Sender<NodeCommand>);

impl NodeCommandChannel {
    pub(super) fn new() -> NodeCommandChannel {
        NodeCommandChannel(watch::Sender::new(NodeCommand::Serve))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<NodeCommand> {
        self.0.subscribe()
    }

    pub(crate) fn is_drained(&self) -> bool {
        matches!(*self.0.borrow(), NodeCommand::Drain { .. })
    }

    /// Starts a drain, or ends it if `drained` is `None`. Repeating the current drain does not restart it.
    pub(crate) fn set_drained(&self, drained: Option<&Drained>) {
        self.0.send_if_modified(|command| {
            let wanted = match drained {
                Some(Drained { since, duration_ms, .. }) => {
                    NodeCommand::Drain { since: *since, duration: Duration::from_millis(*duration_ms) }
                }
                None if matches!(command, NodeCommand::Drain { .. }) => NodeCommand::Serve,
                None => *command,
            };
            std::mem::replace(command, wanted) != wanted
        });
    }

    /// Starts a rebalance, replacing any that is in progress. A drained node ignores it, because it
    /// disconnects all clients anyway.
    pub(crate) fn rebalance(&self, wanted: Rebalance) {
        let share = usize::try_from(wanted.share).unwrap_or(usize::MAX);
        let duration = Duration::from_millis(wanted.duration_ms);
        self.0.send_if_modified(|command| {
            let serves = !matches!(command, NodeCommand::Drain { .. });
            if serves {
                *command = NodeCommand::Rebalance { share, duration };
            }
            serves
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drained(since: u64) -> Drained {
        Drained { name: "b1".parse().expect("a name"), since: Millis(since), duration_ms: 5 }
    }

    #[test]
    fn a_drain_overrides_a_rebalance_and_runs_once() {
        let commands = NodeCommandChannel::new();
        let mut receiver = commands.subscribe();
        let mut has_changed = || {
            std::mem::take(&mut receiver.has_changed().expect("the sender exists")) && {
                receiver.mark_unchanged();
                true
            }
        };
        commands.set_drained(None);
        assert!(!has_changed(), "the node is already serving");
        commands.rebalance(Rebalance { share: 1, duration_ms: 5 });
        assert!(has_changed());
        commands.set_drained(None);
        assert!(!has_changed(), "the rebalance continues");
        commands.set_drained(Some(&drained(1)));
        assert!(has_changed() && commands.is_drained());
        commands.rebalance(Rebalance { share: 1, duration_ms: 5 });
        commands.set_drained(Some(&drained(1)));
        assert!(!has_changed() && commands.is_drained());
        commands.set_drained(Some(&drained(2)));
        assert!(has_changed(), "a new drain starts");
        commands.set_drained(None);
        assert!(has_changed() && !commands.is_drained());
    }
}
