//! Queues messages between the router and a connection's task.

use std::collections::VecDeque;

use parking_lot::Mutex;
use revoq_mqtt::QoS;
use revoq_session::{Delivery, QueuedMemoryTracker};

/// An emptied mailbox keeps capacity for this many messages, and frees the rest.
const IDLE_CAPACITY: usize = 16;

/// A short, bounded queue. The connection's task empties it whenever it runs, and the session then applies
/// the client's own limits.
#[derive(Debug, Default)]
pub(crate) struct DeliveryMailbox {
    queue: Mutex<MailboxQueue>,
}

#[derive(Debug, Default)]
struct MailboxQueue {
    deliveries: VecDeque<Delivery>,
    bytes: usize,
    /// No delivery before this index has QoS 0.
    first_droppable: usize,
    /// Present once the queue has outgrown [`IDLE_CAPACITY`].
    charge: Option<Box<MemoryCharge>>,
    shut: bool,
}

/// The limits of each mailbox, and of the memory of all outbound queues.
pub(crate) struct MailboxLimits {
    pub(crate) messages_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) memory: QueuedMemoryTracker,
}

/// Counts the memory of a queue until it is dropped.
#[derive(Debug)]
struct MemoryCharge {
    tracker: QueuedMemoryTracker,
    bytes: usize,
}

/// The result of posting a message to a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueResult {
    /// Queued after other messages, for which the task has already been woken.
    Queued,
    /// Queued in an empty mailbox, so the task must be woken.
    First,
    /// The mailbox has just become a quarter full, or has grown while memory is short, so its task must not wait for its turn any longer.
    Filling,
    /// The mailbox is full, so this QoS 0 message was dropped.
    Dropped,
    /// The mailbox has no room for this QoS 1 or 2 message, so the client must be disconnected.
    Overflow,
    /// The connection is closing.
    Shut,
}

impl DeliveryMailbox {
    /// Queues a message, and returns the result and the number of dropped messages. If the mailbox is full, a
    /// QoS 0 message is dropped, while a QoS 1 or 2 message evicts the oldest QoS 0 messages.
    pub(crate) fn post(&self, delivery: Delivery, limits: &MailboxLimits) -> (EnqueueResult, u64) {
        let MailboxLimits { messages_max, bytes_max, ref memory } = *limits;
        let size = delivery.message().size();
        let mut queue = self.queue.lock();
        let mut dropped = 0;
        if queue.shut {
            return (EnqueueResult::Shut, 0);
        }
        while !queue.has_room(size, messages_max, bytes_max) {
            if delivery.qos() == QoS::AtMostOnce {
                return (EnqueueResult::Dropped, dropped + 1);
            }
            if !queue.drop_oldest() {
                return (EnqueueResult::Overflow, dropped);
            }
            dropped += 1;
        }
        let is_filling = |queue: &MailboxQueue| {
            queue.deliveries.len() > 1
                && (queue.deliveries.len() > messages_max / 4 || queue.bytes > bytes_max / 4)
        };
        let was_filling = is_filling(&queue);
        queue.bytes += size;
        queue.deliveries.push_back(delivery);
        let needs_memory = queue.charge(memory) && memory.is_short();
        let result = match queue.deliveries.len() {
            1 => EnqueueResult::First,
            _ if needs_memory || (!was_filling && is_filling(&queue)) => EnqueueResult::Filling,
            _ => EnqueueResult::Queued,
        };
        (result, dropped)
    }

    /// Moves all queued messages into `out`.
    pub(crate) fn take(&self, out: &mut Vec<Delivery>) {
        let mut queue = self.queue.lock();
        out.extend(queue.deliveries.drain(..));
        queue.bytes = 0;
        queue.first_droppable = 0;
        if queue.deliveries.capacity() > IDLE_CAPACITY {
            queue.charge = None;
            queue.deliveries.shrink_to(IDLE_CAPACITY);
        }
    }

    /// Returns messages to the front of the queue, ahead of those that arrived after they were taken.
    pub(crate) fn put_back(&self, deliveries: &mut Vec<Delivery>) {
        let mut queue = self.queue.lock();
        queue.first_droppable = 0;
        for delivery in deliveries.drain(..).rev() {
            queue.bytes += delivery.message().size();
            queue.deliveries.push_front(delivery);
        }
    }

    /// Removes and returns the messages that the client may no longer receive.
    pub(crate) fn withdraw(&self, may_receive: impl Fn(&Delivery) -> bool) -> VecDeque<Delivery> {
        let mut queue = self.queue.lock();
        let all = std::mem::take(&mut queue.deliveries);
        let (kept, taken): (VecDeque<Delivery>, VecDeque<Delivery>) = all.into_iter().partition(may_receive);
        queue.bytes = kept.iter().map(|delivery| delivery.message().size()).sum();
        queue.deliveries = kept;
        queue.first_droppable = 0;
        queue.charge = None;
        taken
    }

    /// Rejects all further messages, and returns the queued ones.
    pub(crate) fn close(&self) -> VecDeque<Delivery> {
        let mut queue = self.queue.lock();
        let closed = std::mem::replace(&mut *queue, MailboxQueue { shut: true, ..MailboxQueue::default() });
        closed.deliveries
    }
}

impl MailboxQueue {
    fn has_room(&self, size: usize, messages_max: usize, bytes_max: usize) -> bool {
        // An empty mailbox accepts any message, because otherwise a message larger than the limit could never
        // be sent.
        self.deliveries.is_empty()
            || (self.deliveries.len() < messages_max && self.bytes.saturating_add(size) <= bytes_max)
    }

    /// Counts the queue's slots, and returns whether they have grown. The messages are shared with other queues.
    fn charge(&mut self, tracker: &QueuedMemoryTracker) -> bool {
        let bytes = self.deliveries.capacity().saturating_sub(IDLE_CAPACITY) * size_of::<Delivery>();
        if bytes <= self.charge.as_ref().map_or(0, |charge| charge.bytes) {
            return false;
        }
        tracker.resize(0, bytes);
        self.charge = Some(Box::new(MemoryCharge { tracker: tracker.clone(), bytes }));
        true
    }

    fn drop_oldest(&mut self) -> bool {
        let unsearched = self.deliveries.range(self.first_droppable..);
        self.first_droppable += unsearched.take_while(|delivery| delivery.qos() > QoS::AtMostOnce).count();
        let dropped = self.deliveries.remove(self.first_droppable);
        self.bytes -= dropped.as_ref().map_or(0, |delivery| delivery.message().size());
        dropped.is_some()
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.tracker.resize(self.bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use revoq_mqtt::{Publish, PublishProperties, SubscribeOptions};
    use revoq_session::{Message, MonotonicMillis, SubscriptionParameters};

    use super::*;

    fn delivery(qos: QoS, payload: &'static str) -> Delivery {
        let publish = Publish {
            dup: false,
            qos,
            retain: false,
            topic: "t".parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: payload.into(),
        };
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let terms = SubscriptionParameters { options, ..Default::default() };
        Delivery::new(&Arc::new(Message::new(publish, MonotonicMillis(0))), &terms, false)
            .expect("No Local is off")
    }

    fn limits(messages_max: usize, bytes_max: usize) -> MailboxLimits {
        MailboxLimits { messages_max, bytes_max, memory: QueuedMemoryTracker::new(usize::MAX) }
    }

    fn contents(mailbox: &DeliveryMailbox) -> Vec<String> {
        let mut out = Vec::new();
        mailbox.take(&mut out);
        let text = |delivery: &Delivery| String::from_utf8_lossy(delivery.message().payload()).into_owned();
        out.iter().map(text).collect()
    }

    #[test]
    fn only_the_first_message_wakes_the_task() {
        let mailbox = DeliveryMailbox::default();
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "a"), &limits(9, 99)), (EnqueueResult::First, 0));
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "b"), &limits(9, 99)), (EnqueueResult::Queued, 0));
        assert_eq!(contents(&mailbox), ["a", "b"]);
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "c"), &limits(9, 99)), (EnqueueResult::First, 0));
    }

    #[test]
    fn a_mailbox_that_is_a_quarter_full_wakes_the_task_again() {
        use EnqueueResult::{Filling, First, Queued};
        let size = delivery(QoS::AtLeastOnce, "a").message().size();
        for (messages_max, bytes_max) in [(12, usize::MAX), (usize::MAX, 12 * size)] {
            let mailbox = DeliveryMailbox::default();
            let post = |_| mailbox.post(delivery(QoS::AtLeastOnce, "a"), &limits(messages_max, bytes_max)).0;
            assert_eq!([(); 5].map(post), [First, Queued, Queued, Filling, Queued]);
        }
    }

    #[test]
    fn qos_0_is_lost_first_and_qos_1_never_silently() {
        let mailbox = DeliveryMailbox::default();
        let post = |qos, payload| mailbox.post(delivery(qos, payload), &limits(2, 99));
        assert_eq!(post(QoS::AtLeastOnce, "a").0, EnqueueResult::First);
        assert_eq!(post(QoS::AtMostOnce, "b").0, EnqueueResult::Filling);
        assert_eq!(post(QoS::AtMostOnce, "c"), (EnqueueResult::Dropped, 1));
        assert_eq!(post(QoS::AtLeastOnce, "d"), (EnqueueResult::Filling, 1));
        assert_eq!(post(QoS::AtLeastOnce, "e"), (EnqueueResult::Overflow, 0));
        assert_eq!(contents(&mailbox), ["a", "d"]);
    }

    #[test]
    fn bytes_are_bounded_and_one_message_always_fits() {
        let mailbox = DeliveryMailbox::default();
        assert_eq!(
            mailbox.post(delivery(QoS::AtLeastOnce, "0123456789"), &limits(9, 5)).0,
            EnqueueResult::First
        );
        assert_eq!(mailbox.post(delivery(QoS::AtLeastOnce, "0"), &limits(9, 5)).0, EnqueueResult::Overflow);
    }

    #[test]
    fn returned_messages_come_first_and_withdrawn_ones_are_removed() {
        let mailbox = DeliveryMailbox::default();
        let mut taken = Vec::new();
        for payload in ["a", "b"] {
            mailbox.post(delivery(QoS::AtLeastOnce, payload), &limits(9, 99));
        }
        mailbox.take(&mut taken);
        mailbox.post(delivery(QoS::AtLeastOnce, "c"), &limits(9, 99));
        mailbox.put_back(&mut taken);
        let withdrawn = mailbox.withdraw(|delivery| delivery.message().payload() != "b");
        assert_eq!((withdrawn.len(), contents(&mailbox)), (1, vec!["a".to_owned(), "c".to_owned()]));
    }

    #[test]
    fn a_full_mailbox_searches_each_message_once_for_qos_0() {
        for size in [100, 1_000] {
            let mailbox = DeliveryMailbox::default();
            let post = |qos| mailbox.post(delivery(qos, "a"), &limits(2 * size, usize::MAX));
            for qos in [QoS::AtLeastOnce, QoS::AtMostOnce] {
                (0..size).for_each(|_| _ = post(qos));
            }
            for _ in 0..size {
                assert_eq!(post(QoS::AtLeastOnce).1, 1);
                assert_eq!(mailbox.queue.lock().first_droppable, size);
            }
            assert_eq!(post(QoS::AtLeastOnce), (EnqueueResult::Overflow, 0));
        }
    }

    #[test]
    fn a_long_mailbox_counts_as_outbound_memory_and_wakes_its_task_if_that_is_short() {
        let limits = MailboxLimits { memory: QueuedMemoryTracker::new(4_096), ..limits(100_000, usize::MAX) };
        let mailbox = DeliveryMailbox::default();
        let results =
            Vec::from_iter((0..1_000).map(|_| mailbox.post(delivery(QoS::AtMostOnce, "a"), &limits).0));
        assert!(limits.memory.bytes() >= (1_000 - IDLE_CAPACITY) * size_of::<Delivery>());
        assert!(results.contains(&EnqueueResult::Filling));
        contents(&mailbox);
        assert_eq!(limits.memory.bytes(), 0);
    }

    #[test]
    fn a_closed_mailbox_rejects_messages() {
        let mailbox = DeliveryMailbox::default();
        mailbox.post(delivery(QoS::AtMostOnce, "a"), &limits(9, 99));
        assert_eq!(mailbox.close().len(), 1);
        assert_eq!(mailbox.post(delivery(QoS::AtLeastOnce, "b"), &limits(9, 99)).0, EnqueueResult::Shut);
        assert!(contents(&mailbox).is_empty());
    }
}
