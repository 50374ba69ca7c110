//! A simulated client that follows the MQTT specification.

use std::collections::{BTreeSet, VecDeque};

use revoq_message_log::Position;

use super::fact::Fact;
use super::letter::{Letter, TOPICS};
use super::packet::{Connect, Load, Packet, Place, What};
use super::people;
use super::stage::Stage;
use crate::clock::{MILLISECOND, SECOND, Time};

/// The maximum number of unacknowledged messages.
const OUTBOX_MAX: usize = 6;
/// The expiry interval of a persistent session, which is longer than any run.
const KEPT_S: u32 = 3_600;

#[derive(Debug)]
pub(super) struct Client {
    pub(super) index: usize,
    pub(super) phase: Phase,
    /// The current connection. The client may have left earlier ones open.
    wire: Option<u64>,
    pub(super) credential: u8,
    /// Whether to connect with Clean Start. It stays set until a CONNACK arrives.
    is_cleaning: bool,
    session: Position,
    era: u64,
    pub(super) outbox: VecDeque<Out>,
    last_id: u16,
    /// The packet IDs of received QoS 2 messages that are waiting for PUBREL.
    received: BTreeSet<u16>,
    /// The packet IDs of unacknowledged SUBSCRIBE and UNSUBSCRIBE packets on this connection.
    asked: BTreeSet<u16>,
    /// Set once the client must only stay connected and start nothing new.
    pub(super) is_retired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Away,
    Waiting { since: Time },
    Up,
}

/// A published message that has not been acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Out {
    packet_id: u16,
    letter: u64,
    qos: u8,
    /// Whether PUBREC has arrived.
    is_recorded: bool,
}

impl Client {
    pub(super) fn new(index: usize) -> Client {
        Client {
            index,
            phase: Phase::Away,
            wire: None,
            credential: 0,
            is_cleaning: true,
            session: Position::START,
            era: 0,
            outbox: VecDeque::new(),
            last_id: 0,
            received: BTreeSet::new(),
            asked: BTreeSet::new(),
            is_retired: false,
        }
    }

    pub(super) fn look_later(&self, stage: &mut Stage) {
        let think = if self.is_retired { 50 } else { stage.plan.think_ms };
        let delay = stage.chance.between(think / 2 + 1, think * 2) * MILLISECOND;
        stage.after(delay, What::Duty { place: Place::Client(self.index), life: 0 });
    }

    /// Performs the client's next random action.
    pub(super) fn act(&mut self, stage: &mut Stage) {
        self.look_later(stage);
        match self.phase {
            // A client that acts rarely reconnects more readily, so that it is connected most of the time.
            Phase::Away if self.is_retired || stage.chance.percent(stage.plan.think_ms.max(20)) => {
                self.connect(stage);
            }
            Phase::Waiting { since } if stage.now > since + 4 * SECOND => self.leave(stage),
            Phase::Up if !self.is_retired => self.use_connection(stage),
            _ => {}
        }
    }

    fn use_connection(&mut self, stage: &mut Stage) {
        let topic = u8::try_from(stage.chance.index(TOPICS.len())).expect("few topics");
        let packet_id = 1_000 + u16::from(topic);
        match stage.chance.weighted(&[70, 12, 3, 2, 2, 3]) {
            0 => self.publish(stage, topic),
            change @ (1 | 2) if people::is_kept(self.index) && self.asked.insert(packet_id) => {
                let subscribe = Packet::Subscribe { packet_id, topic };
                self.say(
                    stage,
                    if change == 1 { subscribe } else { Packet::Unsubscribe { packet_id, topic } },
                );
            }
            3 => {
                self.say(stage, Packet::Disconnect);
                self.leave(stage);
                self.is_cleaning = stage.chance.percent(15);
            }
            4 => self.leave(stage),
            // The old connection stays open.
            5 => self.connect(stage),
            _ => {}
        }
    }

    /// Connects to a random broker node.
    fn connect(&mut self, stage: &mut Stage) {
        let node = u8::try_from(stage.chance.below(u64::from(stage.plan.nodes))).expect("few nodes");
        let wire = stage.open(Place::Client(self.index), Place::Node(node), None);
        if self.is_cleaning {
            self.forget();
        }
        let tenant = self.index % 2;
        let will = stage.chance.percent(60).then(|| {
            let qos = 1;
            let letter = Letter { tenant, topic: 0, qos, by: self.index, era: self.era, is_will: true };
            (stage.write(letter), if stage.chance.percent(30) { 2 } else { 0 })
        });
        let connect = Connect {
            clean_start: self.is_cleaning,
            expiry_s: if people::is_kept(self.index) { KEPT_S } else { 0 },
            credential: self.credential,
            will,
        };
        self.asked.clear();
        (self.wire, self.phase) = (Some(wire), Phase::Waiting { since: stage.now });
        self.say(stage, Packet::Connect(connect));
    }

    fn leave(&mut self, stage: &mut Stage) {
        if let Some(wire) = self.wire.take() {
            stage.hang_up(wire, 0);
        }
        self.phase = Phase::Away;
    }

    /// Discards the client's session state.
    fn forget(&mut self) {
        self.outbox.clear();
        self.received.clear();
        self.era += 1;
    }

    fn say(&self, stage: &mut Stage, packet: Packet) {
        if let Some(wire) = self.wire {
            stage.say(wire, 0, Load::Packet(packet));
        }
    }

    fn publish(&mut self, stage: &mut Stage, topic: u8) {
        if self.outbox.len() == OUTBOX_MAX {
            return;
        }
        let qos = stage.chance.pick(&[1, 2]);
        let (tenant, by, era) = (self.index % 2, self.index, self.era);
        let letter = stage.write(Letter { tenant, topic, qos, by, era, is_will: false });
        stage.totals.published += 1;
        self.last_id = self.last_id % 10 + 1;
        while self.outbox.iter().any(|out| out.packet_id == self.last_id) {
            self.last_id = self.last_id % 10 + 1;
        }
        let out = Out { packet_id: self.last_id, letter, qos, is_recorded: false };
        self.outbox.push_back(out);
        self.send(stage, out);
    }

    fn send(&self, stage: &mut Stage, Out { packet_id, letter, qos, is_recorded }: Out) {
        if is_recorded {
            self.say(stage, Packet::Pubrel(packet_id));
        } else {
            self.say(stage, Packet::Publish { packet_id, letter, qos });
        }
    }

    pub(super) fn close(&mut self, wire: u64) {
        if self.wire == Some(wire) {
            (self.wire, self.phase) = (None, Phase::Away);
        }
    }

    pub(super) fn receive(&mut self, stage: &mut Stage, wire: u64, packet: Packet) {
        if self.wire != Some(wire) {
            return;
        }
        match packet {
            Packet::Connack { is_present, session } => self.begin(stage, is_present, session),
            Packet::Puback(packet_id) => self.finish(stage, packet_id),
            Packet::Pubrec(packet_id) => {
                if let Some(out) =
                    self.outbox.iter_mut().find(|out| out.packet_id == packet_id && out.qos == 2)
                {
                    out.is_recorded = true;
                    stage.tell(Fact::Acknowledged { letter: out.letter });
                }
                self.say(stage, Packet::Pubrel(packet_id));
            }
            Packet::Suback(packet_id) | Packet::Unsuback(packet_id) => _ = self.asked.remove(&packet_id),
            Packet::Pubcomp(packet_id) => self.outbox.retain(|out| out.packet_id != packet_id),
            Packet::Publish { packet_id, letter, qos } => self.take(stage, packet_id, letter, qos),
            Packet::Pubrel(packet_id) => {
                self.received.remove(&packet_id);
                self.say(stage, Packet::Pubcomp(packet_id));
            }
            _ => {}
        }
    }

    /// Handles PUBACK.
    fn finish(&mut self, stage: &mut Stage, packet_id: u16) {
        if let Some(at) = self.outbox.iter().position(|out| out.packet_id == packet_id && out.qos == 1) {
            let letter = self.outbox.remove(at).expect("the index was just found").letter;
            stage.tell(Fact::Acknowledged { letter });
        }
    }

    /// Handles CONNACK. Resends the unacknowledged messages in order, or discards them if the session is new.
    fn begin(&mut self, stage: &mut Stage, is_present: bool, session: Position) {
        (self.phase, self.is_cleaning) = (Phase::Up, false);
        // A late claim from an earlier connection may have started another session. A real client cannot
        // detect that.
        let is_same = session == self.session;
        self.session = session;
        if !is_present || !is_same {
            return self.forget();
        }
        stage.totals.resumed += 1;
        self.outbox.iter().for_each(|out| self.send(stage, *out));
    }

    fn take(&mut self, stage: &mut Stage, packet_id: u16, letter: u64, qos: u8) {
        if qos == 1 {
            stage.tell(Fact::Delivered { client: self.index, letter, qos });
            return self.say(stage, Packet::Puback(packet_id));
        }
        if self.received.insert(packet_id) {
            stage.tell(Fact::Delivered { client: self.index, letter, qos });
        }
        self.say(stage, Packet::Pubrec(packet_id));
    }
}
