//! Administrators' commands that move this node's clients to other nodes: drain and rebalance.

use std::time::Duration;

use revoq_credentials::{Drained, Millis, Rebalance};
use tokio::sync::watch;

/// The message that explains why a drained node rejects clients.
pub(crate) const DRAINED: &str = "the node is drained";

/// Tells the node whether to serve its clients or to move them to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Serve clients normally.
    Serve,
    /// Reject new clients, and disconnect all others within `duration`. `since` distinguishes one drain from
    /// the next.
    Drain { since: Millis, duration: Duration },
    /// Disconnect the clients in excess of `share` within `duration`.
    Rebalance { share: usize, duration: Duration },
}

/// Holds the current command, and notifies the task that executes it.
pub(crate) struct Orders(watch::Sender<Order>);

impl Orders {
    pub(super) fn new() -> Orders {
        Orders(watch::Sender::new(Order::Serve))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Order> {
        self.0.subscribe()
    }

    pub(crate) fn is_drained(&self) -> bool {
        matches!(*self.0.borrow(), Order::Drain { .. })
    }

    /// Starts a drain, or ends it if `drained` is `None`. Repeating the current drain does not restart it.
    pub(crate) fn set_drained(&self, drained: Option<&Drained>) {
        self.0.send_if_modified(|order| {
            let wanted = match drained {
                Some(Drained { since, duration_ms, .. }) => {
                    Order::Drain { since: *since, duration: Duration::from_millis(*duration_ms) }
                }
                None if matches!(order, Order::Drain { .. }) => Order::Serve,
                None => *order,
            };
            std::mem::replace(order, wanted) != wanted
        });
    }

    /// Starts a rebalance, replacing any that is in progress. A drained node ignores it, because it
    /// disconnects all clients anyway.
    pub(crate) fn rebalance(&self, wanted: Rebalance) {
        let share = usize::try_from(wanted.share).unwrap_or(usize::MAX);
        let duration = Duration::from_millis(wanted.duration_ms);
        self.0.send_if_modified(|order| {
            let serves = !matches!(order, Order::Drain { .. });
            if serves {
                *order = Order::Rebalance { share, duration };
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
        let orders = Orders::new();
        let mut heard = orders.subscribe();
        let mut is_news = || {
            std::mem::take(&mut heard.has_changed().expect("the sender exists")) && {
                heard.mark_unchanged();
                true
            }
        };
        orders.set_drained(None);
        assert!(!is_news(), "the node is already serving");
        orders.rebalance(Rebalance { share: 1, duration_ms: 5 });
        assert!(is_news());
        orders.set_drained(None);
        assert!(!is_news(), "the rebalance continues");
        orders.set_drained(Some(&drained(1)));
        assert!(is_news() && orders.is_drained());
        orders.rebalance(Rebalance { share: 1, duration_ms: 5 });
        orders.set_drained(Some(&drained(1)));
        assert!(!is_news() && orders.is_drained());
        orders.set_drained(Some(&drained(2)));
        assert!(is_news(), "a new drain starts");
        orders.set_drained(None);
        assert!(is_news() && !orders.is_drained());
    }
}
