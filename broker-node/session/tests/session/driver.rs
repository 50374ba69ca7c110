//! A session with a scripted driver. Each line of a scenario is a step of the client or the driver, and the
//! results are reported as text.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_message::InFlightStage::{Published, Released};
use revoq_message::{ClockEpoch, SessionSnapshot};
use revoq_mqtt::{Packet, Peek, ReasonCode, Version, decode, encode, peek};
use revoq_session::{
    AcceptOptions, AdmissionDecision, AuthenticationResponse, Config, Delivery, Message, MonotonicMillis,
    PublishAckToken, Session, SessionOutput, SessionState, StreamId,
};

use crate::line::{ScenarioLine, code};
use crate::render;

pub(crate) struct ScriptedDriver {
    pub(crate) session: Session,
    pub(crate) now: MonotonicMillis,
    /// The protocol version with which the client decodes packets.
    pub(crate) version: Version,
    input: BytesMut,
    tokens: Vec<PublishAckToken>,
    transcript: Vec<String>,
    /// Whether the client has stopped reading, so that output stays in the write buffer.
    stalled: bool,
    /// Whether the router accepts each message immediately.
    auto_accept: bool,
    config: Arc<Config>,
    /// The session state while the client is offline.
    offline: Option<Box<SessionState>>,
    /// Whether clients reconnect to a different broker node.
    pub(crate) migrates: bool,
    /// The data streams. `stream=1` is the first.
    streams: Vec<DataStream>,
}

struct DataStream {
    id: StreamId,
    input: BytesMut,
    stalled: bool,
}

impl ScriptedDriver {
    pub(crate) fn new(config: Config) -> ScriptedDriver {
        let config = Arc::new(config);
        ScriptedDriver {
            session: Session::new(config.clone(), MonotonicMillis(0)),
            now: MonotonicMillis(0),
            version: Version::V311,
            input: BytesMut::new(),
            tokens: Vec::new(),
            transcript: Vec::new(),
            stalled: false,
            auto_accept: false,
            config,
            offline: None,
            migrates: false,
            streams: Vec::new(),
        }
    }

    /// Creates a driver whose client has been accepted.
    pub(crate) fn connected(config: Config, connect: &str) -> ScriptedDriver {
        let mut driver = ScriptedDriver::new(config);
        driver.run(connect);
        if connect.contains(" auth=") {
            driver.run("authenticated");
        }
        driver.run("accept");
        driver
    }

    /// Runs a step, and returns its output.
    pub(crate) fn run(&mut self, text: &str) -> Vec<String> {
        let line = ScenarioLine::parse(text);
        match line.packet() {
            Some(packet) => self.send(&packet, line.value("stream")),
            None => self.step(&line),
        }
        self.drain();
        std::mem::take(&mut self.transcript)
    }

    /// Sends raw bytes from the client.
    pub(crate) fn run_bytes(&mut self, bytes: &[u8]) -> Vec<String> {
        self.input.extend_from_slice(bytes);
        self.drain();
        std::mem::take(&mut self.transcript)
    }

    fn send(&mut self, packet: &Packet, stream: Option<usize>) {
        if let Packet::Connect(connect) = packet {
            self.version = connect.version;
        }
        let input = match stream {
            Some(number) => &mut self.streams[number - 1].input,
            None => &mut self.input,
        };
        encode(packet, self.version, input).expect("a packet that a client can send");
    }

    fn stream(&self, line: &ScenarioLine<'_>) -> StreamId {
        line.value::<usize>("stream").map_or(StreamId::CONTROL, |number| self.streams[number - 1].id)
    }

    fn withdraw(&mut self, line: &ScenarioLine<'_>) {
        let topic = line.text("topic").expect("the step needs topic=");
        let is_allowed = |delivery: &Delivery| delivery.message().topic().as_str() != topic;
        let taken = self.session.handle_withdrawn(self.now, &[], &is_allowed);
        self.transcript.push(format!("withdrawn {}", taken.len()));
    }

    fn accept(&mut self, line: &ScenarioLine<'_>) -> AcceptOptions {
        let session = self.offline.take().filter(|_| line.has("resume"));
        AcceptOptions {
            client_id: line.value("id"),
            keepalive_s: line.value("keepalive"),
            session: if self.migrates { session.map(round_trip) } else { session },
            topic_maps: line.topic_maps(),
            is_logged: line.has("logged"),
        }
    }

    pub(crate) fn step(&mut self, line: &ScenarioLine<'_>) {
        let stream = self.stream(line);
        let session = &mut self.session;
        let now = self.now;
        match line.command {
            "bytes" => {
                let hex = |word| u8::from_str_radix(word, 16).expect("a hexadecimal byte");
                self.input.extend(line.bare().map(hex));
            }
            "accept" => {
                let accept = self.accept(line);
                self.session.handle_admission(now, AdmissionDecision::Accept(accept));
            }
            "early_connack" => {
                session
                    .handle_admission(now, AdmissionDecision::EarlyConnAck { client_id: line.value("id") });
            }
            "refuse" => {
                let text = line.text("text").map(str::to_owned);
                session.handle_admission(now, AdmissionDecision::Refuse { reason: line.reason(), text });
            }
            "challenge" => {
                self.authentication(AuthenticationResponse::Continue(line.data().unwrap_or_default()));
            }
            "authenticated" => self.authentication(AuthenticationResponse::Success(line.data())),
            "unauthenticated" => self.authentication(AuthenticationResponse::Failure(line.reason())),
            "published" => {
                let token = self.tokens[line.value::<usize>("n").expect("the step needs n=") - 1];
                session.handle_published(now, token, line.reason());
            }
            "subscribed" => session.handle_subscribed(now, stream, line.packet_id(), line.codes()),
            "unsubscribed" => session.handle_unsubscribed(now, stream, line.packet_id(), line.codes()),
            "sending" => line.packet_ids().for_each(|packet_id| session.handle_sending(now, packet_id)),
            "received" => line.packet_ids().for_each(|packet_id| session.handle_received(now, packet_id)),
            "released" => line.packet_ids().for_each(|packet_id| session.handle_released(now, packet_id)),
            "progress" => self.transcript.push(render::progress(&session.take_progress())),
            "withdraw" => self.withdraw(line),
            "deliver" => self.deliver(line),
            "cut" => session.handle_cut(now, code(line.bare().next().expect("a reason code"))),
            "eof" => session.handle_eof(now),
            "at" => {
                self.now = MonotonicMillis(
                    line.bare().next().and_then(|word| word.parse().ok()).expect("milliseconds"),
                );
                session.handle_timeout(self.now);
            }
            "timeout" => {
                let timeout = session.next_timeout().map(|tick| tick.0);
                self.transcript.push(format!("timeout {timeout:?}"));
            }
            "reconnect" => {
                self.session = Session::new(self.config.clone(), now);
                self.input.clear();
                self.tokens.clear();
                self.streams.iter_mut().for_each(|stream| stream.stalled = true);
            }
            "stall" => *self.stalled(line) = true,
            "read" => *self.stalled(line) = false,
            "open" => {
                let id = session.open_stream().expect("below the stream limit");
                self.streams.push(DataStream { id, input: BytesMut::new(), stalled: false });
                self.transcript.push(format!("stream {}", self.streams.len()));
            }
            "close" => {
                let rest = session.close_stream(now, stream).freeze();
                self.record_written(line.text("stream").expect("the step needs stream="), rest);
            }
            "auto_accept" => self.auto_accept = true,
            other => panic!("{other}: no such step"),
        }
    }

    fn authentication(&mut self, response: AuthenticationResponse) {
        self.session.handle_authentication(self.now, response);
    }

    /// Delivers a message from another client, published `age=` milliseconds ago.
    fn deliver(&mut self, line: &ScenarioLine<'_>) {
        let stream = self.stream(line);
        let received = MonotonicMillis(self.now.0 - line.value::<u64>("age").unwrap_or(0));
        let message = Arc::new(Message::new(line.publish(), received));
        if let Some(mut delivery) = Delivery::new(&message, &line.terms(stream), line.has("own")) {
            if line.has("again") {
                delivery.merge(&line.terms(stream), false);
            }
            for number in 0..line.value("times").unwrap_or(1) {
                if let Some(position) = line.value::<u64>("position") {
                    delivery = delivery.with_position(position + number);
                }
                let Some(state) = &mut self.offline else {
                    self.session.handle_delivery(self.now, &delivery);
                    continue;
                };
                if !state.handle_delivery(self.now, &delivery, &self.config) {
                    self.transcript.push("(dropped)".to_owned());
                }
            }
        } else {
            self.transcript.push("(not for this client)".to_owned());
        }
    }

    fn stalled(&mut self, line: &ScenarioLine<'_>) -> &mut bool {
        match line.value::<usize>("stream") {
            Some(number) => &mut self.streams[number - 1].stalled,
            None => &mut self.stalled,
        }
    }

    /// Runs the driver loop from the `Session` contract.
    fn drain(&mut self) {
        self.drain_outputs();
        self.write();
        while self.session.next_timeout().is_some_and(|due| due <= self.now) {
            self.session.handle_timeout(self.now);
            self.drain_outputs();
            self.write();
        }
    }

    fn drain_outputs(&mut self) {
        loop {
            self.session.handle_bytes(self.now, &mut self.input);
            for stream in &mut self.streams {
                self.session.handle_stream_bytes(self.now, stream.id, &mut stream.input);
            }
            let mut quiet = true;
            while let Some(output) = self.session.poll_output() {
                quiet = false;
                if let SessionOutput::Publish { token: Some(token), .. } = &output {
                    self.tokens.push(*token);
                    if self.auto_accept {
                        self.session.handle_published(self.now, *token, ReasonCode::Success);
                    }
                }
                self.transcript.push(render::output(&output));
                if let SessionOutput::Closed(reason) = output {
                    self.offline = reason.session;
                }
            }
            if quiet {
                break;
            }
        }
    }

    fn write(&mut self) {
        while !self.stalled {
            let written = self.session.write_buffer().split().freeze();
            if written.is_empty() {
                break;
            }
            self.record_written("", written);
        }
        for number in 1..=self.streams.len() {
            let DataStream { id, stalled: false, .. } = self.streams[number - 1] else { continue };
            loop {
                let written = self.session.take_stream_bytes(id).freeze();
                if written.is_empty() {
                    break;
                }
                self.record_written(&number.to_string(), written);
            }
        }
    }

    /// Records written packets, prefixed with `>` and, on a data stream, the stream's number.
    fn record_written(&mut self, stream: &str, mut written: Bytes) {
        while !written.is_empty() {
            let Ok(Peek::Frame(total)) = peek(&written, u32::MAX) else {
                panic!("incomplete packet: {written:02x?}");
            };
            let packet = decode(written.split_to(total), self.version).expect("a packet of this version");
            self.transcript.push(format!("{stream}> {}", render::packet(&packet, self.version)));
        }
    }
}

/// Round-trips the session state through the wire format, as for a transfer to another broker node.
fn round_trip(state: Box<SessionState>) -> Box<SessionState> {
    let mut snapshot = SessionSnapshot::from(*state);
    let epoch = ClockEpoch(1_766_000_000_000);
    let mut bytes = BytesMut::new();
    snapshot.encode(epoch, &mut bytes);
    let mut decoded = SessionSnapshot::decode(&mut bytes.freeze(), epoch).expect("encoded bytes decode");
    // Positions are not encoded, because the reader of the log knows them.
    for (decoded, snapshot) in deliveries(&mut decoded).zip(deliveries(&mut snapshot)) {
        if let Some(position) = snapshot.position() {
            *decoded = decoded.clone().with_position(position);
        }
    }
    assert_eq!(decoded, snapshot);
    Box::new(decoded.into())
}

fn deliveries(session: &mut SessionSnapshot) -> impl Iterator<Item = &mut Delivery> {
    let sent = session.in_flight.iter_mut().filter_map(|exchange| match &mut exchange.stage {
        Published(delivery) => Some(delivery),
        Released => None,
    });
    sent.chain(&mut session.queued)
}
