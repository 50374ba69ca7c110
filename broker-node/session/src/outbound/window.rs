//! The send window: the packet identifiers of messages in flight to the client.

use std::collections::VecDeque;

use revoq_message::{InFlightExchange, InFlightStage};
use revoq_mqtt::{PacketId, QoS};

use crate::backlog::HeldMemory;
use crate::{Delivery, StreamId};

/// The maximum number of packets in flight per stream once a connection has several streams, so that 33
/// streams fit in 65,535 identifiers.
const SHARED_SIZE_MAX: u16 = 1_985; // limit: outbound

/// The number of identifiers that must be free before any identifier is reused.
const FREE_BEFORE_REUSE: usize = 8;

/// The maximum number of identifiers reserved at a time. This allows 9,000 messages per second at a log
/// latency of 7 ms.
const RESERVED_MAX: u16 = 64;

/// The event that a packet identifier is waiting for.
///
/// A stored QoS 2 message passes through `IdLogged`, `QueueTurn`, `PubRec`, `PubRecLogged` and
/// `ReportedPubComp`. Any other QoS 2 message passes through `PubRec` and `PubComp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketIdWaitState {
    /// A QoS 1 PUBLISH was sent.
    PubAck,
    /// A QoS 2 PUBLISH was sent.
    PubRec,
    /// PUBREL was sent.
    PubComp,
    /// PUBREL was sent, and PUBCOMP must be reported to the log if the session has a log.
    ReportedPubComp,
    /// PUBREC has arrived. PUBREL is sent once the log has recorded it.
    PubRecLogged,
    /// The identifier is reserved. PUBLISH cannot be sent until the log has recorded it.
    IdLogged,
    /// The log has recorded the identifier. PUBLISH is sent in queue order.
    QueueTurn,
    /// The message was withdrawn before the log responded. The identifier stays reserved until the response
    /// arrives. Otherwise, the response could be attributed to another message.
    CancelledIdLogged,
}

impl PacketIdWaitState {
    /// Whether the client knows the identifier.
    #[inline]
    fn is_sent(self) -> bool {
        !matches!(
            self,
            PacketIdWaitState::IdLogged | PacketIdWaitState::QueueTurn | PacketIdWaitState::CancelledIdLogged
        )
    }

    /// Returns the acknowledgement that a PUBLISH at this QoS requires.
    #[inline]
    pub(super) fn after(qos: QoS) -> Option<PacketIdWaitState> {
        match qos {
            QoS::AtMostOnce => None,
            QoS::AtLeastOnce => Some(PacketIdWaitState::PubAck),
            QoS::ExactlyOnce => Some(PacketIdWaitState::PubRec),
        }
    }
}

/// The send quota of MQTT 5.0 section 4.9, and the allocator of packet identifiers.
///
/// Identifier n uses slot n - 1. Freed identifiers are reused oldest first, and only once several are free,
/// so that a late or duplicate acknowledgement rarely matches a new packet. Sending and acknowledging take
/// constant time in any order. In a persistent session, the window keeps in-flight messages for the next
/// connection.
///
/// Streams share the identifiers, so that one stream can take over the in-flight messages of another. Each
/// stream has its own quota, and a packet can be acknowledged only on the stream that sent it. All methods
/// operate on the current stream, which [`SendWindow::swap`] selects.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    slots: Vec<Option<PacketIdWaitState>>,
    free: VecDeque<PacketId>,
    size_max: u16,
    /// Indexed like `slots`. Empty if nothing is kept.
    retransmit: Vec<Option<RetransmitEntry>>,
    /// Packets from an earlier connection that have not been retransmitted yet, in order.
    unsent: VecDeque<PacketId>,
    next: u64,
    /// The stream on which each packet was sent, indexed like `slots`. Empty while there is only one stream.
    streams: Vec<StreamId>,
    in_flight: InFlightCount,
    /// The memory of the messages in `retransmit`.
    pub(super) memory: HeldMemory,
}

/// The number of packets in flight on one stream.
#[derive(Debug, Default)]
pub(crate) struct InFlightCount {
    stream: StreamId,
    packets: usize,
}

impl InFlightCount {
    pub(crate) fn for_stream(stream: StreamId) -> InFlightCount {
        InFlightCount { stream, packets: 0 }
    }
}

/// A packet to retransmit on the next connection.
#[derive(Debug)]
struct RetransmitEntry {
    /// The order of PUBLISH and PUBREL packets ([MQTT-4.6.0-1], [MQTT-4.6.0-4]).
    sequence: u64,
    /// `None` once the client has received the message.
    delivery: Option<Delivery>,
    /// Whether the packet is in `unsent`.
    is_unsent: bool,
}

impl SendWindow {
    /// Creates the window for a new connection. The packets in `in_flight` are retransmitted in order
    /// ([MQTT-4.4.0-1]).
    pub(crate) fn new(size_max: u16, in_flight: Vec<InFlightExchange>, memory: HeldMemory) -> SendWindow {
        let mut window = SendWindow::default();
        window.size_max = size_max;
        window.memory = memory;
        let used = in_flight.iter().map(|exchange| slot(exchange.packet_id) + 1).max().unwrap_or(0);
        window.slots.resize(used, None);
        for InFlightExchange { packet_id, stage } in in_flight {
            let (awaited, delivery) = match stage {
                InFlightStage::Published(delivery) => {
                    (PacketIdWaitState::after(delivery.qos()), Some(delivery))
                }
                // The stage does not say whether a log tracks this exchange. Without a log, PUBCOMP is not
                // reported.
                InFlightStage::Released => (Some(PacketIdWaitState::ReportedPubComp), None),
            };
            // Ignore duplicate identifiers, and QoS 0 messages, which have no exchange.
            if awaited.is_some() && window.slots[slot(packet_id)].is_none() {
                window.slots[slot(packet_id)] = awaited;
                window.keep(packet_id, delivery);
                window.schedule_retransmission(packet_id);
            }
        }
        let is_free = |at: &usize| window.slots[*at].is_none();
        window.free = (0..used).filter(is_free).filter_map(identifier).collect();
        window
    }

    /// Returns all kept packets in order, for the next connection to retransmit.
    pub(crate) fn into_in_flight(mut self) -> Vec<InFlightExchange> {
        let retransmit =
            (0..self.retransmit.len()).filter_map(|at| Some((identifier(at)?, self.forget(at)?)));
        let mut retransmit: Vec<(PacketId, RetransmitEntry)> = retransmit.collect();
        retransmit.sort_unstable_by_key(|(_, retransmit)| retransmit.sequence);
        let stage =
            |delivery: Option<Delivery>| delivery.map_or(InFlightStage::Released, InFlightStage::Published);
        retransmit
            .into_iter()
            .map(|(packet_id, retransmit)| InFlightExchange { packet_id, stage: stage(retransmit.delivery) })
            .collect()
    }

    /// Returns the kept messages that the client has not acknowledged, in the order sent.
    pub(crate) fn unacknowledged(&self) -> Vec<(PacketId, &Delivery)> {
        let kept = self.retransmit.iter().enumerate().filter_map(|(at, retransmit)| {
            let RetransmitEntry { sequence, delivery, .. } = retransmit.as_ref()?;
            Some((*sequence, identifier(at)?, delivery.as_ref()?))
        });
        let mut kept: Vec<_> = kept.collect();
        kept.sort_unstable_by_key(|(sequence, ..)| *sequence);
        kept.into_iter().map(|(_, packet_id, delivery)| (packet_id, delivery)).collect()
    }

    /// Returns the kept messages in no particular order.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &Delivery> {
        self.retransmit.iter().flatten().filter_map(|entry| entry.delivery.as_ref())
    }

    /// Limits the window size so that several streams can share the identifiers.
    pub(crate) fn share(&mut self) {
        self.size_max = self.size_max.min(SHARED_SIZE_MAX);
    }

    /// Swaps the current stream with `in_flight`.
    pub(crate) fn swap(&mut self, in_flight: &mut InFlightCount) {
        std::mem::swap(&mut self.in_flight, in_flight);
    }

    /// Schedules the kept packets of a closed stream for retransmission on the control stream, in order.
    pub(crate) fn hand_over(&mut self, closed: StreamId) {
        let mut unsent: Vec<(u64, PacketId)> = Vec::new();
        for (at, stream) in self.streams.iter_mut().enumerate().filter(|(_, stream)| **stream == closed) {
            *stream = StreamId::CONTROL;
            if self.slots[at] == Some(PacketIdWaitState::PubRecLogged) {
                // The next packet is PUBREL, which is sent on the control stream.
                self.in_flight.packets += 1;
            } else if let Some(Some(retransmit)) = self.retransmit.get(at) {
                unsent.push((retransmit.sequence, identifier(at).expect("every slot has an identifier")));
            }
        }
        unsent.sort_unstable_by_key(|(sequence, _)| *sequence);
        for (_, packet_id) in unsent {
            self.schedule_retransmission(packet_id);
        }
    }

    /// Whether all packets from an earlier connection or stream have been retransmitted. Until then, the
    /// control stream sends no new messages.
    pub(crate) fn is_resent(&self) -> bool {
        self.unsent.is_empty() || self.in_flight.stream != StreamId::CONTROL
    }

    /// The number of unacknowledged packets sent on this connection and stream.
    #[cfg(test)]
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.packets
    }

    /// Whether a new message may be sent.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.is_resent() && self.has_quota() && self.has_identifier()
    }

    #[inline]
    pub(crate) fn has_identifier(&self) -> bool {
        !self.free.is_empty() || self.slots.len() < usize::from(u16::MAX)
    }

    /// The number of messages for which identifiers are reserved at a time. Each reservation adds to the
    /// session's state in the log.
    pub(crate) fn reserved_max(&self) -> usize {
        usize::from(self.size_max.min(RESERVED_MAX))
    }

    fn has_quota(&self) -> bool {
        self.in_flight.packets < usize::from(self.size_max)
    }

    #[inline]
    fn is_on_current_stream(&self, slot: usize) -> bool {
        self.streams.get(slot).copied().unwrap_or_default() == self.in_flight.stream
    }

    /// Allocates an identifier for a packet that will wait for `awaited`. Returns `None` while the window is
    /// closed.
    #[inline]
    pub(crate) fn send(&mut self, awaited: PacketIdWaitState) -> Option<PacketId> {
        if !self.is_open() {
            return None;
        }
        let packet_id = self.take(awaited)?;
        self.mark_sent(packet_id);
        Some(packet_id)
    }

    /// Reserves an identifier for a message that is sent later, and uses no quota until then. Returns `None`
    /// if all identifiers are in use.
    pub(crate) fn reserve(&mut self) -> Option<PacketId> {
        self.take(PacketIdWaitState::IdLogged)
    }

    #[inline]
    fn take(&mut self, awaited: PacketIdWaitState) -> Option<PacketId> {
        if let Some(fresh) = identifier(self.slots.len()).filter(|_| self.free.len() < FREE_BEFORE_REUSE) {
            self.slots.push(Some(awaited));
            return Some(fresh);
        }
        let freed = self.free.pop_front()?;
        debug_assert!(self.slots[slot(freed)].is_none(), "a free identifier has no exchange");
        self.slots[slot(freed)] = Some(awaited);
        Some(freed)
    }

    /// Notes that the log has recorded a reserved identifier. Returns true if it was no longer needed and has
    /// been freed.
    pub(crate) fn confirm_reservation(&mut self, packet_id: PacketId) -> bool {
        match self.slots.get_mut(slot(packet_id)) {
            Some(awaited @ Some(PacketIdWaitState::IdLogged)) => {
                *awaited = Some(PacketIdWaitState::QueueTurn);
            }
            Some(Some(PacketIdWaitState::CancelledIdLogged)) => {
                self.free(packet_id);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Whether the log has recorded a reserved identifier.
    pub(crate) fn is_confirmed(&self, packet_id: PacketId) -> bool {
        self.slots[slot(packet_id)] == Some(PacketIdWaitState::QueueTurn)
    }

    /// Cancels the reservation of an identifier. Returns true if it was freed immediately.
    pub(crate) fn cancel(&mut self, packet_id: PacketId) -> bool {
        debug_assert!(
            self.slots[slot(packet_id)].is_some_and(|state| !state.is_sent()),
            "only an unsent reservation can be cancelled"
        );
        let is_confirmed = self.is_confirmed(packet_id);
        if is_confirmed {
            self.free(packet_id);
        } else {
            self.slots[slot(packet_id)] = Some(PacketIdWaitState::CancelledIdLogged);
        }
        is_confirmed
    }

    /// Marks a QoS 2 PUBLISH as sent with its reserved identifier.
    pub(crate) fn send_reserved(&mut self, packet_id: PacketId) {
        debug_assert!(self.is_confirmed(packet_id), "the log records an identifier before it is sent");
        self.slots[slot(packet_id)] = Some(PacketIdWaitState::PubRec);
        self.mark_sent(packet_id);
    }

    fn free(&mut self, packet_id: PacketId) {
        debug_assert!(self.slots[slot(packet_id)].is_some(), "an identifier is freed once");
        self.slots[slot(packet_id)] = None;
        self.free.push_back(packet_id);
    }

    #[inline]
    fn mark_sent(&mut self, packet_id: PacketId) {
        debug_assert!(self.has_quota(), "a new message stays within the client's Receive Maximum");
        if self.in_flight.stream != StreamId::CONTROL || !self.streams.is_empty() {
            self.streams.resize(self.slots.len(), StreamId::CONTROL);
            self.streams[slot(packet_id)] = self.in_flight.stream;
        }
        self.in_flight.packets += 1;
    }

    /// Keeps a sent packet for the next connection: a PUBLISH, or a PUBREL if `delivery` is `None`.
    pub(crate) fn keep(&mut self, packet_id: PacketId, delivery: Option<Delivery>) {
        if self.retransmit.len() < self.slots.len() {
            self.retransmit.resize_with(self.slots.len(), || None);
        }
        if let Some(delivery) = &delivery {
            self.memory.charge(delivery.message());
        }
        debug_assert!(self.retransmit[slot(packet_id)].is_none(), "a kept packet is never overwritten");
        self.retransmit[slot(packet_id)] =
            Some(RetransmitEntry { sequence: self.next, delivery, is_unsent: false });
        self.next += 1;
    }

    /// Undoes [`SendWindow::keep`].
    #[inline]
    fn forget(&mut self, slot: usize) -> Option<RetransmitEntry> {
        let entry = self.retransmit.get_mut(slot)?.take()?;
        if let Some(delivery) = &entry.delivery {
            self.memory.release(delivery.message());
        }
        Some(entry)
    }

    /// Returns the next packet to retransmit, if the quota allows. With a delivery, the packet is a PUBLISH.
    /// Without a delivery, it is a PUBREL, which needs no quota.
    pub(crate) fn resend(&mut self) -> Option<(PacketId, Option<Delivery>)> {
        if self.is_resent() {
            return None;
        }
        let packet_id = *self.unsent.front()?;
        let delivery =
            self.retransmit[slot(packet_id)].as_ref().and_then(|retransmit| retransmit.delivery.clone());
        if delivery.is_some() && !self.has_quota() {
            return None;
        }
        self.cancel_retransmission(packet_id);
        self.in_flight.packets += 1;
        Some((packet_id, delivery))
    }

    /// Returns the event that a packet sent on the current stream is waiting for.
    #[inline]
    pub(crate) fn awaited(&self, packet_id: PacketId) -> Option<PacketIdWaitState> {
        let slot = slot(packet_id);
        let awaited = self.slots.get(slot).copied().flatten();
        awaited.filter(|awaited| awaited.is_sent() && self.is_on_current_stream(slot))
    }

    /// Returns the log position of the message sent with `packet_id`, if it is stored.
    #[inline]
    pub(crate) fn position(&self, packet_id: PacketId) -> Option<u64> {
        self.retransmit.get(slot(packet_id))?.as_ref()?.delivery.as_ref()?.position()
    }

    /// Returns the stream on which a packet was sent.
    pub(crate) fn stream(&self, packet_id: PacketId) -> StreamId {
        self.streams.get(slot(packet_id)).copied().unwrap_or_default()
    }

    /// Records PUBREC for a stored message.
    pub(crate) fn await_pubrec_logged(&mut self, packet_id: PacketId) {
        debug_assert!(self.position(packet_id).is_some(), "only a stored message waits for the log");
        self.slots[slot(packet_id)] = Some(PacketIdWaitState::PubRecLogged);
        self.in_flight.packets += usize::from(self.cancel_retransmission(packet_id));
    }

    /// Records that the client has a QoS 2 message, and starts waiting for PUBCOMP ([MQTT-4.3.3-4]). Returns
    /// false if the identifier was not waiting for PUBREC or for the log.
    pub(crate) fn received(&mut self, packet_id: PacketId) -> bool {
        let slot_of = slot(packet_id);
        let next = match self.awaited(packet_id) {
            Some(PacketIdWaitState::PubRec) => PacketIdWaitState::PubComp,
            Some(PacketIdWaitState::PubRecLogged) => PacketIdWaitState::ReportedPubComp,
            _ => return false,
        };
        self.slots[slot_of] = Some(next);
        self.in_flight.packets += usize::from(self.cancel_retransmission(packet_id));
        if self.forget(slot_of).is_some() {
            self.keep(packet_id, None);
        }
        true
    }

    /// Ends the exchange for `packet_id`. Returns false if it is not waiting for `awaited`.
    #[inline]
    pub(crate) fn acknowledge(&mut self, packet_id: PacketId, awaited: PacketIdWaitState) -> bool {
        let slot_of = slot(packet_id);
        if self.awaited(packet_id) != Some(awaited) {
            return false;
        }
        self.in_flight.packets -= usize::from(!self.cancel_retransmission(packet_id));
        self.forget(slot_of);
        self.free(packet_id);
        true
    }

    /// Cancels the pending retransmission of a packet from an earlier connection or stream. Returns false if it has
    /// already been sent.
    fn cancel_retransmission(&mut self, packet_id: PacketId) -> bool {
        let entry = self.retransmit.get_mut(slot(packet_id)).and_then(Option::as_mut);
        if !entry.is_some_and(|entry| std::mem::take(&mut entry.is_unsent)) {
            return false;
        }
        // Clients acknowledge in order, so the search usually ends at once.
        let place = self.unsent.iter().position(|unsent| *unsent == packet_id);
        place.and_then(|place| self.unsent.remove(place)).is_some()
    }

    fn schedule_retransmission(&mut self, packet_id: PacketId) {
        self.retransmit[slot(packet_id)].iter_mut().for_each(|entry| entry.is_unsent = true);
        self.unsent.push_back(packet_id);
    }
}

impl Drop for SendWindow {
    fn drop(&mut self) {
        for slot in 0..self.retransmit.len() {
            self.forget(slot);
        }
    }
}

fn slot(packet_id: PacketId) -> usize {
    usize::from(packet_id.get()) - 1
}

fn identifier(slot: usize) -> Option<PacketId> {
    u16::try_from(slot + 1).ok().and_then(PacketId::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(size_max: u16) -> SendWindow {
        SendWindow::new(size_max, Vec::new(), HeldMemory::default())
    }

    #[test]
    fn identifiers_are_allocated_up_to_the_window_size() {
        let mut window = window(2);
        let one = window.send(PacketIdWaitState::PubAck).expect("open");
        let two = window.send(PacketIdWaitState::PubAck).expect("open");
        assert_eq!((one.get(), two.get(), window.in_flight()), (1, 2, 2));
        assert_eq!(window.send(PacketIdWaitState::PubAck), None);
        assert!(window.acknowledge(two, PacketIdWaitState::PubAck));
        assert!(!window.acknowledge(two, PacketIdWaitState::PubAck), "only once");
        assert!(window.acknowledge(one, PacketIdWaitState::PubAck));
        for _ in 2..FREE_BEFORE_REUSE {
            let fresh = window.send(PacketIdWaitState::PubAck).expect("open");
            assert!(fresh.get() > 2 && window.acknowledge(fresh, PacketIdWaitState::PubAck));
        }
        assert_eq!(window.send(PacketIdWaitState::PubAck), Some(two), "the oldest free identifier is reused");
    }

    #[test]
    fn an_identifier_is_not_reused_immediately() {
        let mut window = window(1);
        let mut used = Vec::new();
        for _ in 0..20 {
            let packet_id = window.send(PacketIdWaitState::PubAck).expect("open");
            assert!(window.acknowledge(packet_id, PacketIdWaitState::PubAck));
            used.push(packet_id.get());
        }
        assert_eq!(used, [1, 2, 3, 4, 5, 6, 7, 8, 1, 2, 3, 4, 5, 6, 7, 8, 1, 2, 3, 4]);
    }

    #[test]
    fn uses_every_identifier_and_never_zero() {
        let mut window = window(u16::MAX);
        for expected in 1..=u16::MAX {
            assert_eq!(window.send(PacketIdWaitState::PubAck).map(PacketId::get), Some(expected));
        }
        assert!(!window.is_open());
        assert_eq!(window.send(PacketIdWaitState::PubAck), None);
        let last = PacketId::new(u16::MAX).expect("not zero");
        assert!(window.acknowledge(last, PacketIdWaitState::PubAck));
        assert_eq!(window.send(PacketIdWaitState::PubAck), Some(last), "no other identifier is free");
    }

    #[test]
    fn a_qos_2_identifier_is_freed_by_pubcomp() {
        let mut window = window(1);
        let one = window.send(PacketIdWaitState::PubRec).expect("open");
        assert!(!window.acknowledge(one, PacketIdWaitState::PubComp), "PUBREC must come first");
        assert!(window.received(one));
        assert!(!window.received(one), "only once");
        assert_eq!((window.awaited(one), window.is_open()), (Some(PacketIdWaitState::PubComp), false));
        assert!(window.acknowledge(one, PacketIdWaitState::PubComp));
        assert_eq!((window.awaited(one), window.is_open()), (None, true));
    }

    #[test]
    fn ignores_identifiers_that_were_never_sent() {
        let mut window = window(4);
        assert!(!window.acknowledge(PacketId::new(9).expect("not zero"), PacketIdWaitState::PubAck));
        assert_eq!(window.in_flight(), 0);
    }

    #[test]
    fn quotas_and_acknowledgements_are_per_stream() {
        let mut window = window(2);
        let mut other = InFlightCount::for_stream(StreamId(1));
        window.share();
        let one = window.send(PacketIdWaitState::PubAck).expect("open");
        window.swap(&mut other);
        let two = window.send(PacketIdWaitState::PubAck).expect("open");
        let three = window.send(PacketIdWaitState::PubRec).expect("open");
        assert_eq!((one.get(), two.get(), three.get()), (1, 2, 3), "identifiers are unique across streams");
        assert!(!window.is_open(), "two packets are in flight on this stream");
        assert!(!window.acknowledge(one, PacketIdWaitState::PubAck), "the packet was sent on another stream");
        window.swap(&mut other);
        assert!(window.is_open() && !window.received(three));
        assert!(window.acknowledge(one, PacketIdWaitState::PubAck));
        assert_eq!(window.in_flight(), 0);
        window.swap(&mut other);
        assert!(window.acknowledge(two, PacketIdWaitState::PubAck) && window.received(three));
        assert_eq!((window.in_flight(), window.awaited(three)), (1, Some(PacketIdWaitState::PubComp)));
    }
}
