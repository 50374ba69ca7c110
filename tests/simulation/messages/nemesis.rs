//! Starts random disruptions and repairs them later.

use super::client::Phase;
use super::packet::{Place, Undo, What};
use super::people;
use super::plan::Havoc;
use super::world::World;
use crate::clock::{MILLISECOND, SECOND, Time};

impl World {
    /// Starts a random disruption and schedules the next one.
    pub(super) fn trouble(&mut self) {
        if self.stage.now >= self.stage.plan.trouble {
            return;
        }
        let calm = self.stage.plan.calm_ms * MILLISECOND;
        let next = self.stage.chance.between(calm / 4, calm * 2);
        self.stage.after(next, What::Trouble);
        if self.stage.plan.havoc.is_empty() {
            return;
        }
        let at = self.stage.chance.index(self.stage.plan.havoc.len());
        let node = self.stage.chance.index(self.nodes.len());
        let replica = u8::try_from(self.stage.chance.index(self.replicas.len())).expect("few replicas");
        match self.stage.plan.havoc[at] {
            Havoc::Kill => self.kill(node),
            Havoc::Elect => self.change_leader(replica),
            Havoc::Restart => {
                // The leader restarts within the same term.
                self.replicas[usize::from(self.log.leader)].depose(&mut self.stage);
            }
            Havoc::CutOff => {
                let (place, time) = (self.nodes[node].place(), self.long());
                (0..self.stage.plan.replicas).for_each(|seat| self.cut(place, Place::Replica(seat), time));
            }
            Havoc::LinkDown => {
                let (place, time) = (self.nodes[node].place(), self.long());
                self.cut(place, Place::Replica(replica), time);
            }
            Havoc::StreamBreak => self.break_any(|ends| matches!(ends[1], Place::Replica(_))),
            Havoc::ClientBreak => self.break_any(|ends| matches!(ends[0], Place::Client(_))),
            Havoc::Lag => {
                let time = self.stage.chance.between(10 * MILLISECOND, SECOND);
                self.replicas[usize::from(replica)].lags_until = self.stage.now + time;
            }
            Havoc::Renew => self.renew(),
        }
    }

    /// Returns the duration of an outage. It is usually short, but sometimes long enough for a node to be
    /// declared lost.
    fn long(&mut self) -> Time {
        let most = self.stage.chance.pick(&[300, 2_000, 2_000, 20_000]);
        self.stage.chance.between(1, most) * MILLISECOND
    }

    fn kill(&mut self, node: usize) {
        if !self.nodes[node].is_up {
            return;
        }
        self.stage.totals.kills += 1;
        self.nodes[node].stop(&mut self.stage);
        let (seat, time) = (self.nodes[node].seat, self.long());
        self.stage.after(time, What::Undo(Undo::Start(seat)));
    }

    /// Elects a leader. The previous leader finds out after a random delay.
    fn change_leader(&mut self, leader: u8) {
        self.stage.totals.elections += 1;
        let (seat, term) = (self.log.leader, self.log.term);
        let time = self.stage.chance.between(MILLISECOND, SECOND);
        self.stage.after(time, What::Deposed { seat, term });
        self.elect(leader);
    }

    fn cut(&mut self, one: Place, other: Place, time: Time) {
        self.stage.totals.cuts += 1;
        self.stage.cut(one, other);
        self.stage.after(time, What::Undo(Undo::Join(one, other)));
    }

    fn break_any(&mut self, is_meant: impl Fn(&[Place; 2]) -> bool) {
        if let Some(wire) = self.stage.any_wire(is_meant) {
            self.stage.break_wire(wire);
        }
    }

    /// Revokes a random client's certificate. The client presents a new one when it reconnects.
    fn renew(&mut self) {
        self.stage.totals.purged += 1;
        let at = self.stage.chance.index(self.clients.len());
        let client = &mut self.clients[at];
        self.stage.credentials.end(people::fingerprint(client.index, client.credential));
        client.credential += 1;
    }

    pub(super) fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Start(seat) => self.nodes[usize::from(seat)].start(&mut self.stage),
            Undo::Join(one, other) => self.stage.join(one, other),
        }
    }

    /// Returns whether every client is connected and has no unacknowledged messages.
    pub(super) fn is_quiet(&self) -> bool {
        self.clients.iter().all(|client| client.phase == Phase::Up && client.outbox.is_empty())
    }
}
