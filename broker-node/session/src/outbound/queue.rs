//! The queue of outgoing messages.

use std::collections::VecDeque;

use revoq_mqtt::{PacketId, QoS};

use crate::{Config, Delivery, MonotonicMillis, QueuedMemoryTracker};

/// The capacity to which a queue shrinks when it is empty.
const IDLE_CAPACITY: usize = 32;
/// The number of messages per millisecond that are checked for expiry, on average, while a queue stays full.
const EXPIRY_CHECKS_PER_MS: usize = 100;

/// Messages that are waiting for the send window or for room in the write buffer.
///
/// QoS 0 is queued separately from QoS 1, because a full window must not block QoS 0 messages, and because
/// they are dropped first. Sequence numbers restore the order between the two queues when only the write
/// buffer was full.
#[derive(Debug, Default)]
pub(crate) struct OutboundQueue {
    at_most_once: VecDeque<QueuedDelivery>,
    at_least_once: VecDeque<QueuedDelivery>,
    /// A separate QoS 2 queue, created for the first stored QoS 2 message. Such a message waits for a
    /// response from the log, and must not block messages that were published at QoS 1.
    exactly_once: Option<Box<Qos2Queue>>,
    usage: QueueUsage,
    next: u64,
    /// Whether a QoS 1 or 2 message may have an expiry interval. If not, a full queue skips the expiry scan.
    may_expire: bool,
    /// The earliest time of the next expiry scan.
    scan_at: MonotonicMillis,
    /// Whether `at_least_once` may hold a downgraded message. If not, a reservation skips the scan for one.
    may_be_downgraded: bool,
}

/// The size of the queued messages.
#[derive(Debug, Default)]
struct QueueUsage {
    bytes: usize,
    /// The part of `bytes` that is queued at QoS 1 or 2.
    guaranteed_bytes: usize,
    /// The backlog to which the messages are charged. `None` while the client is offline.
    backlog: Option<QueuedMemoryTracker>,
}

impl QueueUsage {
    #[inline]
    fn add(&mut self, delivery: &Delivery) {
        let size = delivery.message().size();
        self.bytes += size;
        self.guaranteed_bytes += if delivery.qos() > QoS::AtMostOnce { size } else { 0 };
        if let Some(backlog) = &self.backlog {
            backlog.charge(delivery.message());
        }
    }

    #[inline]
    fn remove(&mut self, delivery: &Delivery) {
        let size = delivery.message().size();
        self.bytes -= size;
        self.guaranteed_bytes -= if delivery.qos() > QoS::AtMostOnce { size } else { 0 };
        if let Some(backlog) = &self.backlog {
            backlog.release(delivery.message());
        }
    }
}

#[derive(Debug, Default)]
struct Qos2Queue {
    waiting: VecDeque<Qos2Entry>,
    /// The number of messages at the front that have an identifier or need none.
    reserved: usize,
    /// The sequence numbers of the last message that was checked, and of the downgraded message that it waits for.
    checked: (u64, Option<u64>),
}

/// A message, and the packet identifier that was reserved for it.
#[derive(Debug)]
struct Qos2Entry {
    queued: QueuedDelivery,
    packet_id: Option<PacketId>,
}

#[derive(Debug)]
struct QueuedDelivery {
    sequence: u64,
    delivery: Delivery,
}

/// Whether a stored message was published at QoS 2 and is delivered at QoS 1.
///
/// Until the log has recorded a message's identifier, each connection derives its QoS from the current
/// subscriptions. Such a message must therefore keep its place among those that are delivered at QoS 2. It must
/// also be recorded before those with its topic, because the next connection sends the recorded messages first.
#[inline]
pub(super) fn is_downgraded(delivery: &Delivery) -> bool {
    delivery.qos() == QoS::AtLeastOnce
        && delivery.message().qos() == QoS::ExactlyOnce
        && delivery.position().is_some()
}

/// The result of offering a message to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueResult {
    /// The message was queued, after `dropped` older QoS 0 messages were evicted.
    Queued { dropped: u64 },
    /// There was no room for the message, even after `dropped` QoS 0 messages were evicted.
    Full { dropped: u64 },
}

impl OutboundQueue {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.at_most_once.len() + self.guaranteed()
    }

    /// The number of QoS 1 and 2 messages.
    #[inline]
    fn guaranteed(&self) -> usize {
        self.at_least_once.len() + self.exactly_once.as_ref().map_or(0, |queue| queue.waiting.len())
    }

    /// The total size of the topics, properties and payloads, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.usage.bytes
    }

    /// The memory of the queued messages, as if no other queue held them.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        QueuedMemoryTracker::unshared_cost(self.len(), self.usage.bytes)
    }

    /// Charges the current and all future messages to `backlog`, unless that was already done.
    #[inline]
    pub(crate) fn charge_to(&mut self, backlog: &QueuedMemoryTracker) {
        if self.usage.backlog.is_none() {
            self.deliveries().for_each(|delivery| backlog.charge(delivery.message()));
            self.usage.backlog = Some(backlog.clone());
        }
    }

    /// Undoes [`OutboundQueue::charge_to`].
    pub(crate) fn release(&mut self) {
        if let Some(backlog) = self.usage.backlog.take() {
            self.deliveries().for_each(|delivery| backlog.release(delivery.message()));
        }
    }

    fn deliveries(&self) -> impl Iterator<Item = &Delivery> {
        let qos_2 = self.exactly_once.iter().flat_map(|queue| &queue.waiting).map(|entry| &entry.queued);
        self.at_most_once.iter().chain(&self.at_least_once).chain(qos_2).map(|queued| &queued.delivery)
    }

    /// Drops all QoS 0 messages, which do not outlive the connection.
    pub(crate) fn drop_at_most_once(&mut self) {
        while self.drop_oldest() {}
    }

    /// Drops expired messages ([MQTT-3.3.2-5]), and returns their number. Does nothing if a long queue was scanned
    /// recently, because otherwise each message that finds it full would cost a scan.
    pub(crate) fn drop_expired(&mut self, now: MonotonicMillis) -> usize {
        if now < self.scan_at || !std::mem::take(&mut self.may_expire) {
            return 0;
        }
        let before = self.guaranteed();
        self.scan_at = now + (before / EXPIRY_CHECKS_PER_MS) as u64;
        let mut may_stay = |QueuedDelivery { delivery, .. }: &QueuedDelivery| {
            if delivery.message().is_expired(now) {
                self.usage.remove(delivery);
                return false;
            }
            self.may_expire |= delivery.message().properties().expiry_s.is_some();
            true
        };
        self.at_least_once.retain(&mut may_stay);
        if let Some(queue) = &mut self.exactly_once {
            queue.waiting.retain(|entry| may_stay(&entry.queued));
            queue.reserved = 0;
            queue.checked = (0, None);
        }
        before - self.guaranteed()
    }

    /// Whether a message would have to wait for older ones.
    #[inline]
    pub(crate) fn holds(&self, delivery: &Delivery) -> bool {
        match delivery.qos() {
            QoS::AtMostOnce => !self.at_most_once.is_empty(),
            QoS::AtLeastOnce if !is_downgraded(delivery) => !self.at_least_once.is_empty(),
            QoS::AtLeastOnce | QoS::ExactlyOnce => self.guaranteed() > 0,
        }
    }

    /// Whether a stored QoS 1 or 2 message should be queued now, evicting QoS 0 messages if necessary.
    pub(crate) fn would_accept(&self, delivery: &Delivery, config: &Config) -> bool {
        let size = delivery.message().size();
        if self.guaranteed() == 0 {
            return true;
        }
        if !config.backlog.has_room_for_stored() {
            return false;
        }
        self.guaranteed() < config.queue_max
            && self.usage.guaranteed_bytes.saturating_add(size) <= config.queue_bytes_max
    }

    /// Whether the queue would be at most half full with this message, and the node is not short of memory.
    #[inline]
    pub(crate) fn has_ample_room(&self, delivery: &Delivery, config: &Config) -> bool {
        self.len() < config.queue_max / 2
            && self.usage.bytes + delivery.message().size() <= config.queue_bytes_max / 2
            && config.backlog.has_room_for_stored()
    }

    pub(crate) fn offer(&mut self, delivery: Delivery, config: &Config) -> EnqueueResult {
        let size = delivery.message().size();
        let mut dropped = 0;
        while !self.has_room(size, config) {
            if !self.drop_oldest() {
                return EnqueueResult::Full { dropped };
            }
            dropped += 1;
        }
        self.push(delivery, None);
        debug_assert!(!self.exceeds(config), "an accepted message fits the limits");
        EnqueueResult::Queued { dropped }
    }

    /// Removes the messages for which `is_allowed` returns false, and returns them in order with their
    /// reserved identifiers.
    pub(crate) fn withdraw(
        &mut self,
        is_allowed: &dyn Fn(&Delivery) -> bool,
    ) -> (Vec<Delivery>, Vec<PacketId>) {
        let mut taken = Vec::new();
        let mut packet_ids = Vec::new();
        let mut before = std::mem::take(self);
        self.usage.backlog.clone_from(&before.usage.backlog);
        while let Some((delivery, packet_id)) = before.pop_any() {
            if is_allowed(&delivery) {
                self.push(delivery, packet_id);
            } else {
                taken.push(delivery);
                packet_ids.extend(packet_id);
            }
        }
        (taken, packet_ids)
    }

    /// Appends the messages of another queue, ignoring the limits.
    pub(crate) fn append(&mut self, mut other: OutboundQueue) {
        while let Some((delivery, packet_id)) = other.pop_any() {
            self.push(delivery, packet_id);
        }
    }

    /// Returns the queued messages in order.
    pub(crate) fn into_deliveries(mut self) -> impl Iterator<Item = Delivery> {
        std::iter::from_fn(move || self.pop_any().map(|(delivery, _)| delivery))
    }

    /// Finds the first QoS 2 message among the first `ahead` that still needs a reserved packet identifier.
    /// Returns its log position and the slot for the identifier, unless an unsent message must be recorded first.
    pub(crate) fn next_unreserved(&mut self, ahead: usize) -> Option<(u64, &mut Option<PacketId>)> {
        let Qos2Queue { waiting, reserved, checked } = &mut **self.exactly_once.as_mut()?;
        let is_unreserved =
            |entry: &Qos2Entry| entry.packet_id.is_none() && entry.queued.delivery.position().is_some();
        while *reserved < ahead && waiting.get(*reserved).is_some_and(|entry| !is_unreserved(entry)) {
            *reserved += 1;
        }
        let entry = waiting.get_mut(*reserved).filter(|_| *reserved < ahead)?;
        let sequence = entry.queued.sequence;
        let topic = entry.queued.delivery.message().topic();
        if self.may_be_downgraded && checked.0 != sequence {
            let older = self.at_least_once.partition_point(|other| other.sequence < sequence);
            let blocker = self
                .at_least_once
                .range(..older)
                .rfind(|other| is_downgraded(&other.delivery) && other.delivery.message().topic() == topic);
            *checked = (sequence, blocker.map(|other| other.sequence));
        }
        let oldest = self.at_least_once.front().map_or(u64::MAX, |other| other.sequence);
        if checked.0 == sequence && checked.1 >= Some(oldest) {
            return None;
        }
        Some((entry.queued.delivery.position()?, &mut entry.packet_id))
    }

    /// Returns the messages that have a reserved identifier.
    pub(super) fn reserved(&self) -> impl Iterator<Item = &Delivery> {
        let waiting = self.exactly_once.iter().flat_map(|queue| &queue.waiting);
        waiting.filter(|entry| entry.packet_id.is_some()).map(|entry| &entry.queued.delivery)
    }

    /// Whether a stored QoS 2 message has been queued.
    pub(crate) fn is_stored(&self) -> bool {
        self.exactly_once.is_some()
    }

    /// Removes and returns the reserved packet identifiers.
    pub(crate) fn take_reserved_ids(&mut self) -> Vec<PacketId> {
        let Some(queue) = &mut self.exactly_once else { return Vec::new() };
        queue.reserved = 0;
        queue.waiting.iter_mut().filter_map(|entry| entry.packet_id.take()).collect()
    }

    fn push(&mut self, delivery: Delivery, packet_id: Option<PacketId>) {
        debug_assert!(packet_id.is_none() || delivery.position().is_some(), "only stored messages reserve");
        debug_assert!(self.len() > 0 || self.usage.bytes == 0, "an empty queue is charged nothing");
        self.usage.add(&delivery);
        self.may_expire |= delivery.message().properties().expiry_s.is_some();
        self.may_be_downgraded =
            is_downgraded(&delivery) || (self.may_be_downgraded && !self.at_least_once.is_empty());
        self.next += 1;
        let queued = QueuedDelivery { sequence: self.next, delivery };
        match queued.delivery.qos() {
            QoS::AtMostOnce => self.at_most_once.push_back(queued),
            QoS::ExactlyOnce if self.exactly_once.is_some() || queued.delivery.position().is_some() => {
                let queue = self.exactly_once.get_or_insert_default();
                queue.waiting.push_back(Qos2Entry { queued, packet_id });
            }
            QoS::AtLeastOnce | QoS::ExactlyOnce => self.at_least_once.push_back(queued),
        }
    }

    /// Drops as many QoS 0 messages as the limits require, and returns their number.
    pub(crate) fn shorten(&mut self, config: &Config) -> u64 {
        let mut dropped = 0;
        while self.exceeds(config) && self.drop_oldest() {
            dropped += 1;
        }
        dropped
    }

    /// Whether the queue exceeds its limits. A single message is always allowed.
    pub(crate) fn exceeds(&self, config: &Config) -> bool {
        self.len() > 1 && (self.len() > config.queue_max || self.usage.bytes > config.queue_bytes_max)
    }

    /// Removes the oldest message that may be sent now, and returns it with its reserved packet identifier.
    /// `is_confirmed` reports whether the log has recorded an identifier. Until its identifier is recorded, a
    /// stored QoS 2 message stays queued and blocks the later messages that were published at QoS 2.
    #[inline]
    pub(crate) fn pop(
        &mut self,
        window_open: bool,
        is_confirmed: impl Fn(PacketId) -> bool,
    ) -> Option<(Delivery, Option<PacketId>)> {
        let is_sendable = |entry: &Qos2Entry| {
            window_open
                && (entry.queued.delivery.position().is_none() || entry.packet_id.is_some_and(&is_confirmed))
        };
        self.pop_oldest(window_open, is_sendable)
    }

    fn pop_any(&mut self) -> Option<(Delivery, Option<PacketId>)> {
        self.pop_oldest(true, |_| true)
    }

    #[inline]
    fn pop_oldest(
        &mut self,
        window_open: bool,
        is_sendable: impl Fn(&Qos2Entry) -> bool,
    ) -> Option<(Delivery, Option<PacketId>)> {
        let qos_2 = self.exactly_once.as_ref().and_then(|queue| queue.waiting.front());
        let is_blocked = |queued: &QueuedDelivery| {
            qos_2.is_some_and(|entry| entry.queued.sequence < queued.sequence)
                && is_downgraded(&queued.delivery)
        };
        let guaranteed = self.at_least_once.front().filter(|queued| window_open && !is_blocked(queued));
        let guaranteed = guaranteed.map(|queued| queued.sequence);
        let best_effort = self.at_most_once.front().map(|queued| queued.sequence);
        if let Some(queue) = &mut self.exactly_once
            && let Some(entry) = queue.waiting.front().filter(|entry| is_sendable(entry))
            && guaranteed.into_iter().chain(best_effort).all(|other| entry.queued.sequence < other)
        {
            let Qos2Entry { queued, packet_id } = queue.pop()?;
            self.usage.remove(&queued.delivery);
            return Some((queued.delivery, packet_id));
        }
        let from = match (guaranteed, best_effort) {
            (None, None) => return None,
            (Some(one), Some(zero)) if one < zero => &mut self.at_least_once,
            (Some(_), None) => &mut self.at_least_once,
            (_, Some(_)) => &mut self.at_most_once,
        };
        let delivery = take(from)?;
        self.usage.remove(&delivery);
        Some((delivery, None))
    }

    /// Checks both limits. An empty queue accepts any message. Otherwise, a message larger than the limit
    /// could never be sent.
    fn has_room(&self, size: usize, config: &Config) -> bool {
        self.len() == 0
            || (self.len() < config.queue_max
                && self.usage.bytes.saturating_add(size) <= config.queue_bytes_max)
    }

    fn drop_oldest(&mut self) -> bool {
        let dropped = take(&mut self.at_most_once);
        if let Some(delivery) = &dropped {
            self.usage.remove(delivery);
        }
        dropped.is_some()
    }
}

impl Drop for OutboundQueue {
    fn drop(&mut self) {
        self.release();
    }
}

/// Ignores the queue limits.
impl Extend<Delivery> for OutboundQueue {
    fn extend<T: IntoIterator<Item = Delivery>>(&mut self, deliveries: T) {
        for delivery in deliveries {
            self.push(delivery, None);
        }
    }
}

impl Qos2Queue {
    fn pop(&mut self) -> Option<Qos2Entry> {
        debug_assert!(self.reserved <= self.waiting.len(), "the reserved messages are a prefix");
        let entry = self.waiting.pop_front()?;
        self.reserved = self.reserved.saturating_sub(1);
        if self.waiting.is_empty() {
            self.waiting.shrink_to(IDLE_CAPACITY);
        }
        Some(entry)
    }
}

fn take(from: &mut VecDeque<QueuedDelivery>) -> Option<Delivery> {
    let queued = from.pop_front()?;
    if from.is_empty() {
        from.shrink_to(IDLE_CAPACITY);
    }
    Some(queued.delivery)
}
