//! Delivery counters of a run.

use serde::{Deserialize, Serialize};

/// Totals over all publishers and subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryCounts {
    /// Expected deliveries: messages sent, multiplied by their subscribers.
    pub(crate) expected: u64,
    /// Expected deliveries that arrived.
    pub(crate) delivered: u64,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Messages that arrived after a later message from the same publisher.
    pub(crate) reordered: u64,
    /// QoS 1 and 2 messages that the server did not acknowledge to their publisher.
    pub(crate) unacknowledged: u64,
}

impl DeliveryCounts {
    /// Returns the number of messages that were lost, reordered or not acknowledged. QoS 1 allows duplicates.
    pub(crate) fn faults(self) -> u64 {
        self.lost + self.reordered + self.unacknowledged
    }

    pub(crate) fn add(&mut self, other: DeliveryCounts) {
        self.expected += other.expected;
        self.delivered += other.delivered;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.unacknowledged += other.unacknowledged;
    }
}
