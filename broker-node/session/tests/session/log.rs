//! Sessions whose messages are stored in a log, on a broker that may crash at any time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use revoq_message::{InFlightExchange, InFlightStage, SessionSnapshot};
use revoq_mqtt::{Ack, Packet, PacketId, Peek, QoS, ReasonCode, Version, decode, encode, peek};
use revoq_session::{
    AcceptOptions, AdmissionDecision, Config, Delivery, DeliveryProgress, Message, MonotonicMillis, Session,
    SessionOutput, StreamId,
};

use crate::line::ScenarioLine;

/// The clock never advances.
const NOW: MonotonicMillis = MonotonicMillis(0);

#[derive(Clone, Copy, Debug)]
enum SimulationStep {
    /// The broker delivers as many messages as the session has room for.
    Deliver,
    /// The log applies this many commands, and responds to them.
    Commit(usize),
    /// The client reads this many packets, and responds to them.
    Read(usize),
    /// The broker reports progress to the log.
    Report,
    /// The connection fails (true) or the broker crashes (false). This many pending commands still reach the
    /// log.
    Break(bool, usize),
    /// The subscription changes to this QoS.
    Grant(u8),
}

fn step() -> impl Strategy<Value = SimulationStep> {
    prop_oneof![
        4 => Just(SimulationStep::Deliver),
        8 => (1..4usize).prop_map(SimulationStep::Commit),
        8 => (1..6usize).prop_map(SimulationStep::Read),
        2 => Just(SimulationStep::Report),
        1 => (any::<bool>(), 0..6usize).prop_map(|(breaks, arrive)| SimulationStep::Break(breaks, arrive)),
    ]
}

enum LogCommand {
    Sent(Vec<(PacketId, u64)>),
    /// Like `Sent`, for QoS 1.
    Unacknowledged(Vec<(PacketId, u64)>),
    Received(Vec<PacketId>),
    Progress(DeliveryProgress),
}

/// The state that survives a broker crash.
#[derive(Default)]
struct ModelLog {
    /// The QoS of each message. Its payload is its position.
    messages: BTreeMap<u64, u8>,
    /// The QoS of the subscription, if it has been changed from 2.
    granted: Option<u8>,
    finished: BTreeSet<u64>,
    /// The in-flight exchanges, in order. The position is `None` once the client has the message.
    exchanges: Vec<(PacketId, Option<u64>)>,
    /// The messages that were recorded at QoS 1.
    at_least_once: BTreeSet<u64>,
}

impl ModelLog {
    fn apply(&mut self, command: &LogCommand) {
        match command {
            LogCommand::Sent(reserved) => {
                self.exchanges.retain(|(known, _)| reserved.iter().all(|(packet_id, _)| packet_id != known));
                self.exchanges
                    .extend(reserved.iter().map(|(packet_id, position)| (*packet_id, Some(*position))));
            }
            LogCommand::Unacknowledged(sent) => {
                self.at_least_once.extend(sent.iter().map(|(_, position)| *position));
                self.apply(&LogCommand::Sent(sent.clone()));
            }
            LogCommand::Received(packet_ids) => {
                for (_, message) in self.exchanges.iter_mut().filter(|(known, _)| packet_ids.contains(known))
                {
                    self.finished.extend(message.take());
                }
            }
            LogCommand::Progress(DeliveryProgress { finished, completed, .. }) => {
                self.finished.extend(finished);
                self.exchanges.retain(|(known, message)| {
                    !completed.contains(known) && message.is_none_or(|message| !finished.contains(&message))
                });
            }
        }
    }

    /// Applies progress from an earlier connection. In-flight messages are kept, because the new connection
    /// may have retransmitted them.
    fn apply_late(&mut self, DeliveryProgress { mut finished, completed }: DeliveryProgress) {
        let again: Vec<_> = self.exchanges.extract_if(.., |(_, message)| message.is_some()).collect();
        finished.retain(|position| again.iter().all(|(_, message)| *message != Some(*position)));
        self.apply(&LogCommand::Progress(DeliveryProgress { finished, completed }));
        self.exchanges.extend(again);
    }

    fn delivery(&self, position: u64, granted: u8, stream: StreamId) -> Delivery {
        let qos = self.messages[&position];
        let line = format!("deliver topic=t qos={qos} granted={granted} payload={position}");
        let line = ScenarioLine::parse(&line);
        let message = Arc::new(Message::new(line.publish(), NOW));
        let delivery = Delivery::new(&message, &line.terms(stream), false);
        delivery.expect("No Local does not apply").with_position(position)
    }

    fn snapshot(&self) -> SessionSnapshot {
        let mut exchanges = self.exchanges.clone();
        exchanges.sort_by_key(|(_, message)| *message);
        let qos = |message: u64| if self.at_least_once.contains(&message) { 1 } else { 2 };
        let in_flight = exchanges.iter().map(|(packet_id, message)| {
            let stage = message.map_or(InFlightStage::Released, |message| {
                InFlightStage::Published(self.delivery(message, qos(message), StreamId::CONTROL))
            });
            InFlightExchange { packet_id: *packet_id, stage }
        });
        SessionSnapshot { expiry_s: 60, in_flight: in_flight.collect(), ..SessionSnapshot::default() }
    }
}

/// The state of a conforming client, which outlives the connection.
#[derive(Default)]
struct ModelClient {
    /// The messages that the application received, indexed by QoS.
    got: [Vec<u64>; 3],
    /// The first delivery of each message, at any QoS.
    first_deliveries: Vec<u64>,
    /// QoS 2 identifiers that await PUBREL.
    received: BTreeSet<PacketId>,
}

impl ModelClient {
    fn take(&mut self, packet: Packet) -> Option<Packet> {
        match packet {
            Packet::Publish(publish) => {
                let packet_id = publish.packet_id.expect("above QoS 0");
                let position = std::str::from_utf8(&publish.payload).expect("text").parse::<u64>();
                let position = position.expect("a number");
                let is_new = publish.qos == QoS::AtLeastOnce || self.received.insert(packet_id);
                self.got[publish.qos as usize].extend(is_new.then_some(position));
                if is_new && !self.first_deliveries.contains(&position) {
                    self.first_deliveries.push(position);
                }
                let ack = Ack::new(packet_id, ReasonCode::Success);
                Some(if publish.qos == QoS::AtLeastOnce { Packet::PubAck(ack) } else { Packet::PubRec(ack) })
            }
            Packet::PubRel(ack) => {
                self.received.remove(&ack.packet_id);
                Some(Packet::PubComp(Ack::new(ack.packet_id, ReasonCode::Success)))
            }
            Packet::ConnAck(_) => None,
            other => panic!("{other:?}"),
        }
    }
}

struct CrashSimulation {
    log: ModelLog,
    client: ModelClient,
    session: Session,
    /// Commands that have not reached the log yet, in order.
    commands: VecDeque<LogCommand>,
    /// The position of the last message passed to this connection.
    cursor: u64,
    /// The positions that this connection has reported as finished.
    finished: BTreeSet<u64>,
    to_broker: BytesMut,
    to_client: BytesMut,
}

fn config() -> Arc<Config> {
    Arc::new(Config { inflight_max: 3, queue_max: 5, write_bytes_high: 40, ..Config::default() })
}

impl CrashSimulation {
    fn new(messages: &[u8]) -> CrashSimulation {
        let mut world = CrashSimulation {
            log: ModelLog { messages: (1..).zip(messages.iter().copied()).collect(), ..ModelLog::default() },
            client: ModelClient::default(),
            session: Session::new(config(), NOW),
            commands: VecDeque::new(),
            cursor: 0,
            finished: BTreeSet::new(),
            to_broker: BytesMut::new(),
            to_client: BytesMut::new(),
        };
        world.connect();
        world
    }

    /// Runs the steps, and then delivers the remaining messages without faults.
    fn run(mut self, steps: Vec<SimulationStep>) -> CrashSimulation {
        use SimulationStep::{Commit, Deliver, Read, Report};
        let rest = [Deliver, Commit(9), Read(9), Report].repeat(10 * self.log.messages.len() + 10);
        steps.into_iter().chain(rest).for_each(|step| self.step(step));
        self
    }

    fn connect(&mut self) {
        self.session = Session::new(config(), NOW);
        self.cursor = 0;
        self.finished.clear();
        self.to_broker.clear();
        self.to_client.clear();
        self.send(&ScenarioLine::parse("connect id=a expiry=60 resume").packet().expect("a packet"));
        self.drive();
    }

    fn send(&mut self, packet: &Packet) {
        encode(packet, Version::V5, &mut self.to_broker).expect("a valid packet");
    }

    fn step(&mut self, step: SimulationStep) {
        match step {
            SimulationStep::Deliver => self.deliver(),
            SimulationStep::Commit(count) => (0..count).for_each(|_| self.commit()),
            SimulationStep::Read(count) => (0..count).for_each(|_| self.read()),
            SimulationStep::Report => self.report(),
            SimulationStep::Grant(qos) => self.log.granted = Some(qos),
            SimulationStep::Break(breaks, arrive) => {
                if breaks {
                    self.session.handle_eof(NOW);
                    self.drive();
                    self.report();
                }
                self.commands
                    .drain(..arrive.min(self.commands.len()))
                    .for_each(|command| self.log.apply(&command));
                let late = std::mem::take(&mut self.commands);
                self.connect();
                // After the new connection's claim, the log accepts only progress reports from the old
                // connection.
                for command in late {
                    if let (LogCommand::Progress(progress), true) = (command, breaks) {
                        self.log.apply_late(progress);
                    }
                }
            }
        }
        self.drive();
    }

    fn deliver(&mut self) {
        for position in self.cursor + 1..=self.log.messages.len() as u64 {
            let is_in_flight = self.log.exchanges.iter().any(|(_, message)| *message == Some(position));
            if !is_in_flight && !self.log.finished.contains(&position) {
                let delivery = self.log.delivery(position, self.log.granted.unwrap_or(2), StreamId::CONTROL);
                if !self.session.has_room_for(&delivery) {
                    return;
                }
                self.session.handle_delivery(NOW, &delivery);
            }
            self.cursor = position;
        }
    }

    fn commit(&mut self) {
        let Some(command) = self.commands.pop_front() else { return };
        self.log.apply(&command);
        match command {
            LogCommand::Sent(reserved) => {
                reserved.iter().for_each(|(packet_id, _)| self.session.handle_sending(NOW, *packet_id));
            }
            LogCommand::Received(packet_ids) => {
                packet_ids.iter().for_each(|packet_id| self.session.handle_received(NOW, *packet_id));
            }
            LogCommand::Unacknowledged(_) | LogCommand::Progress(_) => {}
        }
    }

    fn read(&mut self) {
        if let Ok(Peek::Frame(len)) = peek(&self.to_client, u32::MAX) {
            let frame: Bytes = self.to_client.split_to(len).freeze();
            let packet = decode(frame, Version::V5).expect("a packet");
            if let Some(response) = self.client.take(packet) {
                self.send(&response);
            }
        }
    }

    fn report(&mut self) {
        let progress = self.session.take_progress();
        for position in &progress.finished {
            assert!(self.finished.insert(*position), "{position} was finished twice");
            assert!(self.client.got.iter().any(|got| got.contains(position)), "{position} is lost");
        }
        self.commands.push_back(LogCommand::Progress(progress));
    }

    fn record_sending(&mut self, reserved: Vec<(PacketId, u64)>) {
        if self.log.granted.is_some() {
            // The identifier of a recorded QoS 1 message may have been reused.
            self.report();
        }
        if self.session.must_record_unacknowledged() {
            let mut sent = self.session.unacknowledged();
            sent.retain(|(_, delivery)| delivery.qos() == QoS::AtLeastOnce);
            let sent =
                sent.iter().filter_map(|(packet_id, delivery)| Some((*packet_id, delivery.position()?)));
            self.commands.push_back(LogCommand::Unacknowledged(sent.collect()));
        }
        self.commands.push_back(LogCommand::Sent(reserved));
    }

    /// Runs the driver loop from the `Session` contract.
    fn drive(&mut self) {
        loop {
            self.session.handle_bytes(NOW, &mut self.to_broker);
            let mut is_quiet = true;
            while let Some(output) = self.session.poll_output() {
                is_quiet = false;
                match output {
                    SessionOutput::Connect(_) => {
                        let session = Some(Box::new(self.log.snapshot().into()));
                        let accept = AcceptOptions { session, is_logged: true, ..AcceptOptions::default() };
                        self.session.handle_admission(NOW, AdmissionDecision::Accept(accept));
                    }
                    SessionOutput::Sending(reserved) => self.record_sending(reserved),
                    SessionOutput::Received(packet_ids) => {
                        self.commands.push_back(LogCommand::Received(packet_ids));
                    }
                    SessionOutput::Closed(reason) => {
                        assert_eq!(reason.cause, revoq_session::CloseCause::ConnectionLost);
                    }
                    other => panic!("{other:?}"),
                }
            }
            // The client's side of the connection has a small buffer.
            if self.to_client.len() < 40 {
                self.to_client.unsplit(self.session.write_buffer().split());
            }
            if is_quiet && self.session.next_timeout().is_none_or(|due| due > NOW) {
                return;
            }
        }
    }
}

#[test]
fn order_on_a_data_stream_survives_a_raised_qos_and_a_crash() {
    let mut world = CrashSimulation::new(&[2, 2]);
    let stream = world.session.open_stream().expect("the client is connected");
    for (position, granted) in [(1, 1), (2, 2)] {
        world.session.handle_delivery(NOW, &world.log.delivery(position, granted, stream));
        world.drive();
    }
    assert_eq!(world.run(vec![SimulationStep::Break(false, 9)]).client.first_deliveries, [1, 2]);
}

proptest! {
    #[test]
    fn qos_2_is_exactly_once_across_crashes_and_disconnects(
        messages in vec(1..=2u8, 0..40),
        steps in vec(step(), 0..300),
    ) {
        let world = CrashSimulation::new(&messages).run(steps);
        let of = |qos: u8| world.log.messages.iter().filter(move |(_, own)| **own == qos).map(|(at, _)| *at);
        let [_, mut at_least_once, exactly_once] = world.client.got;
        prop_assert_eq!(exactly_once, of(2).collect::<Vec<_>>(), "once each, and in order");
        let mut seen = BTreeSet::new();
        at_least_once.retain(|position| seen.insert(*position));
        prop_assert_eq!(at_least_once, of(1).collect::<Vec<_>>(), "first deliveries are in order");
        prop_assert_eq!(world.log.finished.len(), messages.len(), "all messages are finished");
        prop_assert_eq!(world.log.exchanges, []);
    }

    #[test]
    fn order_survives_changes_of_the_granted_qos(
        messages in vec(1..=2u8, 0..40),
        steps in vec(prop_oneof![8 => step(), 1 => (1..=2u8).prop_map(SimulationStep::Grant)], 0..300),
    ) {
        let CrashSimulation { log, client, .. } = CrashSimulation::new(&messages).run(steps);
        for qos in [1, 2] {
            let has_qos = |position: &&u64| log.messages[*position] == qos;
            let received: Vec<_> = client.first_deliveries.iter().filter(has_qos).collect();
            prop_assert_eq!(received, log.messages.keys().filter(has_qos).collect::<Vec<_>>());
        }
        prop_assert_eq!(client.got[2].iter().collect::<BTreeSet<_>>().len(), client.got[2].len());
        prop_assert_eq!(log.exchanges, []);
    }
}
