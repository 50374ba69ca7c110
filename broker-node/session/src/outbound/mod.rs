//! Output to the client. Responses are written immediately, and messages as the send window and the write
//! buffer allow.

mod aliases;
mod chunks;
mod log;
mod pacer;
mod queue;
mod stream;
mod window;

use std::borrow::Cow;

use bytes::BytesMut;
use revoq_message::{ExpiryState, InFlightExchange};
use revoq_mqtt::{
    Ack, EncodedPublish, Packet, PacketId, PacketType, QoS, ReasonCode, Recipient, Version, encode,
};

use crate::CapturedPackets;
use crate::backlog::HeldMemory;
use crate::maps::map_outbound;
use crate::{Config, Delivery, Error, MonotonicMillis, StreamId, TopicMaps};
use aliases::OutboundAliases;
pub use log::DeliveryProgress;
use log::PendingLogUpdates;
use pacer::AckPacer;
pub(crate) use queue::{EnqueueResult, OutboundQueue};
pub(crate) use stream::OutboundStream;
use window::{PacketIdWaitState, SendWindow};

/// How often a large message that waits for memory is tried again, in milliseconds.
const WRITE_RETRY_MS: u64 = 250;

/// Counts of drops, pauses and rejections caused by a limit or a slow client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitCounters {
    /// QoS 0 messages dropped because the queue was full.
    pub dropped_queue_full: u64,
    /// Messages that expired before they could be sent.
    pub dropped_expired: u64,
    /// Messages larger than the client's Maximum Packet Size ([MQTT-3.1.2-25]), or than the protocol allows.
    pub dropped_too_large: u64,
    /// The number of times that reading paused because the client exceeded its publish rate.
    pub paused: u64,
    /// Those of the pauses that waited for a [turn](crate::PublishTurns).
    pub paused_for_turn: u64,
    /// Filters rejected because the session or their packet has too many, or because they have too many levels.
    pub filters_refused: u64,
}

/// The packets of a connection in both directions.
#[derive(Clone, Copy, Debug)]
pub struct PacketTraffic {
    /// The packets from the client.
    pub received: PacketCount,
    /// The packets to the client.
    pub sent: PacketCount,
}

/// Counts of MQTT packets of any type, and of their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PacketCount {
    /// The number of packets.
    pub packets: u32,
    /// The PUBLISH packets among them.
    pub messages: u32,
    /// The total size of all packets.
    pub bytes: u64,
    /// The total size of the PUBLISH packets.
    pub message_bytes: u64,
}

impl PacketCount {
    #[inline]
    pub(crate) fn add(&mut self, frame: &[u8]) {
        let is_message =
            frame.first().is_some_and(|&first| PacketType::of(first) == Some(PacketType::Publish));
        self.packets = self.packets.wrapping_add(1);
        self.messages = self.messages.wrapping_add(is_message.into());
        self.bytes += frame.len() as u64;
        self.message_bytes += u64::from(is_message) * frame.len() as u64;
    }
}

#[derive(Debug)]
pub(crate) struct OutboundState {
    /// The state of the current stream: the control stream, unless [`OutboundState::swap`] has replaced it.
    current: OutboundStream,
    pub(crate) version: Version,
    /// The client's Maximum Packet Size.
    packet_size_max: u32,
    window: SendWindow,
    /// Whether in-flight messages outlive the connection.
    is_persistent: bool,
    /// When to retry the large messages that wait for memory. In the past if there are none.
    write_retry_at: MonotonicMillis,
    counters: LimitCounters,
    pub(crate) sent: PacketCount,
    /// The packets of both directions, while the client is traced.
    pub(crate) captured: Option<Box<CapturedPackets>>,
    /// Present from the start if a log stores the session. Otherwise it is created for the first stored
    /// message.
    log: Option<Box<PendingLogUpdates>>,
    pub(crate) topic_maps: TopicMaps,
}

impl Default for OutboundState {
    fn default() -> OutboundState {
        OutboundState {
            current: OutboundStream::default(),
            version: Version::V311,
            packet_size_max: u32::MAX,
            window: SendWindow::default(),
            is_persistent: false,
            write_retry_at: MonotonicMillis(0),
            counters: LimitCounters::default(),
            sent: PacketCount::default(),
            captured: None,
            log: None,
            topic_maps: TopicMaps::default(),
        }
    }
}

impl OutboundState {
    /// Sets the protocol version and Maximum Packet Size from CONNECT.
    pub(crate) fn open(&mut self, version: Version, packet_size_max: u32) {
        self.version = version;
        self.packet_size_max = packet_size_max;
    }

    /// Enables deliveries with the given window size and number of topic aliases, and resumes the in-flight
    /// and queued messages of an earlier connection. With `is_persistent`, messages also outlive this
    /// connection.
    pub(crate) fn admit(
        &mut self,
        in_flight: Vec<InFlightExchange>,
        queue: OutboundQueue,
        window_size: u16,
        topic_alias_max: u16,
        is_persistent: bool,
        config: &Config,
    ) {
        self.window = SendWindow::new(window_size, in_flight, HeldMemory::new(&config.backlog));
        self.current.queue = queue;
        if self.current.queue.is_stored() {
            self.log();
        }
        self.current.aliases = OutboundAliases::new(topic_alias_max);
        self.is_persistent = is_persistent;
    }

    /// Paces the control stream, so that PINGRESP reaches a slow client in time.
    pub(crate) fn pace(&mut self, keepalive_s: u16) {
        self.current.pacer = AckPacer::new(keepalive_s);
    }

    /// The time at which queued messages can be sent although no acknowledgement has arrived.
    #[inline]
    pub(crate) fn paced_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let paced = self.current.pacer.blocked_until(now).filter(|_| self.current.queue.len() > 0);
        paced.into_iter().chain((self.write_retry_at > now).then_some(self.write_retry_at)).min()
    }

    /// See [`Session::awaited_acknowledgements`](crate::Session::awaited_acknowledgements).
    pub(crate) fn awaited_acknowledgements(&self) -> Option<(u32, MonotonicMillis)> {
        self.current.pacer.unacknowledged()
    }

    /// Whether a queue of large messages waits for other clients' write buffers to drain. Waiting must not cause
    /// an overflow, so it ends when the queue is half full.
    #[inline]
    fn awaits_write_memory(&self, now: MonotonicMillis, config: &Config) -> bool {
        let messages = self.current.queue.len();
        let bytes = self.current.queue.memory();
        bytes > messages.saturating_mul(config.write_bytes_high)
            && (messages == 1 || (messages < config.queue_max / 2 && bytes < config.queue_bytes_max / 2))
            && !config.backlog.admits_large_write(now)
    }

    #[inline]
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.current.unwritten_bytes()
    }

    /// Whether a new QoS 1 or 2 message may be sent.
    #[inline]
    fn may_send(&self, now: MonotonicMillis) -> bool {
        self.window.is_open()
            && self.window.memory.has_room()
            && self.current.pacer.blocked_until(now).is_none()
    }

    /// Takes the in-flight and queued messages for the session's next connection. All data streams must
    /// already be closed.
    pub(crate) fn take(&mut self) -> (Vec<InFlightExchange>, OutboundQueue) {
        self.current.queue.drop_at_most_once();
        self.cancel_reservations();
        self.current.queue.release();
        (std::mem::take(&mut self.window).into_in_flight(), std::mem::take(&mut self.current.queue))
    }

    /// Returns the current stream.
    pub(crate) fn stream(&self) -> StreamId {
        self.current.stream
    }

    /// Prepares the window to be shared by several streams.
    pub(crate) fn share(&mut self) {
        self.window.share();
    }

    /// Swaps the current stream with `other`.
    pub(crate) fn swap(&mut self, other: &mut OutboundStream) {
        std::mem::swap(&mut self.current, other);
        // Each stream that is not current holds its own in-flight count.
        self.window.swap(&mut self.current.in_flight);
        std::mem::swap(&mut self.current.in_flight, &mut other.in_flight);
    }

    /// Moves the in-flight and queued messages of a closed data stream to the control stream, which must be
    /// current. Returns the closed stream's write buffer.
    pub(crate) fn take_over(&mut self, closed: OutboundStream) -> BytesMut {
        self.window.hand_over(closed.stream);
        self.current.queue.append(closed.queue);
        closed.buffer
    }

    /// Enforces the queue limits after messages have been moved from a closed stream.
    pub(crate) fn check_queue(&mut self, config: &Config) -> Result<(), Error> {
        self.current.queue.charge_to(&config.backlog);
        self.counters.dropped_queue_full += self.current.queue.shorten(config);
        if self.current.queue.exceeds(config) {
            return Err(Error::QueueFull { messages: config.queue_max, bytes: config.queue_bytes_max });
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.current.buffer
    }

    #[inline]
    pub(crate) fn take_chunk(&mut self, size: usize, is_congested: bool) -> BytesMut {
        self.current.take_chunk(size, is_congested)
    }

    /// The number of messages in the current stream's queue.
    pub(crate) fn queue_len(&self) -> usize {
        self.current.queue.len()
    }

    /// The memory of the current stream's queue, as in [`OutboundQueue::memory`], and of all in-flight messages.
    #[inline]
    pub(crate) fn queue_memory(&self) -> usize {
        self.current.queue.memory() + self.window.memory.bytes()
    }

    /// Whether the first unsent packet has this type.
    pub(crate) fn begins_with(&self, kind: PacketType) -> bool {
        self.current.buffer.first().is_some_and(|&first| PacketType::of(first) == Some(kind))
    }

    /// Prepends bytes to the write buffer.
    pub(crate) fn put_back(&mut self, mut bytes: BytesMut) {
        bytes.extend_from_slice(&self.current.buffer);
        self.current.buffer = bytes;
    }

    /// Removes and returns the queued messages for which `is_allowed` returns false.
    pub(crate) fn withdraw(&mut self, is_allowed: &dyn Fn(&Delivery) -> bool) -> Vec<Delivery> {
        if self.current.queue.len() == 0 {
            return Vec::new();
        }
        let (taken, reserved) = self.current.queue.withdraw(is_allowed);
        for delivery in taken.iter().filter(|delivery| delivery.qos() > QoS::AtMostOnce) {
            self.finish(delivery);
        }
        for packet_id in reserved {
            self.cancel_reservation(packet_id);
        }
        taken
    }

    /// Counts a pause in reading caused by a rate limit.
    pub(crate) fn count_pause(&mut self, is_for_turn: bool) {
        self.counters.paused += 1;
        self.counters.paused_for_turn += u64::from(is_for_turn);
    }

    /// Counts a filter rejected because of a limit.
    pub(crate) fn count_refused_filter(&mut self) {
        self.counters.filters_refused += 1;
    }

    #[inline]
    pub(crate) fn take_counters(&mut self) -> LimitCounters {
        std::mem::take(&mut self.counters)
    }

    /// Whether the backlog of unread responses is small enough to add more.
    #[inline]
    pub(crate) fn has_room_for_responses(&self, config: &Config) -> bool {
        self.current.buffer.is_empty() || self.current.response_bytes < config.write_bytes_high
    }

    /// Whether nothing is waiting to be sent or retransmitted, and the write buffer has room.
    #[inline]
    pub(crate) fn is_flowing(&self, config: &Config) -> bool {
        self.current.queue.len() == 0
            && self.window.is_resent()
            && self.current.buffer.len() < config.write_bytes_high
    }

    /// Appends a response or a final packet. On error, the buffer is unchanged.
    pub(crate) fn write_response(&mut self, packet: &Packet) -> Result<(), Error> {
        let start = self.current.buffer.len();
        if start == 0 {
            self.current.response_bytes = 0;
        }
        if let Err(error) = encode(packet, self.version, &mut self.current.buffer) {
            self.current.buffer.truncate(start);
            return Err(Error::Encode(error));
        }
        let size = self.current.buffer.len() - start;
        if exceeds(size, self.packet_size_max) {
            self.current.buffer.truncate(start);
            return Err(Error::ClientPacketSize { size, maximum: self.packet_size_max });
        }
        self.current.response_bytes += size;
        self.count_packet(start);
        Ok(())
    }

    /// Counts the last packet in the buffer, which begins at `start`.
    #[inline]
    fn count_packet(&mut self, start: usize) {
        let frame = &self.current.buffer[start..];
        self.sent.add(frame);
        if let Some(captured) = &mut self.captured {
            captured.push(true, self.version, frame);
        }
    }

    /// Writes a message immediately if possible, and otherwise queues it.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        now: MonotonicMillis,
        delivery: &Delivery,
        config: &Config,
    ) -> Result<(), Error> {
        if delivery.qos() == QoS::AtMostOnce {
            // The log can discard a QoS 0 message, whether or not it is sent.
            self.finish(delivery);
        }
        let waits = self.current.buffer.len() >= config.write_bytes_high
            || self.current.queue.holds(delivery)
            || (delivery.qos() != QoS::AtMostOnce && !self.may_send(now))
            || (delivery.qos() == QoS::ExactlyOnce && delivery.position().is_some())
            || (delivery.message().size() >= config.write_bytes_high
                && !config.backlog.admits_large_write(now));
        if !waits {
            self.send(now, delivery, None);
            return Ok(());
        }
        if delivery.position().is_some() {
            // Start tracking updates for the log.
            self.log();
        } else if !self.current.queue.has_ample_room(delivery, config) {
            // Pacing must not cause an overflow. Stored messages cannot, because they wait in the log.
            self.current.pacer.suspend();
        }
        self.current.queue.charge_to(&config.backlog);
        match self.current.queue.offer(delivery.for_queue(), config) {
            EnqueueResult::Queued { dropped } => self.counters.dropped_queue_full += dropped,
            EnqueueResult::Full { dropped } if delivery.qos() == QoS::AtMostOnce => {
                self.counters.dropped_queue_full += dropped + 1;
            }
            EnqueueResult::Full { dropped } => {
                self.counters.dropped_queue_full += dropped;
                return Err(Error::QueueFull { messages: config.queue_max, bytes: config.queue_bytes_max });
            }
        }
        Ok(())
    }

    /// Fills the write buffer while it has room, first with retransmissions and then with queued messages.
    #[inline]
    pub(crate) fn fill(&mut self, now: MonotonicMillis, config: &Config) {
        while self.current.buffer.len() < config.write_bytes_high {
            if let Some((packet_id, delivery)) = self.window.resend() {
                self.retransmit(now, packet_id, delivery);
                continue;
            }
            if self.awaits_write_memory(now, config) {
                self.write_retry_at = now + WRITE_RETRY_MS;
                break;
            }
            let may_send = self.may_send(now);
            match self.current.queue.pop(may_send, |packet_id| self.window.is_confirmed(packet_id)) {
                Some((delivery, reserved)) => self.send(now, &delivery, reserved),
                None => break,
            }
        }
        self.check_reservations();
    }

    /// Handles PUBACK, which frees a slot in the window.
    pub(crate) fn acknowledge(&mut self, now: MonotonicMillis, packet_id: PacketId) -> Result<(), Error> {
        if self.window.awaited(packet_id) == Some(PacketIdWaitState::PubAck) {
            self.current.pacer.count_acknowledged(now);
        }
        self.handle_final_ack(packet_id, PacketIdWaitState::PubAck, PacketType::PubAck)
    }

    /// Handles PUBREC, and sends PUBREL ([MQTT-4.3.3-4]) unless the client rejected the message. For a stored
    /// message, PUBREL is deferred until the log has recorded the PUBREC.
    pub(crate) fn received(&mut self, now: MonotonicMillis, ack: &Ack) -> Result<(), Error> {
        let packet_id = ack.packet_id;
        let awaited = self.window.awaited(packet_id);
        if awaited == Some(PacketIdWaitState::PubAck) {
            return Err(Error::Unexpected(PacketType::PubRec));
        }
        if awaited == Some(PacketIdWaitState::PubRec) {
            self.current.pacer.count_acknowledged(now);
        }
        if ack.reason.is_error() {
            self.end_exchange(packet_id, PacketIdWaitState::PubRec);
            return Ok(());
        }
        let is_stored = || self.window.position(packet_id).is_some();
        match awaited {
            Some(PacketIdWaitState::PubRec) if is_stored() => {
                self.await_pubrec_logged(packet_id);
                return Ok(());
            }
            Some(PacketIdWaitState::PubRecLogged) => return Ok(()),
            _ => {}
        }
        let known = self.window.received(packet_id)
            || matches!(awaited, Some(PacketIdWaitState::PubComp | PacketIdWaitState::ReportedPubComp));
        let reason = if known || !self.version.is_v5() {
            ReasonCode::Success
        } else {
            ReasonCode::PacketIdentifierNotFound
        };
        self.write_response(&Packet::PubRel(Ack::new(packet_id, reason)))
    }

    /// Handles PUBCOMP, which frees a slot in the window.
    pub(crate) fn complete(&mut self, packet_id: PacketId) -> Result<(), Error> {
        let awaited =
            self.window.awaited(packet_id).filter(|awaited| *awaited == PacketIdWaitState::ReportedPubComp);
        self.handle_final_ack(packet_id, awaited.unwrap_or(PacketIdWaitState::PubComp), PacketType::PubComp)
    }

    /// Ends an in-flight exchange. An acknowledgement for an identifier that is not in flight may be a
    /// harmless duplicate. An acknowledgement of the wrong type for an in-flight identifier is an error,
    /// because no conforming receiver could have sent it (4.3).
    fn handle_final_ack(
        &mut self,
        packet_id: PacketId,
        awaited: PacketIdWaitState,
        packet_type: PacketType,
    ) -> Result<(), Error> {
        if !self.end_exchange(packet_id, awaited) && self.window.awaited(packet_id).is_some() {
            return Err(Error::Unexpected(packet_type));
        }
        Ok(())
    }

    /// Clears the write buffer.
    pub(crate) fn discard(&mut self) {
        self.current.buffer.clear();
    }

    /// Appends one PUBLISH, using its reserved identifier if it has one. The caller has checked that the
    /// window is open.
    fn send(&mut self, now: MonotonicMillis, delivery: &Delivery, reserved: Option<PacketId>) {
        if !self.try_send(now, delivery, reserved) && delivery.qos() > QoS::AtMostOnce {
            self.finish(delivery);
            if let Some(packet_id) = reserved {
                self.cancel_reservation(packet_id);
            }
        }
    }

    /// Returns false if the message has expired or is too large for this client.
    fn try_send(&mut self, now: MonotonicMillis, delivery: &Delivery, reserved: Option<PacketId>) -> bool {
        let expiry_s = match delivery.message().expiry_state(now) {
            ExpiryState::Fresh => None,
            ExpiryState::Remaining { expiry_s } => Some(expiry_s),
            ExpiryState::Expired => {
                self.counters.dropped_expired += 1;
                return false;
            }
        };
        let renamed = delivery.is_mapped().then(|| map_outbound(&self.topic_maps, delivery));
        let mapped = renamed.as_ref().unwrap_or(delivery);
        let packet = mapped.message().packet(self.version, delivery.qos(), delivery.retain());
        let Some(packet) = packet else {
            self.counters.dropped_too_large += 1;
            return false;
        };
        let awaited = PacketIdWaitState::after(delivery.qos()).filter(|_| reserved.is_none());
        let packet_id = awaited.and_then(|awaited| self.window.send(awaited)).or(reserved);
        debug_assert!(awaited.is_none() || packet_id.is_some(), "QoS 1 and 2 need an open window");
        if !self.write(now, &packet, packet_id, expiry_s, mapped)
            && !self.write_without_publisher(now, packet_id, false, expiry_s, mapped)
        {
            self.counters.dropped_too_large += 1;
            if let (Some(packet_id), Some(awaited)) = (packet_id, awaited) {
                self.window.acknowledge(packet_id, awaited);
            }
            return false;
        }
        if let Some(packet_id) = reserved {
            self.window.send_reserved(packet_id);
        }
        if let Some(packet_id) = packet_id.filter(|_| self.must_keep(delivery)) {
            self.window.keep(packet_id, Some(delivery.for_queue()));
        }
        true
    }

    /// Whether a message must be kept after it is sent.
    #[inline]
    fn must_keep(&self, delivery: &Delivery) -> bool {
        self.is_persistent
            || delivery.group().is_some()
            || self.current.is_data()
            || delivery.position().is_some()
    }

    /// Retransmits a PUBLISH (with DUP) or a PUBREL from an earlier connection. An expired message is also
    /// sent, because its delivery has already started.
    fn retransmit(&mut self, now: MonotonicMillis, packet_id: PacketId, delivery: Option<Delivery>) {
        let Some(delivery) = delivery else {
            // If even PUBREL exceeds the client's Maximum Packet Size, nothing more can be done.
            let _ = self.write_response(&Packet::PubRel(Ack::new(packet_id, ReasonCode::Success)));
            return;
        };
        let expiry_s = match delivery.message().expiry_state(now) {
            ExpiryState::Fresh => None,
            ExpiryState::Remaining { expiry_s } => Some(expiry_s),
            ExpiryState::Expired => Some(0),
        };
        let mapped = if delivery.is_mapped() { map_outbound(&self.topic_maps, &delivery) } else { delivery };
        let packet = mapped.message().retransmission_packet(self.version, mapped.qos(), mapped.retain());
        if !packet.is_some_and(|packet| self.write(now, &packet, Some(packet_id), expiry_s, &mapped))
            && !self.write_without_publisher(now, Some(packet_id), true, expiry_s, &mapped)
        {
            self.counters.dropped_too_large += 1;
            let awaited = self.window.awaited(packet_id).expect("a retransmitted packet is in flight");
            self.end_exchange(packet_id, awaited);
        }
    }

    /// Retries a message that is too large for the client, so that recording its publisher never causes its loss.
    #[cold]
    fn write_without_publisher(
        &mut self,
        now: MonotonicMillis,
        packet_id: Option<PacketId>,
        is_duplicate: bool,
        expiry_s: Option<u32>,
        delivery: &Delivery,
    ) -> bool {
        let Some(message) = delivery.message().without_publisher() else { return false };
        let qos = delivery.qos();
        let retain = delivery.retain();
        let packet = match is_duplicate {
            true => message.retransmission_packet(self.version, qos, retain).map(Cow::Owned),
            false => message.packet(self.version, qos, retain),
        };
        packet.is_some_and(|packet| self.write(now, &packet, packet_id, expiry_s, delivery))
    }

    /// Returns false if the packet is too large for the client. The buffer is then unchanged.
    fn write(
        &mut self,
        now: MonotonicMillis,
        encoded: &EncodedPublish,
        packet_id: Option<PacketId>,
        expiry_s: Option<u32>,
        delivery: &Delivery,
    ) -> bool {
        let topic = delivery.message().topic();
        let (topic_alias, alias_known) = self.current.aliases.find(topic);
        let subscription_ids = delivery.subscription_ids();
        let start = self.current.buffer.len();
        if !self.append(
            encoded,
            packet_id,
            &Recipient { expiry_s, topic_alias, alias_known, subscription_ids },
        ) {
            self.current.buffer.truncate(start);
            return false;
        }
        if topic_alias.is_some() && !alias_known {
            self.current.aliases.record(topic);
        }
        let size = self.current.buffer.len() - start;
        self.count_packet(start);
        if packet_id.is_some() {
            self.current.pacer.count_sent(now, size);
        }
        true
    }

    /// Returns false if the packet is too large for the client. The rejected packet may then still be in the
    /// buffer.
    #[inline]
    fn append(
        &mut self,
        encoded: &EncodedPublish,
        packet_id: Option<PacketId>,
        recipient: &Recipient<'_>,
    ) -> bool {
        if !self.version.is_v5() || *recipient == Recipient::default() {
            if exceeds(encoded.size(), self.packet_size_max) {
                return false;
            }
            encoded.write(packet_id, &mut self.current.buffer);
            return true;
        }
        let start = self.current.buffer.len();
        encoded.write_for(packet_id, recipient, &mut self.current.buffer).is_ok()
            && !exceeds(self.current.buffer.len() - start, self.packet_size_max)
    }
}

#[inline]
fn exceeds(size: usize, maximum: u32) -> bool {
    u32::try_from(size).map_or(true, |size| size > maximum)
}
