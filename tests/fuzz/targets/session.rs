//! Fuzzes a session with arbitrary client input and arbitrary driver timing.
//!
//! The session must not panic or hang, must bound its buffers, must close exactly once, and must write only
//! complete packets.

use std::mem::discriminant;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_mqtt::{
    ClientId, PacketId, Peek, Publish, PublishProperties, QoS, ReasonCode, SubscribeOptions, SubscriptionId,
    Version, decode, peek,
};
use revoq_session::{
    AcceptOptions, AdmissionDecision, AuthenticationRequest, AuthenticationResponse, Config, Delivery,
    Message, MonotonicMillis, PublishAckToken, Session, SessionOutput, StreamId, SubscriptionParameters,
};

use super::input::{EventPairCoverage, FuzzInputReader};

/// The high-water mark of unsent bytes, at which message delivery pauses.
const WRITE_HIGH: usize = 512;
/// The maximum size of a packet from the client, and of the payloads that are delivered to it.
const PACKET_MAX: u32 = 256;
/// `CONNECT` packets for MQTT 5.0, 3.1.1 and 3.1 with client identifier `a` and keep-alive 60, followed by a
/// `CONNECT` packet for MQTT 5.0 with the authentication method `S`.
const CONNECTS: [&[u8]; 4] = [
    b"\x10\x0e\x00\x04MQTT\x05\x02\x00\x3c\x00\x00\x01a",
    b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01a",
    b"\x10\x0f\x00\x06MQIsdp\x03\x02\x00\x3c\x00\x01a",
    b"\x10\x12\x00\x04MQTT\x05\x02\x00\x3c\x04\x15\x00\x01S\x00\x01a",
];

struct SessionUnderTest {
    session: Session,
    now: MonotonicMillis,
    input: BytesMut,
    /// Known once the session outputs the client's connect request.
    version: Option<Version>,
    /// Whether a CONNECT awaits the driver's response.
    asked: bool,
    tokens: Vec<PublishAckToken>,
    subscribes: Vec<(StreamId, PacketId, usize)>,
    unsubscribes: Vec<(StreamId, PacketId, usize)>,
    /// Data streams and their pending input.
    streams: Vec<(StreamId, BytesMut)>,
    closed: usize,
    outcome: EventPairCoverage,
}

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut input = FuzzInputReader::new(data);
    let mut side = SessionUnderTest::new();
    while let Some(step) = input.below(16) {
        side.step(step, &mut input);
        side.drain();
        side.check();
    }
    side.session.handle_eof(side.now);
    side.drain();
    side.check();
    assert!(side.session.is_closed(), "the session is still open after EOF");
    side.outcome
}

fn config() -> Config {
    Config {
        packet_size_max: PACKET_MAX,
        connect_size_max: PACKET_MAX,
        write_bytes_high: WRITE_HIGH,
        queue_max: 4,
        queue_bytes_max: 1024,
        inflight_max: 3,
        receive_max: 3,
        requests_max: 2,
        authentication_methods: &["S"],
        ..Config::default()
    }
}

impl SessionUnderTest {
    fn new() -> SessionUnderTest {
        SessionUnderTest {
            session: Session::new(Arc::new(config()), MonotonicMillis(0)),
            now: MonotonicMillis(0),
            input: BytesMut::new(),
            version: None,
            asked: false,
            tokens: Vec::new(),
            subscribes: Vec::new(),
            unsubscribes: Vec::new(),
            streams: Vec::new(),
            closed: 0,
            outcome: EventPairCoverage::default(),
        }
    }

    fn step(&mut self, step: u8, input: &mut FuzzInputReader<'_>) {
        let now = self.now;
        match step {
            0..=3 => self.input.extend_from_slice(input.bytes()),
            4 => {
                let stream = self.streams.last_mut().map_or(&mut self.input, |(_, stream)| stream);
                stream.extend_from_slice(input.bytes());
            }
            5 => self.input.extend_from_slice(CONNECTS[usize::from(input.below(4).unwrap_or(0))]),
            6 if self.asked => self.admit(true),
            7 if self.asked => match input.below(3) {
                Some(0) => self.introduce(),
                accepts => self.admit(accepts == Some(1)),
            },
            8 | 9 => self.deliver(input.byte().unwrap_or(0), input.byte().unwrap_or(0)),
            10 => {
                self.now = now + u64::from(input.byte().unwrap_or(0)) * 500;
                self.session.handle_timeout(self.now);
            }
            11 => self.read(),
            12 => {
                if let Some(token) = self.tokens.pop() {
                    let reason = match input.below(3) {
                        Some(0) => ReasonCode::Success,
                        Some(2) => ReasonCode::NotAuthorized,
                        _ => ReasonCode::NoMatchingSubscribers,
                    };
                    self.session.handle_published(now, token, reason);
                }
            }
            13 => {
                if let Some((stream, packet_id, filters)) = self.subscribes.pop() {
                    let codes = vec![ReasonCode::GrantedQos1; filters];
                    self.session.handle_subscribed(now, stream, packet_id, codes);
                }
            }
            14 => {
                if let Some((stream, packet_id, filters)) = self.unsubscribes.pop() {
                    let codes = vec![ReasonCode::Success; filters];
                    self.session.handle_unsubscribed(now, stream, packet_id, codes);
                }
            }
            15 => match input.below(8) {
                Some(0) => self.session.handle_cut(now, ReasonCode::AdministrativeAction),
                Some(1) => self.session.handle_eof(now),
                Some(2 | 3) => {
                    self.streams.extend(self.session.open_stream().map(|stream| (stream, BytesMut::new())));
                }
                Some(4) if !self.streams.is_empty() => {
                    let (stream, _) = self.streams.remove(0);
                    let rest = self.session.close_stream(now, stream).freeze();
                    self.look(rest);
                }
                // Otherwise, the client reads its pending output.
                _ => self.read(),
            },
            _ => {}
        }
    }

    fn admit(&mut self, accepts: bool) {
        self.asked = false;
        let client_id: Option<ClientId> = "generated".parse().ok();
        let admission = if accepts {
            AdmissionDecision::Accept(AcceptOptions { client_id, ..AcceptOptions::default() })
        } else {
            AdmissionDecision::Refuse { reason: ReasonCode::NotAuthorized, text: None }
        };
        self.session.handle_admission(self.now, admission);
    }

    fn introduce(&mut self) {
        self.asked = false;
        self.session.handle_admission(
            self.now,
            AdmissionDecision::EarlyConnAck { client_id: "generated".parse().ok() },
        );
    }

    /// Responds to an authentication request according to the first byte of its data.
    fn authenticate(&mut self, request: &AuthenticationRequest) {
        let answer = match request.data.first() {
            Some(0..=99) => AuthenticationResponse::Continue(Bytes::from_static(b"more")),
            Some(100..=199) | None => AuthenticationResponse::Success(None),
            Some(200..) => AuthenticationResponse::Failure(ReasonCode::NotAuthorized),
        };
        self.session.handle_authentication(self.now, answer);
    }

    fn deliver(&mut self, kind: u8, size: u8) {
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(kind % 3)];
        let expiry_s = (kind & 0x10 != 0).then_some(1);
        let properties = PublishProperties { expiry_s, ..PublishProperties::default() };
        let topic = "t/u".parse().expect("a topic");
        let payload = Bytes::from(vec![0; usize::from(size)]);
        let retain = kind & 0x20 != 0;
        let publish = Publish { dup: false, qos, retain, topic, packet_id: None, properties, payload };
        let stream = self.streams.last().filter(|_| kind & 8 != 0).map_or(StreamId::CONTROL, |(id, _)| *id);
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let terms = SubscriptionParameters {
            options,
            id: SubscriptionId::new(u32::from(kind & 0x40)),
            stream,
            is_mapped: kind & 0x80 != 0,
        };
        let message = Arc::new(Message::new(publish, self.now));
        let delivery = Delivery::new(&message, &terms, false).expect("No Local does not apply");
        self.session.handle_delivery(self.now, &delivery);
    }

    /// Reads all output as the client, and checks that it consists of complete packets of the client's
    /// version.
    fn read(&mut self) {
        let written = self.session.write_buffer().split().freeze();
        self.look(written);
        for index in 0..self.streams.len() {
            let written = self.session.take_stream_bytes(self.streams[index].0).freeze();
            self.look(written);
        }
    }

    fn look(&mut self, mut written: Bytes) {
        while !written.is_empty() {
            let Ok(Peek::Frame(len)) = peek(&written, u32::MAX) else {
                panic!("incomplete packet: {written:02x?}")
            };
            let frame = written.split_to(len);
            let is_its = |version: &Version| self.version.is_none_or(|own| own == *version);
            let versions = [Version::V31, Version::V311, Version::V5].into_iter().filter(is_its);
            let packet = versions.filter_map(|version| decode(frame.clone(), version).ok()).next();
            self.outcome.note(discriminant(&packet.expect("a packet of the client's version")));
        }
    }

    /// Runs the driver loop that the session's contract requires.
    fn drain(&mut self) {
        for _ in 0..10_000 {
            self.session.handle_bytes(self.now, &mut self.input);
            for (stream, input) in &mut self.streams {
                self.session.handle_stream_bytes(self.now, *stream, input);
            }
            let mut is_quiet = true;
            while let Some(output) = self.session.poll_output() {
                assert_eq!(self.closed, 0, "output after the session closed: {output:?}");
                is_quiet = false;
                self.outcome.note(discriminant(&output));
                self.take(output);
            }
            if is_quiet {
                return;
            }
        }
        panic!("the session produces output endlessly");
    }

    fn take(&mut self, output: SessionOutput) {
        match output {
            SessionOutput::Authenticate(request) => self.authenticate(&request),
            SessionOutput::Connect(request) => {
                self.asked = true;
                self.version = Some(request.version);
            }
            SessionOutput::FirstTopic(_) => self.asked = true,
            SessionOutput::Publish { token, .. } => self.tokens.extend(token),
            SessionOutput::Subscribe { stream, packet_id, filters } => {
                self.subscribes.push((stream, packet_id, filters.len()));
            }
            SessionOutput::Unsubscribe { stream, packet_id, filters } => {
                self.unsubscribes.push((stream, packet_id, filters.len()));
            }
            SessionOutput::Sending(_) | SessionOutput::Received(_) | SessionOutput::Released(_) => {
                panic!("unexpected output without a message log: {output:?}")
            }
            SessionOutput::Closed(reason) => {
                self.closed += 1;
                self.outcome.note(discriminant(&reason.cause));
            }
        }
    }

    fn check(&mut self) {
        let held = self.session.write_buffer().len();
        let waiting = self.input.len();
        assert!(held <= 2 * WRITE_HIGH + 2 * PACKET_MAX as usize, "{held} bytes are buffered for the client");
        assert_eq!(self.closed, usize::from(self.session.is_closed()), "the session must close exactly once");
        if self.session.is_closed() {
            assert_eq!((self.session.next_timeout(), waiting), (None, 0), "timer or input left after close");
        }
        self.outcome.note((held / 128, self.session.wants_bytes()));
    }
}
