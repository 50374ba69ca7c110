//! Starts random disruptions and repairs them later.

use super::client::ConnectionPhase;
use super::identities;
use super::packet::{DisruptionRepair, SimAddress, SimulationEvent};
use super::plan::Disruption;
use super::world::SimulatedCluster;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};

impl SimulatedCluster {
    /// Starts a random disruption and schedules the next one.
    pub(super) fn disrupt(&mut self) {
        if self.engine.now >= self.engine.plan.disruption_phase {
            return;
        }
        let calm = self.engine.plan.disruption_interval_ms * MILLISECOND;
        let next = self.engine.rng.between(calm / 4, calm * 2);
        self.engine.after(next, SimulationEvent::Disrupt);
        if self.engine.plan.disruptions.is_empty() {
            return;
        }
        let at = self.engine.rng.index(self.engine.plan.disruptions.len());
        let node = self.engine.rng.index(self.nodes.len());
        let replica = u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas");
        match self.engine.plan.disruptions[at] {
            Disruption::Kill => self.kill(node),
            Disruption::Elect => self.change_leader(replica),
            Disruption::Restart => {
                // The leader restarts within the same term.
                self.replicas[usize::from(self.log.leader)].depose(&mut self.engine);
            }
            Disruption::CutOff => {
                let address = self.nodes[node].address();
                let time = self.outage_duration();
                (0..self.engine.plan.replicas)
                    .for_each(|slot| self.cut(address, SimAddress::Replica(slot), time));
            }
            Disruption::LinkDown => {
                let address = self.nodes[node].address();
                let time = self.outage_duration();
                self.cut(address, SimAddress::Replica(replica), time);
            }
            Disruption::StreamBreak => self.break_random(|ends| matches!(ends[1], SimAddress::Replica(_))),
            Disruption::ClientBreak => self.break_random(|ends| matches!(ends[0], SimAddress::Client(_))),
            Disruption::Lag => {
                let time = self.engine.rng.between(10 * MILLISECOND, SECOND);
                self.replicas[usize::from(replica)].lags_until = self.engine.now + time;
            }
            Disruption::Renew => self.renew(),
        }
    }

    /// Returns the duration of an outage. It is usually short, but sometimes long enough for a node to be
    /// declared lost.
    fn outage_duration(&mut self) -> SimulatedTime {
        let most = self.engine.rng.pick(&[300, 2_000, 2_000, 20_000]);
        self.engine.rng.between(1, most) * MILLISECOND
    }

    fn kill(&mut self, node: usize) {
        if !self.nodes[node].is_up {
            return;
        }
        self.engine.totals.kills += 1;
        self.nodes[node].stop(&mut self.engine);
        let slot = self.nodes[node].slot;
        let time = self.outage_duration();
        self.engine.after(time, SimulationEvent::DisruptionRepair(DisruptionRepair::Start(slot)));
    }

    /// Elects a leader. The previous leader finds out after a random delay.
    fn change_leader(&mut self, leader: u8) {
        self.engine.totals.elections += 1;
        let slot = self.log.leader;
        let term = self.log.term;
        let time = self.engine.rng.between(MILLISECOND, SECOND);
        self.engine.after(time, SimulationEvent::Deposed { slot, term });
        self.elect(leader);
    }

    fn cut(&mut self, one: SimAddress, other: SimAddress, time: SimulatedTime) {
        self.engine.totals.cuts += 1;
        self.engine.cut(one, other);
        self.engine.after(time, SimulationEvent::DisruptionRepair(DisruptionRepair::Reconnect(one, other)));
    }

    fn break_random(&mut self, is_match: impl Fn(&[SimAddress; 2]) -> bool) {
        if let Some(connection) = self.engine.random_connection(is_match) {
            self.engine.break_connection(connection);
        }
    }

    /// Revokes a random client's certificate. The client presents a new one when it reconnects.
    fn renew(&mut self) {
        self.engine.totals.purged += 1;
        let at = self.engine.rng.index(self.clients.len());
        let client = &mut self.clients[at];
        self.engine.credentials.revoke(identities::fingerprint(client.index, client.credential));
        client.credential += 1;
    }

    pub(super) fn repair(&mut self, repair: DisruptionRepair) {
        match repair {
            DisruptionRepair::Start(slot) => self.nodes[usize::from(slot)].start(&mut self.engine),
            DisruptionRepair::Reconnect(one, other) => self.engine.reconnect(one, other),
        }
    }

    /// Returns whether every client is connected and has no unacknowledged messages.
    pub(super) fn is_quiet(&self) -> bool {
        self.clients
            .iter()
            .all(|client| client.phase == ConnectionPhase::Connected && client.outbox.is_empty())
    }
}
