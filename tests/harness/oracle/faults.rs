//! Records the node and link faults that a test injects.
//!
//! Clients then reconnect instead of reporting an error, and the checker knows which losses a fault excuses.

use std::sync::Arc;

use parking_lot::Mutex;

use super::ledger::{DeliveryLedger, LogicalTime, PublishedMessage};

/// An injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The link between two nodes is cut.
    Cut(usize, usize),
    /// A node is paused for longer than its lease and grace period, and then resumes.
    Stopped(usize),
    /// A node is killed and loses its state, and a new one replaces it.
    Killed(usize),
    /// With replicated sessions: as many node, replica and link failures as the cluster must tolerate. This
    /// excuses closed connections and nothing else.
    Storm,
}

impl InjectedFault {
    /// The node that fails, if one does.
    fn node(self) -> Option<usize> {
        match self {
            InjectedFault::Cut(..) => None,
            InjectedFault::Stopped(node) | InjectedFault::Killed(node) => Some(node),
            InjectedFault::Storm => Some(0),
        }
    }

    fn is_between(self, a: usize, b: usize) -> bool {
        match self {
            InjectedFault::Cut(one, other) => (one, other) == (a, b) || (one, other) == (b, a),
            InjectedFault::Stopped(node) | InjectedFault::Killed(node) => node == a || node == b,
            InjectedFault::Storm => false,
        }
    }
}

/// One node, as its clients see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeHealth {
    /// The number of failures and recoveries. Odd while the node is failing.
    pub(super) transitions: u32,
    /// The number of times the node was killed.
    pub(super) deaths: u32,
}

impl NodeHealth {
    pub(super) fn is_failing(self) -> bool {
        !self.transitions.is_multiple_of(2)
    }
}

/// A fault, from before it begins until messages cross every link again.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultOutagePeriod {
    pub(super) fault: InjectedFault,
    pub(super) from: LogicalTime,
    pub(super) until: Option<LogicalTime>,
    pub(super) given_up: Option<NodeAbandonment>,
    /// When the other nodes stopped offering messages to the failed node.
    pub(super) forgotten: Option<LogicalTime>,
}

/// Records that the other nodes declared a paused node gone and dropped the messages queued for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeAbandonment {
    /// The earliest time at which this can have happened.
    pub(super) at: LogicalTime,
    /// Messages that they counted as lost, by QoS.
    pub(super) counted: [f64; 3],
}

impl FaultOutagePeriod {
    /// Whether the other nodes gave up on a node.
    pub(super) fn loses_a_node(&self) -> bool {
        matches!(self.fault, InjectedFault::Killed(_)) || self.given_up.is_some()
    }

    pub(super) fn is_over_before(&self, moment: LogicalTime) -> bool {
        self.until.is_some_and(|until| until < moment)
    }

    /// Whether a shared subscription's message may be offered to a node that is lost, and later to another.
    pub(super) fn may_divert(&self, sent: &PublishedMessage) -> bool {
        self.loses_a_node() && self.forgotten.is_none_or(|forgotten| forgotten >= sent.first)
    }

    /// Whether node `from` may receive a message before it has learned of a subscription on node `to`. The
    /// subscription has been active since `known`.
    pub(super) fn may_hide_subscription(
        &self,
        from: usize,
        to: usize,
        known: LogicalTime,
        sent: &PublishedMessage,
    ) -> bool {
        self.fault.is_between(from, to) && known >= self.from && !self.is_over_before(sent.first)
    }

    /// Whether a message may be lost between two nodes. By `arrived`, it has reached `to` or never will.
    pub(super) fn may_lose(
        &self,
        from: usize,
        to: usize,
        sent: &PublishedMessage,
        arrived: Option<LogicalTime>,
    ) -> bool {
        let is_lost = match self.fault {
            InjectedFault::Cut(..) | InjectedFault::Storm => false,
            InjectedFault::Killed(node) => node == from,
            InjectedFault::Stopped(node) => node == to && self.given_up.is_some(),
        };
        is_lost && !self.is_over_before(sent.first) && arrived.is_none_or(|arrived| arrived > self.from)
    }
}

/// A handle for reporting injected faults, one at a time.
///
/// Call [`begin`](Self::begin), then [`disconnect`](Self::disconnect) unless only a link is cut, then
/// [`end`](Self::end), and finally [`forget`](Self::forget) for a killed node.
pub struct FaultReporter(pub(super) Arc<Mutex<DeliveryLedger>>);

impl FaultReporter {
    /// Records that a fault is about to begin.
    pub fn begin(&self, fault: InjectedFault) {
        let mut ledger = self.0.lock();
        let from = ledger.tick();
        ledger.outages.push(FaultOutagePeriod { fault, from, until: None, given_up: None, forgotten: None });
        if let Some(node) = fault.node() {
            ledger.nodes[node].transitions += 1;
        }
    }

    /// Records that the node has lost its clients, because it was killed or is about to resume.
    pub fn disconnect(&self) {
        let mut ledger = self.0.lock();
        let Some(outage) = ledger.outages.last().copied() else { return };
        for client in 0..ledger.records.len() {
            if Some(ledger.records[client].node) == outage.fault.node() {
                ledger.leaves(client);
            }
        }
        if let InjectedFault::Killed(node) = outage.fault {
            ledger.nodes[node].deaths += 1;
        }
    }

    /// Returns the current logical time, for [`Self::give_up`].
    pub fn now(&self) -> u64 {
        self.0.lock().tick()
    }

    /// Records that the other nodes gave up on the paused node, no earlier than `at`. `counted` is the number
    /// of messages that they counted as lost, by QoS.
    pub fn give_up(&self, at: u64, counted: [f64; 3]) {
        if let Some(outage) = self.0.lock().outages.last_mut() {
            outage.given_up = Some(NodeAbandonment { at, counted });
        }
    }

    /// Records that messages cross every link again.
    pub fn end(&self) {
        let mut ledger = self.0.lock();
        let now = ledger.tick();
        let Some(outage) = ledger.outages.last_mut() else { return };
        outage.until = Some(now);
        if !matches!(outage.fault, InjectedFault::Killed(_)) {
            outage.forgotten = Some(now);
        }
        if let Some(node) = outage.fault.node() {
            ledger.nodes[node].transitions += 1;
        }
    }

    /// Records that no other node considers the killed node a member any more.
    pub fn forget(&self) {
        let mut ledger = self.0.lock();
        let now = ledger.tick();
        if let Some(outage) = ledger.outages.last_mut() {
            outage.forgotten = Some(now);
        }
    }
}
