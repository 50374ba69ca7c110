//! The random parameters of a run.

use crate::chance::Chance;
use crate::clock::{SECOND, Time};

/// A kind of failure that the simulation inflicts on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Havoc {
    /// A broker process is killed, and a new one starts later.
    Kill,
    /// A new leader is elected.
    Elect,
    /// The leader loses its in-memory state.
    Restart,
    /// A broker node is isolated from every replica.
    CutOff,
    /// A broker node cannot reach one replica.
    LinkDown,
    /// The stream between a broker node and the leader breaks.
    StreamBreak,
    /// A client's connection breaks.
    ClientBreak,
    /// A replica stops applying entries for a while.
    Lag,
    /// A client's certificate is revoked and replaced.
    Renew,
}

const HAVOC: [(Havoc, u64); 9] = [
    (Havoc::Kill, 60),
    (Havoc::Elect, 60),
    (Havoc::Restart, 40),
    (Havoc::CutOff, 50),
    (Havoc::LinkDown, 30),
    (Havoc::StreamBreak, 50),
    (Havoc::ClientBreak, 60),
    (Havoc::Lag, 50),
    (Havoc::Renew, 25),
];

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) nodes: u8,
    pub(super) replicas: u8,
    pub(super) clients: usize,
    /// The length of the phase with disruptions.
    pub(super) trouble: Time,
    /// The maximum network delay, except for the `slow_permille` share of messages.
    pub(super) delay_ms: u64,
    pub(super) slow_permille: u64,
    pub(super) lease_ms: u64,
    /// The typical interval between a client's actions.
    pub(super) think_ms: u64,
    /// The typical interval between disruptions.
    pub(super) calm_ms: u64,
    pub(super) havoc: Vec<Havoc>,
    /// The maximum number of queued messages per filter. Most runs never reach it.
    pub(super) queue_messages: u64,
    /// The clients' Receive Maximum.
    pub(super) receive_max: usize,
}

/// A queue limit that no run reaches.
const PLENTY: u64 = 100_000;

impl Plan {
    /// Returns whether messages may be dropped from full queues.
    pub(super) fn has_full_queues(&self) -> bool {
        self.queue_messages < PLENTY
    }

    pub(super) fn draw(chance: &mut Chance) -> Plan {
        let mut havoc: Vec<Havoc> =
            HAVOC.iter().filter(|(_, percent)| chance.percent(*percent)).map(|(havoc, _)| *havoc).collect();
        if chance.percent(25) {
            havoc.truncate(2);
        }
        // In some runs, both the lease and some outages last longer than it takes to declare a node lost.
        let is_long = chance.one_in(10);
        let trouble = if is_long { chance.between(20, 24) } else { chance.between(4, 14) };
        Plan {
            nodes: chance.pick(&[2, 3, 3]),
            replicas: 3,
            clients: 3 + chance.index(3),
            trouble: trouble * SECOND,
            delay_ms: chance.pick(&[1, 2, 5, 20]),
            slow_permille: chance.pick(&[0, 0, 5, 30]),
            lease_ms: if is_long { 60_000 } else { chance.pick(&[300, 1_000, 2_000]) },
            think_ms: if is_long { 3_000 } else { chance.pick(&[10, 30, 100]) },
            calm_ms: chance.pick(&[200, 500, 1_500]),
            havoc,
            queue_messages: if chance.percent(15) { chance.between(2, 12) } else { PLENTY },
            receive_max: chance.pick(&[1, 2, 4, 16]),
        }
    }
}
