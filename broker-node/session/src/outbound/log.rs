//! Outbound messages that are stored in a log, and the updates that the log must record.

use std::collections::BTreeSet;

use revoq_mqtt::{Ack, Packet, PacketId, ReasonCode};

use super::queue::is_downgraded;
use super::window::PacketIdWaitState;
use super::{OutboundState, OutboundStream};
use crate::{Config, Delivery, Error, StreamId};

/// The progress since the last call to [`Session::take_progress`](crate::Session::take_progress), for the log
/// that stores the client's messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryProgress {
    /// The [positions](Delivery::position) of messages that will never be sent again, each reported once.
    /// They were acknowledged, rejected by the client, expired, withdrawn, or too large for this client. An
    /// acknowledged QoS 2 message is included once
    /// [`Session::handle_received`](crate::Session::handle_received) has been called.
    pub finished: Vec<u64>,
    /// QoS 2 packet identifiers that may be reused, because PUBCOMP arrived or the message was abandoned.
    /// Includes those inherited from an earlier connection.
    pub completed: Vec<PacketId>,
}

/// Updates that have not been passed to the log yet.
#[derive(Debug, Default)]
pub(super) struct PendingLogUpdates {
    progress: DeliveryProgress,
    /// Identifiers for which PUBREC has arrived.
    received: Vec<PacketId>,
    /// Identifiers for which the client's PUBREL has arrived.
    released: Vec<PacketId>,
    /// Whether the queue advanced while the write buffer was filled, so that more messages need an
    /// identifier.
    is_due: bool,
}

impl OutboundState {
    pub(super) fn log(&mut self) -> &mut PendingLogUpdates {
        self.log.get_or_insert_default()
    }

    /// Marks the session as stored in a log.
    pub(crate) fn begin_log(&mut self) {
        self.log();
    }

    /// Handles a PUBREL from the client. Returns whether the log must record it before PUBCOMP is sent. The
    /// log does not track identifiers on data streams.
    pub(crate) fn await_release(&mut self, packet_id: PacketId) -> bool {
        let log = self.log.as_mut().filter(|_| self.current.stream == StreamId::CONTROL);
        log.map(|log| log.released.push(packet_id)).is_some()
    }

    /// Takes the identifiers whose PUBREL has not been reported to the log yet.
    pub(crate) fn take_released(&mut self) -> Vec<PacketId> {
        self.log.as_mut().map_or_default(|log| std::mem::take(&mut log.released))
    }

    /// Whether a log stores messages for this client.
    #[inline]
    pub(crate) fn has_log(&self) -> bool {
        self.log.is_some()
    }

    pub(crate) fn take_progress(&mut self) -> DeliveryProgress {
        self.log.as_mut().map_or_default(|log| std::mem::take(&mut log.progress))
    }

    pub(crate) fn unacknowledged(&self) -> Vec<(PacketId, &Delivery)> {
        self.window.unacknowledged()
    }

    pub(crate) fn must_record_unacknowledged<'a>(
        &'a self,
        data_streams: impl Iterator<Item = &'a OutboundStream>,
    ) -> bool {
        let downgraded = self.window.kept().filter(|sent| is_downgraded(sent));
        let topics: BTreeSet<&str> = downgraded.map(|sent| sent.message().topic().as_str()).collect();
        let mut reserved = data_streams.chain([&self.current]).flat_map(|stream| stream.queue.reserved());
        !topics.is_empty() && reserved.any(|later| topics.contains(later.message().topic().as_str()))
    }

    /// Whether the queue has room for a message that cannot be sent immediately.
    pub(crate) fn has_room_for(&self, delivery: &Delivery, config: &Config) -> bool {
        self.current.queue.would_accept(delivery, config)
    }

    /// Whether [`OutboundState::reserve_ids`] must be called, although the driver has reported no new event.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_due)
    }

    /// Checks whether more messages need an identifier after the queue has advanced.
    #[inline]
    pub(super) fn check_reservations(&mut self) {
        if self.has_log()
            && self.current.queue.next_unreserved(self.window.reserved_max()).is_some()
            && self.window.has_identifier()
        {
            self.log().is_due = true;
        }
    }

    /// Reserves packet identifiers for the next stored QoS 2 messages. The log must record them before they
    /// are used.
    pub(crate) fn reserve_ids(&mut self) -> Vec<(PacketId, u64)> {
        let mut reserved = Vec::new();
        while let Some((position, slot)) = self.current.queue.next_unreserved(self.window.reserved_max())
            && let Some(packet_id) = self.window.reserve()
        {
            *slot = Some(packet_id);
            reserved.push((packet_id, position));
        }
        if let Some(log) = &mut self.log {
            log.is_due = false;
            // The log overwrites its entry for a reused identifier. Reporting the old exchange as completed
            // afterwards would end the new exchange.
            log.progress
                .completed
                .retain(|completed| reserved.iter().all(|(packet_id, _)| packet_id != completed));
        }
        reserved
    }

    /// Notes that the log has recorded a reserved identifier.
    pub(crate) fn confirm_reservation(&mut self, packet_id: PacketId) {
        if self.window.confirm_reservation(packet_id) {
            self.log().progress.completed.push(packet_id);
        }
    }

    /// Handles PUBREC for a stored message.
    pub(super) fn await_pubrec_logged(&mut self, packet_id: PacketId) {
        self.window.await_pubrec_logged(packet_id);
        self.log().received.push(packet_id);
    }

    /// Takes the identifiers whose PUBREC has not been reported to the log yet.
    pub(crate) fn take_received(&mut self) -> Vec<PacketId> {
        self.log.as_mut().map_or_default(|log| std::mem::take(&mut log.received))
    }

    /// Returns the stream on which a packet was sent.
    pub(crate) fn stream_of(&self, packet_id: PacketId) -> StreamId {
        self.window.stream(packet_id)
    }

    /// Sends PUBREL after the log has recorded the PUBREC.
    pub(crate) fn release(&mut self, packet_id: PacketId) -> Result<(), Error> {
        if self.window.awaited(packet_id) != Some(PacketIdWaitState::PubRecLogged) {
            return Ok(());
        }
        let position = self.window.position(packet_id);
        self.window.received(packet_id);
        self.log().progress.finished.extend(position);
        self.write_response(&Packet::PubRel(Ack::new(packet_id, ReasonCode::Success)))
    }

    /// Ends an in-flight exchange. Returns false if no packet with this identifier is waiting for `awaited`.
    pub(super) fn end_exchange(&mut self, packet_id: PacketId, awaited: PacketIdWaitState) -> bool {
        let position = self.window.position(packet_id);
        let is_over = self.window.acknowledge(packet_id, awaited);
        let is_reported =
            position.is_some() || (awaited == PacketIdWaitState::ReportedPubComp && self.has_log());
        if is_over && is_reported {
            let progress = &mut self.log().progress;
            progress.finished.extend(position);
            progress.completed.extend((awaited != PacketIdWaitState::PubAck).then_some(packet_id));
        }
        is_over
    }

    /// Marks a stored message as finished, whether or not it was sent.
    #[inline]
    pub(super) fn finish(&mut self, delivery: &Delivery) {
        if let Some(position) = delivery.position() {
            self.log().progress.finished.push(position);
        }
    }

    /// Releases a reserved identifier that will not be used.
    pub(super) fn cancel_reservation(&mut self, packet_id: PacketId) {
        if self.window.cancel(packet_id) {
            self.log().progress.completed.push(packet_id);
        }
    }

    /// Releases all reserved identifiers when the connection ends. Unsent messages get new identifiers on the
    /// next connection.
    pub(super) fn cancel_reservations(&mut self) {
        let packet_ids = self.current.queue.take_reserved_ids();
        if !packet_ids.is_empty() {
            self.log().progress.completed.extend(packet_ids);
        }
    }
}
