//! The driver's interface for messages that are stored in a log.

use revoq_mqtt::{Ack, Packet, PacketId, ReasonCode};

use super::connected::ConnectedState;
use super::{ConnectionState, Session, SessionCore};
use crate::{Delivery, DeliveryProgress, MonotonicMillis, SessionOutput};

impl Session {
    /// Reports that the log has recorded a packet identifier from [`SessionOutput::Sending`]. The PUBLISH is
    /// then sent in queue order.
    pub fn handle_sending(&mut self, now: MonotonicMillis, packet_id: PacketId) {
        self.connected(now, |_, core| {
            core.outbound.confirm_reservation(packet_id);
            Ok(())
        });
    }

    /// Reports that the log has recorded a PUBREC from [`SessionOutput::Received`], and sends PUBREL.
    pub fn handle_received(&mut self, now: MonotonicMillis, packet_id: PacketId) {
        let stream = self.core.outbound.stream_of(packet_id);
        self.with_stream(stream, now, |_, core| core.outbound.release(packet_id));
    }

    /// Reports that the log has recorded a PUBREL from [`SessionOutput::Released`], and sends PUBCOMP.
    pub fn handle_released(&mut self, now: MonotonicMillis, packet_id: PacketId) {
        let complete = Packet::PubComp(Ack::new(packet_id, ReasonCode::Success));
        self.connected(now, |_, core| core.outbound.write_response(&complete));
    }

    /// Returns the progress on stored messages since the last call, to be reported to the log. May also be
    /// called after the session has ended. Messages that are still queued or in flight at that point are
    /// never included.
    ///
    /// The driver may call this as rarely as it likes. The result must reach the log before any later
    /// [`SessionOutput::Sending`], which may reuse an identifier.
    pub fn take_progress(&mut self) -> DeliveryProgress {
        self.core.outbound.take_progress()
    }

    /// Returns the in-flight messages that would be resent on the next connection, in the order sent.
    #[must_use]
    pub fn unacknowledged(&self) -> Vec<(PacketId, &Delivery)> {
        self.core.outbound.unacknowledged()
    }

    /// Whether the log must record the [unacknowledged](Session::unacknowledged) QoS 1 messages before it
    /// records a [`SessionOutput::Sending`]. After a crash, a QoS 2 message would otherwise be resent ahead of
    /// an earlier one that was sent before the client raised the QoS of their topic.
    #[must_use]
    pub fn must_record_unacknowledged(&self) -> bool {
        let ConnectionState::Connected(connected) = &self.state else { return false };
        self.core.outbound.must_record_unacknowledged(connected.data_streams())
    }

    /// Whether [`handle_delivery`](Session::handle_delivery) has room for this QoS 1 or 2 message now.
    /// Delivering a message without room ends the connection. The driver passes a page of stored messages one
    /// at a time while this returns true, and passes the rest after the client has read or acknowledged
    /// something.
    pub fn has_room_for(&mut self, delivery: &Delivery) -> bool {
        self.select_stream(delivery.stream());
        let is_connected = matches!(self.state, ConnectionState::Connected(_));
        let has_room = is_connected && self.core.outbound.has_room_for(delivery, &self.core.config);
        self.select_control_stream();
        has_room
    }

    /// Returns the next update that the log must record before more packets can be sent.
    pub(super) fn poll_log(&mut self) -> Option<SessionOutput> {
        let ConnectionState::Connected(connected) = &mut self.state else { return None };
        let sending = connected.reserve_ids(&mut self.core);
        if !sending.is_empty() {
            return Some(SessionOutput::Sending(sending));
        }
        let received = self.core.outbound.take_received();
        if !received.is_empty() {
            return Some(SessionOutput::Received(received));
        }
        let released = self.core.outbound.take_released();
        (!released.is_empty()).then_some(SessionOutput::Released(released))
    }
}

impl ConnectedState {
    fn reserve_ids(&mut self, core: &mut SessionCore) -> Vec<(PacketId, u64)> {
        let mut reserved = core.outbound.reserve_ids();
        self.each_stream(core, |core| reserved.extend(core.outbound.reserve_ids()));
        reserved
    }
}
