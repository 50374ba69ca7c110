//! A session with a scripted driver. Each line of a scenario is a step of the client or the driver, and the
//! results are reported as text.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_message::Stage::{Published, Released};
use revoq_message::{Epoch, KeptSession};
use revoq_mqtt::{Packet, Peek, ReasonCode, Version, decode, encode, peek};
use revoq_session::{
    Accept, Admission, AuthenticationAnswer, Config, Delivery, Message, Output, PublishToken, Session,
    SessionState, StreamId, Tick,
};

use crate::line::{Line, code};
use crate::show;

pub(crate) struct Stage {
    pub(crate) session: Session,
    pub(crate) now: Tick,
    /// The protocol version with which the client decodes packets.
    pub(crate) version: Version,
    input: BytesMut,
    tokens: Vec<PublishToken>,
    told: Vec<String>,
    /// Whether the client has stopped reading, so that output stays in the write buffer.
    stalled: bool,
    /// Whether the router accepts each message immediately.
    prompt: bool,
    config: Arc<Config>,
    /// The session state while the client is offline.
    away: Option<Box<SessionState>>,
    /// Whether clients reconnect to a different broker node.
    pub(crate) roams: bool,
    /// The data streams. `stream=1` is the first.
    streams: Vec<DataStream>,
}

struct DataStream {
    id: StreamId,
    input: BytesMut,
    stalled: bool,
}

impl Stage {
    pub(crate) fn new(config: Config) -> Stage {
        let config = Arc::new(config);
        Stage {
            session: Session::new(config.clone(), Tick(0)),
            now: Tick(0),
            version: Version::V311,
            input: BytesMut::new(),
            tokens: Vec::new(),
            told: Vec::new(),
            stalled: false,
            prompt: false,
            config,
            away: None,
            roams: false,
            streams: Vec::new(),
        }
    }

    /// Creates a driver whose client has been accepted.
    pub(crate) fn connected(config: Config, connect: &str) -> Stage {
        let mut stage = Stage::new(config);
        stage.run(connect);
        if connect.contains(" auth=") {
            stage.run("authenticated");
        }
        stage.run("accept");
        stage
    }

    /// Runs a step, and returns its output.
    pub(crate) fn run(&mut self, text: &str) -> Vec<String> {
        let line = Line::parse(text);
        match line.packet() {
            Some(packet) => self.send(&packet, line.value("stream")),
            None => self.step(&line),
        }
        self.drain();
        std::mem::take(&mut self.told)
    }

    /// Sends raw bytes from the client.
    pub(crate) fn run_bytes(&mut self, bytes: &[u8]) -> Vec<String> {
        self.input.extend_from_slice(bytes);
        self.drain();
        std::mem::take(&mut self.told)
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

    fn stream(&self, line: &Line<'_>) -> StreamId {
        line.value::<usize>("stream").map_or(StreamId::CONTROL, |number| self.streams[number - 1].id)
    }

    fn withdraw(&mut self, line: &Line<'_>) {
        let topic = line.text("topic").expect("the step needs topic=");
        let may_have = |delivery: &Delivery| delivery.message().topic().as_str() != topic;
        let taken = self.session.handle_withdrawn(self.now, &[], &may_have);
        self.told.push(format!("withdrawn {}", taken.len()));
    }

    fn accept(&mut self, line: &Line<'_>) -> Accept {
        let session = self.away.take().filter(|_| line.has("resume"));
        Accept {
            client_id: line.value("id"),
            keepalive_s: line.value("keepalive"),
            session: if self.roams { session.map(sent_elsewhere) } else { session },
            topic_maps: line.topic_maps(),
            is_logged: line.has("logged"),
        }
    }

    pub(crate) fn step(&mut self, line: &Line<'_>) {
        let stream = self.stream(line);
        let (session, now) = (&mut self.session, self.now);
        match line.command {
            "bytes" => {
                let hex = |word| u8::from_str_radix(word, 16).expect("a hexadecimal byte");
                self.input.extend(line.bare().map(hex));
            }
            "accept" => {
                let accept = self.accept(line);
                self.session.handle_admission(now, Admission::Accept(accept));
            }
            "early_connack" => {
                session.handle_admission(now, Admission::Introduce { client_id: line.value("id") });
            }
            "refuse" => {
                let text = line.text("text").map(str::to_owned);
                session.handle_admission(now, Admission::Refuse { reason: line.reason(), text });
            }
            "challenge" => {
                self.authentication(AuthenticationAnswer::Continue(line.data().unwrap_or_default()));
            }
            "authenticated" => self.authentication(AuthenticationAnswer::Success(line.data())),
            "unauthenticated" => self.authentication(AuthenticationAnswer::Failure(line.reason())),
            "published" => {
                let token = self.tokens[line.value::<usize>("n").expect("the step needs n=") - 1];
                session.handle_published(now, token, line.reason());
            }
            "subscribed" => session.handle_subscribed(now, stream, line.packet_id(), line.codes()),
            "unsubscribed" => session.handle_unsubscribed(now, stream, line.packet_id(), line.codes()),
            "sending" => line.packet_ids().for_each(|packet_id| session.handle_sending(now, packet_id)),
            "received" => line.packet_ids().for_each(|packet_id| session.handle_received(now, packet_id)),
            "released" => line.packet_ids().for_each(|packet_id| session.handle_released(now, packet_id)),
            "progress" => self.told.push(show::progress(&session.take_progress())),
            "withdraw" => self.withdraw(line),
            "deliver" => self.deliver(line),
            "cut" => session.handle_cut(now, code(line.bare().next().expect("a reason code"))),
            "eof" => session.handle_eof(now),
            "at" => {
                self.now = Tick(line.bare().next().and_then(|word| word.parse().ok()).expect("milliseconds"));
                session.handle_timeout(self.now);
            }
            "timeout" => {
                let timeout = session.next_timeout().map(|tick| tick.0);
                self.told.push(format!("timeout {timeout:?}"));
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
                self.told.push(format!("stream {}", self.streams.len()));
            }
            "close" => {
                let rest = session.close_stream(now, stream).freeze();
                self.tell_written(line.text("stream").expect("the step needs stream="), rest);
            }
            "auto_accept" => self.prompt = true,
            other => panic!("{other}: no such step"),
        }
    }

    fn authentication(&mut self, answer: AuthenticationAnswer) {
        self.session.handle_authentication(self.now, answer);
    }

    /// Delivers a message from another client, published `age=` milliseconds ago.
    fn deliver(&mut self, line: &Line<'_>) {
        let stream = self.stream(line);
        let received = Tick(self.now.0 - line.value::<u64>("age").unwrap_or(0));
        let message = Arc::new(Message::new(line.publish(), received));
        if let Some(mut delivery) = Delivery::new(&message, &line.terms(stream), line.has("own")) {
            if line.has("again") {
                delivery.join(&line.terms(stream), false);
            }
            for number in 0..line.value("times").unwrap_or(1) {
                if let Some(position) = line.value::<u64>("position") {
                    delivery = delivery.stored(position + number);
                }
                let Some(state) = &mut self.away else {
                    self.session.handle_delivery(self.now, &delivery);
                    continue;
                };
                if !state.handle_delivery(self.now, &delivery, &self.config) {
                    self.told.push("(dropped)".to_owned());
                }
            }
        } else {
            self.told.push("(not for this client)".to_owned());
        }
    }

    fn stalled(&mut self, line: &Line<'_>) -> &mut bool {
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
                if let Output::Publish { token: Some(token), .. } = &output {
                    self.tokens.push(*token);
                    if self.prompt {
                        self.session.handle_published(self.now, *token, ReasonCode::Success);
                    }
                }
                self.told.push(show::output(&output));
                if let Output::Closed(reason) = output {
                    self.away = reason.session;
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
            self.tell_written("", written);
        }
        for number in 1..=self.streams.len() {
            let DataStream { id, stalled: false, .. } = self.streams[number - 1] else { continue };
            loop {
                let written = self.session.take_stream_bytes(id).freeze();
                if written.is_empty() {
                    break;
                }
                self.tell_written(&number.to_string(), written);
            }
        }
    }

    /// Records written packets, prefixed with `>` and, on a data stream, the stream's number.
    fn tell_written(&mut self, stream: &str, mut written: Bytes) {
        while !written.is_empty() {
            let Ok(Peek::Frame(total)) = peek(&written, u32::MAX) else {
                panic!("incomplete packet: {written:02x?}");
            };
            let packet = decode(written.split_to(total), self.version).expect("a packet of this version");
            self.told.push(format!("{stream}> {}", show::packet(&packet, self.version)));
        }
    }
}

/// Round-trips the session state through the wire format, as for a transfer to another broker node.
fn sent_elsewhere(state: Box<SessionState>) -> Box<SessionState> {
    let (mut kept, epoch) = (KeptSession::from(*state), Epoch(1_766_000_000_000));
    let mut bytes = BytesMut::new();
    kept.encode(epoch, &mut bytes);
    let mut came = KeptSession::decode(&mut bytes.freeze(), epoch).expect("encoded bytes decode");
    // Positions are not encoded, because the reader of the log knows them.
    for (came, kept) in deliveries(&mut came).zip(deliveries(&mut kept)) {
        if let Some(position) = kept.position() {
            *came = came.clone().stored(position);
        }
    }
    assert_eq!(came, kept);
    Box::new(came.into())
}

fn deliveries(session: &mut KeptSession) -> impl Iterator<Item = &mut Delivery> {
    let sent = session.in_flight.iter_mut().filter_map(|exchange| match &mut exchange.stage {
        Published(delivery) => Some(delivery),
        Released => None,
    });
    sent.chain(&mut session.queued)
}
