//! The state machine of one connection.

mod authenticate;
mod connect;
mod connected;
mod end;
mod publish;
mod stored;
mod streams;
mod subscribe;
mod throttle;
mod unidentified;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_mqtt::{
    PACKET_SIZE_MAX, PacketId, PacketType, Peek, ReasonCode, TopicFilter, Version, decode, peek,
};

use crate::filters::check_filter_count;
use crate::outbound::OutboundState;
use crate::{
    AdmissionDecision, CloseCause, CloseReason, Config, Delivery, Error, LimitCounters, Message,
    MonotonicMillis, PublishAckToken, SessionOutput, StreamId, TopicMaps,
};
use crate::{CapturedPackets, PacketCount, PacketTraffic};
use connected::ConnectedState;
pub use streams::DATA_STREAMS_MAX;
use unidentified::UnidentifiedClient;

/// The maximum number of outputs from one call to `handle_bytes`. The driver calls again for the rest.
const OUTPUTS_MAX: usize = 64;
/// The capacity to which `outputs` shrinks when it is empty.
const OUTPUTS_IDLE_CAPACITY: usize = 8;

/// The MQTT protocol state machine of one connection. It performs no I/O.
///
/// ```text
///                    CONNECT              Accept / CONNACK 0
///  AwaitingConnect ──────────▶ AwaitingAdmission ──────────▶ Connected
///        │                            │                          │
///        │ no CONNECT in time,        │ Refuse / CONNACK         │ DISCONNECT, fault, keep-alive,
///        │ other packet, fault        │ cut, end of stream       │ cut, end of stream, full queue
///        ▼                            ▼                          ▼
///        └───────────────────────▶ Closed ◀──────────────────────┘   SessionOutput::Closed, once
/// ```
///
/// A CONNECT with an authentication method first leads to `Authenticating`, where AUTH packets are exchanged,
/// and then to `AwaitingAdmission` or `Closed`. A client that presents no credentials can be sent an early
/// CONNACK with [`AdmissionDecision::EarlyConnAck`](crate::AdmissionDecision::EarlyConnAck). It is then in
/// the `AwaitingFirstTopic` state, and the driver accepts or rejects it once its first topic is known.
///
/// # Contract
///
/// The driver owns the socket, the clock and all state that sessions share. It reports events through the
/// `handle_*` methods, with a time that never decreases. After one or more such calls, it drains the session
/// in this order:
///
/// 1. Call [`poll_output`](Session::poll_output) until it returns `None`, and carry out each
///    [`SessionOutput`]. Responses may be given immediately or later.
/// 2. Call [`handle_bytes`](Session::handle_bytes) again with the same buffer and return to step 1, until a
///    round produces no output. A response may have unblocked the next packet.
/// 3. Take the [`write_buffer`](Session::write_buffer) once all bytes taken earlier are written. Take all of
///    it, or use [`take_output`](Session::take_output), because [`handle_cut`](Session::handle_cut) discards the
///    buffer and nothing may follow a partial packet. Before a cut, [put back](Session::put_back) any bytes
///    whose write has not started. Check the buffer again after each complete write, because queued messages
///    move into it.
/// 4. Schedule [`handle_timeout`](Session::handle_timeout) for [`next_timeout`](Session::next_timeout).
///    Calling it early is harmless. Calling it while input from the client is unread may end a live session.
///
/// If the transport has data streams, the driver handles each in the same way, using the methods that take a
/// stream, from [`open_stream`](Session::open_stream) to [`close_stream`](Session::close_stream). Each stream
/// has its own write buffer, queue, topic aliases and quota in each direction. All other state belongs to the
/// session.
///
/// The driver reads the socket only while [`wants_bytes`](Session::wants_bytes) returns true, which applies
/// back-pressure to the client. After [`SessionOutput::Closed`], all input is ignored.
///
/// # Stored messages
///
/// An external log may store the client's messages until they are finished. Each [`Delivery`] then carries
/// its [position](Delivery::position), and [`take_progress`](Session::take_progress) reports which messages
/// the log can discard.
///
/// At QoS 2, the log must record two steps before the corresponding packet is sent, so that another process
/// can resume the session at any point and the client still receives each message exactly once:
///
/// ```text
///  queued ──▶ SessionOutput::Sending ──▶ handle_sending / PUBLISH ──▶ PUBREC
///         ──▶ SessionOutput::Received ──▶ handle_received / PUBREL ──▶ PUBCOMP
/// ```
///
/// The log stores the packet identifier of each incoming QoS 2 message until PUBREL arrives:
///
/// ```text
///  PUBREL ──▶ SessionOutput::Released ──▶ handle_released / PUBCOMP
/// ```
///
/// The log may respond late or never. Meanwhile, only QoS 2 messages are held back, in order.
///
/// The resuming process builds a [`SessionState`](crate::SessionState) from the log. Each message with a
/// recorded identifier is [`InFlightStage::Published`](revoq_message::InFlightStage), and each identifier for
/// which PUBREC arrived is `Released`. These are sent immediately, and all other messages are delivered
/// again. In such a session, every QoS 2 delivery must be stored. Otherwise, the resuming process could reuse
/// its identifier for another message, which the client would drop as a duplicate.
///
/// # Supported features
///
/// MQTT 3.1, 3.1.1 and 5.0, with QoS 0, 1 and 2. A session may outlive its connection:
/// [`CloseReason`](crate::CloseReason) returns its state, and [`AcceptOptions`](crate::AcceptOptions) passes
/// it to the next connection. The MQTT 5.0 CONNACK advertises the features that [`Config`] disables. An older
/// client cannot be told the Maximum QoS, so its will is downgraded to that QoS if necessary.
#[derive(Debug)]
pub struct Session {
    core: SessionCore,
    state: ConnectionState,
}

/// The data that all states share.
#[derive(Debug)]
struct SessionCore {
    config: Arc<Config>,
    now: MonotonicMillis,
    outputs: VecDeque<SessionOutput>,
    outbound: OutboundState,
    received: PacketCount,
}

#[derive(Debug)]
enum ConnectionState {
    AwaitingConnect { since: MonotonicMillis },
    Authenticating(Box<authenticate::AuthExchange>),
    AwaitingAdmission(Box<connect::AdmissionCandidate>),
    AwaitingFirstTopic(Box<UnidentifiedClient>),
    Connected(Box<ConnectedState>),
    Closed,
}

impl Session {
    /// Creates a session for a connection that was opened at `now`.
    #[must_use]
    pub fn new(config: Arc<Config>, now: MonotonicMillis) -> Session {
        let core = SessionCore {
            config,
            now,
            outputs: VecDeque::new(),
            outbound: OutboundState::default(),
            received: PacketCount::default(),
        };
        Session { core, state: ConnectionState::AwaitingConnect { since: now } }
    }

    /// Consumes complete packets from the front of `buf` and leaves the rest. Stops when
    /// [`wants_bytes`](Session::wants_bytes) returns false, or after a bounded number of outputs.
    pub fn handle_bytes(&mut self, now: MonotonicMillis, buf: &mut BytesMut) {
        self.core.advance(now);
        if let ConnectionState::Connected(connected) = &mut self.state {
            connected.note_arrival(now, buf.len());
        }
        while self.wants_bytes() && self.core.outputs.len() < OUTPUTS_MAX {
            // PINGRESP tells the client that its earlier packets have been handled.
            let is_ping =
                buf.first().is_some_and(|&first| PacketType::of(first) == Some(PacketType::PingReq));
            if is_ping && !self.core.outputs.is_empty() {
                break;
            }
            if let ConnectionState::Connected(connected) = &mut self.state
                && connected.pause_for_budget(&mut self.core, buf)
            {
                break;
            }
            let cause = match self.take_frame(buf) {
                Ok(Some(frame)) => {
                    self.core.received.add(&frame);
                    if let Some(captured) = &mut self.core.outbound.captured {
                        captured.push(false, self.core.outbound.version, &frame);
                    }
                    self.handle_frame(frame).err()
                }
                Ok(None) => break,
                Err(error) => Some(CloseCause::Failed(error)),
            };
            if let Some(cause) = cause {
                self.end(cause);
            }
        }
        match &mut self.state {
            ConnectionState::Connected(connected) => connected.unread = buf.len(),
            ConnectionState::Closed => buf.clear(),
            ConnectionState::AwaitingConnect { .. }
            | ConnectionState::Authenticating(_)
            | ConnectionState::AwaitingAdmission(_)
            | ConnectionState::AwaitingFirstTopic(_) => {}
        }
    }

    /// Handles the driver's decision on [`SessionOutput::Connect`] or [`SessionOutput::FirstTopic`].
    pub fn handle_admission(&mut self, now: MonotonicMillis, admission: AdmissionDecision) {
        self.core.advance(now);
        if let AdmissionDecision::Accept(accept) = &admission {
            self.core.outbound.topic_maps = accept.topic_maps.clone();
        }
        match (std::mem::replace(&mut self.state, ConnectionState::Closed), admission) {
            (
                ConnectionState::AwaitingAdmission(candidate),
                AdmissionDecision::EarlyConnAck { client_id },
            ) => match UnidentifiedClient::begin(&mut self.core, *candidate, client_id) {
                Ok(unidentified) => self.state = ConnectionState::AwaitingFirstTopic(Box::new(unidentified)),
                Err(cause) => self.core.close(cause, None),
            },
            (ConnectionState::AwaitingAdmission(candidate), AdmissionDecision::Accept(accept)) => {
                match candidate.admit(&mut self.core, accept) {
                    Ok(connected) => self.state = ConnectionState::Connected(Box::new(connected)),
                    Err((cause, session)) => self.core.close(cause, session),
                }
            }
            (ConnectionState::AwaitingAdmission(candidate), AdmissionDecision::Refuse { reason, text }) => {
                let cause = candidate.refuse(&mut self.core, reason, text.as_deref());
                self.core.close(cause, None);
            }
            (
                ConnectionState::AwaitingAdmission(_) | ConnectionState::AwaitingFirstTopic(_),
                AdmissionDecision::Close,
            ) => self.core.close(CloseCause::Refused(ReasonCode::NotAuthorized), None),
            (ConnectionState::AwaitingFirstTopic(unidentified), admission) => {
                match unidentified.admit(&mut self.core, admission) {
                    Ok((connected, first)) => self.enter_connected(connected, first),
                    Err(cause) => self.core.close(cause, None),
                }
            }
            (state, _) => self.state = state,
        }
    }

    /// Reports that the router has accepted or rejected a message. The PUBLISH identified by `token` is
    /// acknowledged by PUBACK or PUBREC, with a code from MQTT 5.0 section 3.4.2.1: success, no matching
    /// subscribers, or an error that ends the exchange. An MQTT 3.1.1 client cannot be sent the code
    /// ([MQTT-3.3.5-2] of 3.1.1).
    pub fn handle_published(&mut self, now: MonotonicMillis, token: PublishAckToken, reason: ReasonCode) {
        // Packets received before the connection ended are still processed, but no longer acknowledged.
        // Record the result, so that the client's retransmission is not published a second time.
        if let Some(SessionOutput::Closed(CloseReason { session: Some(session), .. })) =
            self.core.outputs.back_mut()
        {
            return session.set_result(token, reason);
        }
        self.with_stream(token.stream, now, |connected, core| connected.published(core, token, reason));
    }

    /// Handles the router's response to [`SessionOutput::Subscribe`], with one reason code per filter.
    pub fn handle_subscribed(
        &mut self,
        now: MonotonicMillis,
        stream: StreamId,
        packet_id: PacketId,
        reasons: Vec<ReasonCode>,
    ) {
        self.with_stream(stream, now, |connected, core| connected.subscribed(core, packet_id, reasons));
    }

    /// Handles the router's response to [`SessionOutput::Unsubscribe`], with one reason code per filter.
    pub fn handle_unsubscribed(
        &mut self,
        now: MonotonicMillis,
        stream: StreamId,
        packet_id: PacketId,
        reasons: Vec<ReasonCode>,
    ) {
        self.with_stream(stream, now, |connected, core| connected.unsubscribed(core, packet_id, reasons));
    }

    /// Writes, queues or drops a message for this client, according to the limits in [`Config`]. If the
    /// subscription's stream is closed, the control stream is used. For a stored message, check
    /// [`has_room_for`](Session::has_room_for) first.
    #[inline]
    pub fn handle_delivery(&mut self, now: MonotonicMillis, delivery: &Delivery) {
        let is_data = delivery.stream() != StreamId::CONTROL && self.select_stream(delivery.stream());
        self.connected(now, |_, core| core.outbound.deliver(now, delivery, &core.config));
        if is_data {
            self.select_control_stream();
        }
    }

    /// Replaces the client's topic maps. The new maps must not change the meaning of any of its
    /// subscriptions.
    pub fn handle_topic_maps(&mut self, topic_maps: TopicMaps) {
        self.core.outbound.topic_maps = topic_maps;
    }

    /// Removes subscriptions that the router has withdrawn because the client is no longer authorized for
    /// them. Removes and returns, in order, the queued messages for which `is_allowed` returns false.
    /// Messages that were already sent are not recalled. The client is not notified, because MQTT has no
    /// packet for that.
    pub fn handle_withdrawn(
        &mut self,
        now: MonotonicMillis,
        filters: &[TopicFilter],
        is_allowed: &dyn Fn(&Delivery) -> bool,
    ) -> Vec<Delivery> {
        let mut taken = Vec::new();
        self.connected(now, |connected, core| {
            for filter in filters {
                connected.subscriptions.remove(filter);
            }
            taken = connected.withdraw(core, is_allowed);
            Ok(())
        });
        taken
    }

    /// Handles any timeout that is due. May be called before [`next_timeout`](Session::next_timeout).
    pub fn handle_timeout(&mut self, now: MonotonicMillis) {
        self.core.advance(now);
        let result = match &mut self.state {
            ConnectionState::AwaitingConnect { since }
                if now >= *since + self.core.config.connect_timeout_ms =>
            {
                Err(Error::ConnectTimeout(self.core.config.connect_timeout_ms))
            }
            ConnectionState::Authenticating(exchange) if now >= exchange.deadline() => {
                Err(Error::AuthenticationTimeout(self.core.config.connect_timeout_ms))
            }
            ConnectionState::AwaitingFirstTopic(unidentified)
                if unidentified.deadline().is_some_and(|end| now >= end) =>
            {
                Err(Error::NotIntroduced(self.core.config.connect_timeout_ms))
            }
            ConnectionState::Connected(connected) => {
                connected.check_keepalive(&self.core).and(connected.check_authentication(&self.core))
            }
            _ => Ok(()),
        };
        if let Err(error) = result {
            self.end(CloseCause::Failed(error));
        }
    }

    /// Ends the session from the server side, with a reason such as 0x98 (administrative action), 0x87 (not
    /// authorized), 0x8E (taken over) or 0x8B. Pending output to both the client and the router is discarded.
    /// If CONNACK is still in the write buffer, it is replaced by a CONNACK that rejects the client
    /// ([MQTT-3.2.0-1]), and the will is discarded.
    pub fn handle_cut(&mut self, now: MonotonicMillis, reason: ReasonCode) {
        self.core.advance(now);
        let is_connack_pending = self.core.outbound.begins_with(PacketType::ConnAck);
        if matches!(self.state, ConnectionState::Closed) {
            return;
        }
        self.core.outputs.clear();
        self.core.outbound.discard();
        if !is_connack_pending {
            return self.end(CloseCause::Cut(reason));
        }
        let session = match std::mem::replace(&mut self.state, ConnectionState::Closed) {
            ConnectionState::Connected(connected) => Some(connected.into_state(&mut self.core)),
            _ => None,
        };
        connect::refuse(&mut self.core, reason, None);
        self.core.close(CloseCause::Cut(reason), session);
    }

    /// Puts back bytes that the driver took from the [`write_buffer`](Session::write_buffer) but has not
    /// started to write.
    pub fn put_back(&mut self, bytes: BytesMut) {
        self.core.outbound.put_back(bytes);
    }

    /// Reports that the client closed the connection, or that the connection failed.
    pub fn handle_eof(&mut self, now: MonotonicMillis) {
        self.core.advance(now);
        self.end(CloseCause::ConnectionLost);
    }

    /// Returns the next action for the driver.
    #[inline]
    pub fn poll_output(&mut self) -> Option<SessionOutput> {
        let mut output = self.core.outputs.pop_front();
        match &mut output {
            Some(SessionOutput::Closed(CloseReason { session: Some(session), .. })) => session.finalize(),
            Some(_) => {}
            None => {
                self.core.outputs.shrink_to(OUTPUTS_IDLE_CAPACITY);
                if self.core.outbound.has_log() {
                    return self.poll_log();
                }
            }
        }
        output
    }

    /// When [`handle_timeout`](Session::handle_timeout) is due, if ever.
    #[must_use]
    #[inline]
    pub fn next_timeout(&self) -> Option<MonotonicMillis> {
        match &self.state {
            ConnectionState::AwaitingConnect { since } => Some(*since + self.core.config.connect_timeout_ms),
            ConnectionState::Connected(connected) => {
                let paused = connected.paused_until(self.core.now);
                let authentication = connected.authentication_deadline();
                // The queue has advanced, and the log must record identifiers for the next messages.
                let due = self.core.outbound.is_due().then_some(self.core.now);
                connected
                    .keepalive_deadline()
                    .into_iter()
                    .chain(paused)
                    .chain(self.core.outbound.paced_until(self.core.now))
                    .chain(authentication)
                    .chain(due)
                    .min()
            }
            ConnectionState::Authenticating(exchange) => Some(exchange.deadline()),
            ConnectionState::AwaitingFirstTopic(unidentified) => unidentified.deadline(),
            ConnectionState::AwaitingAdmission(_) | ConnectionState::Closed => None,
        }
    }

    /// Returns the bytes to send to the client, after filling the buffer from the queue. See the contract for
    /// how to take them.
    #[inline]
    pub fn write_buffer(&mut self) -> &mut BytesMut {
        if let ConnectionState::Connected(_) = self.state {
            self.core.outbound.fill(self.core.now, &self.core.config);
        }
        self.core.outbound.buffer()
    }

    /// Takes whole packets from the [`write_buffer`](Session::write_buffer), until they have at least `size`
    /// bytes. With `is_congested`, responses overtake the messages in the buffer, so that a client on a slow
    /// link gets its PINGRESP in time.
    #[inline]
    pub fn take_output(&mut self, size: usize, is_congested: bool) -> BytesMut {
        self.core.outbound.take_chunk(size, is_congested)
    }

    /// Whether the session can process more input now. Returns false while it is blocked on a response from
    /// the driver, while the client has too many unread responses or exceeds its publish rate, and after the
    /// session has ended.
    #[must_use]
    #[inline]
    pub fn wants_bytes(&self) -> bool {
        match &self.state {
            ConnectionState::AwaitingConnect { .. } => true,
            ConnectionState::Authenticating(exchange) => exchange.wants_bytes(),
            ConnectionState::AwaitingFirstTopic(unidentified) => {
                unidentified.wants_bytes() && self.core.outbound.has_room_for_responses(&self.core.config)
            }
            ConnectionState::Connected(connected) => {
                !connected.awaits_driver(&self.core.config)
                    && connected.paused_until(self.core.now).is_none()
                    && self.core.outbound.has_room_for_responses(&self.core.config)
            }
            ConnectionState::AwaitingAdmission(_) | ConnectionState::Closed => false,
        }
    }

    /// Whether a delivery would be written immediately, or nearly so. Messages that can wait outside the
    /// session, such as retained messages, should be held until this method returns true. Stored messages may
    /// be passed earlier, as [`has_room_for`](Session::has_room_for) allows, because `wants_deliveries`
    /// returns false while a QoS 2 message is waiting for the log.
    #[must_use]
    #[inline]
    pub fn wants_deliveries(&self) -> bool {
        matches!(self.state, ConnectionState::Connected(_))
            && self.core.outbound.is_flowing(&self.core.config)
    }

    /// Whether [`SessionOutput::Closed`] has been emitted.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self.state, ConnectionState::Closed)
    }

    /// Whether [`SessionOutput::Closed`] is the next output. The driver must have passed the result of each
    /// earlier output by then, or the client's retransmission of a QoS 2 message is published again.
    #[must_use]
    #[inline]
    pub fn is_closing(&self) -> bool {
        matches!(self.core.outputs.front(), Some(SessionOutput::Closed(_)))
    }

    /// The protocol version, once it is known from CONNECT.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        match &self.state {
            ConnectionState::AwaitingAdmission(candidate) => Some(candidate.version()),
            ConnectionState::AwaitingFirstTopic(unidentified) => Some(unidentified.candidate().version()),
            ConnectionState::Connected(connected) => Some(connected.version),
            ConnectionState::Authenticating(_) => Some(Version::V5),
            ConnectionState::AwaitingConnect { .. } | ConnectionState::Closed => None,
        }
    }

    /// If messages on the control stream await PUBACK or PUBREC, returns their number, and since when the client
    /// has acknowledged none.
    #[must_use]
    pub fn awaited_acknowledgements(&self) -> Option<(u32, MonotonicMillis)> {
        self.core.outbound.awaited_acknowledgements()
    }

    /// The will of a connected client, with its topic mapped.
    #[must_use]
    pub fn will(&self) -> Option<&Message> {
        let ConnectionState::Connected(connected) = &self.state else { return None };
        connected.will.as_deref()
    }

    /// The client's subscription filters, in byte order. Empty after the session has ended.
    pub fn subscriptions(&self) -> impl Iterator<Item = &TopicFilter> {
        let connected = match &self.state {
            ConnectionState::Connected(connected) => Some(connected),
            _ => None,
        };
        connected.into_iter().flat_map(|connected| connected.subscriptions.iter())
    }

    /// Returns the counters accumulated since the last call, and resets them.
    #[inline]
    pub fn take_counters(&mut self) -> LimitCounters {
        self.core.outbound.take_counters()
    }

    /// Returns the packets received and the packets sent since the last call.
    #[inline]
    pub fn take_traffic(&mut self) -> PacketTraffic {
        PacketTraffic {
            received: std::mem::take(&mut self.core.received),
            sent: std::mem::take(&mut self.core.outbound.sent),
        }
    }

    /// Starts or stops copying packets.
    pub fn set_capturing(&mut self, is_on: bool) {
        let captured = self.core.outbound.captured.take();
        self.core.outbound.captured = is_on.then(|| captured.unwrap_or_default());
    }

    /// Returns the packets that were copied since the last call.
    pub fn take_captured(&mut self) -> CapturedPackets {
        self.core.outbound.captured.as_deref_mut().map_or_default(std::mem::take)
    }

    /// Runs `step` with `stream` as the current stream. Does nothing if the stream is closed.
    #[inline]
    fn with_stream(
        &mut self,
        stream: StreamId,
        now: MonotonicMillis,
        step: impl FnOnce(&mut ConnectedState, &mut SessionCore) -> Result<(), Error>,
    ) {
        if self.select_stream(stream) {
            self.connected(now, step);
            self.select_control_stream();
        }
    }

    #[inline]
    fn connected(
        &mut self,
        now: MonotonicMillis,
        step: impl FnOnce(&mut ConnectedState, &mut SessionCore) -> Result<(), Error>,
    ) {
        self.core.advance(now);
        if let ConnectionState::Connected(connected) = &mut self.state
            && let Err(error) = step(connected, &mut self.core)
        {
            self.end(CloseCause::Failed(error));
        }
    }

    /// Splits off the first packet, if it is complete.
    fn take_frame(&self, buf: &mut BytesMut) -> Result<Option<Bytes>, Error> {
        let size_max = match &self.state {
            ConnectionState::AwaitingConnect { .. } => {
                if buf.first().is_some_and(|&first| PacketType::of(first) != Some(PacketType::Connect)) {
                    return Err(Error::ConnectExpected);
                }
                self.core.config.connect_size_max
            }
            ConnectionState::Authenticating(_) | ConnectionState::AwaitingFirstTopic(_) => {
                self.core.config.connect_size_max
            }
            _ => self.core.config.packet_size_max,
        };
        match peek(buf, size_max.min(PACKET_SIZE_MAX))? {
            Peek::Frame(total) => Ok(Some(buf.split_to(total).freeze())),
            Peek::Need(_) => Ok(None),
        }
    }

    fn handle_frame(&mut self, frame: Bytes) -> Result<(), CloseCause> {
        match &mut self.state {
            ConnectionState::AwaitingConnect { since } => {
                let deadline = *since + self.core.config.connect_timeout_ms;
                self.state = connect::receive(&mut self.core, frame, deadline)?;
                Ok(())
            }
            ConnectionState::Authenticating(exchange) => exchange.handle_frame(&mut self.core, frame),
            ConnectionState::AwaitingFirstTopic(unidentified) => {
                unidentified.handle_frame(&mut self.core, frame)
            }
            ConnectionState::Connected(connected) => {
                let bytes = frame.len();
                if let Err(error) = check_filter_count(&frame, connected.version, &self.core.config) {
                    self.core.outbound.count_refused_filter();
                    return Err(CloseCause::Failed(error));
                }
                let packet =
                    decode(frame, connected.version).map_err(|error| CloseCause::Failed(error.into()))?;
                connected.check_allowed_on_stream(&packet)?;
                connected.meter(&mut self.core, &packet, bytes);
                connected.handle_packet(&mut self.core, packet)
            }
            ConnectionState::AwaitingAdmission(_) | ConnectionState::Closed => Ok(()),
        }
    }

    /// Enters the connected state, and processes the packet that identified the client.
    fn enter_connected(&mut self, connected: ConnectedState, first: Bytes) {
        self.state = ConnectionState::Connected(Box::new(connected));
        if let Err(cause) = self.handle_frame(first) {
            self.end(cause);
        }
    }

    fn end(&mut self, cause: CloseCause) {
        match std::mem::replace(&mut self.state, ConnectionState::Closed) {
            ConnectionState::Closed => {}
            ConnectionState::Connected(mut connected) => {
                connected.select_control_stream(&mut self.core);
                connected.end(&mut self.core, cause);
            }
            ConnectionState::AwaitingConnect { .. } => self.core.close(cause, None),
            ConnectionState::Authenticating(exchange) => {
                exchange.end(&mut self.core, &cause);
                self.core.close(cause, None);
            }
            ConnectionState::AwaitingFirstTopic(unidentified) => {
                unidentified.end(&mut self.core, &cause);
                self.core.close(cause, None);
            }
            ConnectionState::AwaitingAdmission(candidate) => {
                if let CloseCause::Cut(reason) = cause {
                    candidate.refuse(&mut self.core, reason, None);
                }
                self.core.close(cause, None);
            }
        }
    }
}

impl SessionCore {
    /// Advances the time. It never moves backwards, even if the caller's does.
    #[inline]
    fn advance(&mut self, now: MonotonicMillis) {
        self.now = self.now.max(now);
    }
}
