//! The random parameters of a run.

use crate::clock::{SECOND, SimulatedTime};
use crate::rng::SeededRng;

/// A kind of failure that the simulation inflicts on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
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

const DISRUPTIONS: [(Disruption, u64); 9] = [
    (Disruption::Kill, 60),
    (Disruption::Elect, 60),
    (Disruption::Restart, 40),
    (Disruption::CutOff, 50),
    (Disruption::LinkDown, 30),
    (Disruption::StreamBreak, 50),
    (Disruption::ClientBreak, 60),
    (Disruption::Lag, 50),
    (Disruption::Renew, 25),
];

#[derive(Clone, Debug)]
pub(super) struct ScenarioPlan {
    pub(super) nodes: u8,
    pub(super) replicas: u8,
    pub(super) clients: usize,
    /// The length of the phase with disruptions.
    pub(super) disruption_phase: SimulatedTime,
    /// The maximum network delay, except for the `slow_permille` share of messages.
    pub(super) delay_ms: u64,
    pub(super) slow_permille: u64,
    pub(super) lease_ms: u64,
    /// The typical interval between a client's actions.
    pub(super) think_ms: u64,
    /// The typical interval between disruptions.
    pub(super) disruption_interval_ms: u64,
    pub(super) disruptions: Vec<Disruption>,
    /// The maximum number of queued messages per filter. Most runs never reach it.
    pub(super) queue_messages: u64,
    /// The clients' Receive Maximum.
    pub(super) receive_max: usize,
    /// When the leader enables the upgrade rules.
    pub(super) upgrade_at: SimulatedTime,
}

/// A queue limit that no run reaches.
const HIGH_QUEUE_LIMIT: u64 = 100_000;

impl ScenarioPlan {
    /// Returns whether messages may be dropped from full queues.
    pub(super) fn has_full_queues(&self) -> bool {
        self.queue_messages < HIGH_QUEUE_LIMIT
    }

    pub(super) fn random(rng: &mut SeededRng) -> ScenarioPlan {
        let mut disruptions: Vec<Disruption> = DISRUPTIONS
            .iter()
            .filter(|(_, percent)| rng.percent(*percent))
            .map(|(disruptions, _)| *disruptions)
            .collect();
        if rng.percent(25) {
            disruptions.truncate(2);
        }
        // In some runs, the lease and some outages each last longer than the time that it takes to declare a
        // node lost.
        let is_long = rng.one_in(10);
        let disruption_phase = if is_long { rng.between(20, 24) } else { rng.between(4, 14) };
        ScenarioPlan {
            nodes: rng.pick(&[2, 3, 3]),
            replicas: 3,
            clients: 3 + rng.index(4),
            disruption_phase: disruption_phase * SECOND,
            delay_ms: rng.pick(&[1, 2, 5, 20]),
            slow_permille: rng.pick(&[0, 0, 5, 30]),
            lease_ms: if is_long { 60_000 } else { rng.pick(&[300, 1_000, 2_000]) },
            think_ms: if is_long { 3_000 } else { rng.pick(&[10, 30, 100]) },
            disruption_interval_ms: rng.pick(&[200, 500, 1_500]),
            disruptions,
            queue_messages: if rng.percent(15) { rng.between(2, 12) } else { HIGH_QUEUE_LIMIT },
            receive_max: rng.pick(&[1, 2, 4, 16]),
            upgrade_at: if rng.percent(30) { disruption_phase * SECOND / 4 } else { 0 },
        }
    }
}
