//! Queues messages between the router and a connection's task.

use std::collections::VecDeque;

use parking_lot::Mutex;
use revoq_mqtt::QoS;
use revoq_session::Delivery;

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
    shut: bool,
}

/// The result of posting a message to a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueResult {
    /// Queued after other messages, for which the task has already been woken.
    Queued,
    /// Queued in an empty mailbox, so the task must be woken.
    First,
    /// The mailbox has just become a quarter full, so its task must not wait for its turn any longer.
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
    pub(crate) fn post(
        &self,
        delivery: Delivery,
        messages_max: usize,
        bytes_max: usize,
    ) -> (EnqueueResult, u64) {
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
        let result = match queue.deliveries.len() {
            1 => EnqueueResult::First,
            _ if !was_filling && is_filling(&queue) => EnqueueResult::Filling,
            _ => EnqueueResult::Queued,
        };
        (result, dropped)
    }

    /// Moves all queued messages into `out`.
    pub(crate) fn take(&self, out: &mut Vec<Delivery>) {
        let mut queue = self.queue.lock();
        out.extend(queue.deliveries.drain(..));
        queue.bytes = 0;
        if queue.deliveries.capacity() > IDLE_CAPACITY {
            queue.deliveries.shrink_to(IDLE_CAPACITY);
        }
    }

    /// Returns messages to the front of the queue, ahead of those that arrived after they were taken.
    pub(crate) fn put_back(&self, deliveries: &mut Vec<Delivery>) {
        let mut queue = self.queue.lock();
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

    fn drop_oldest(&mut self) -> bool {
        let oldest = self.deliveries.iter().position(|delivery| delivery.qos() == QoS::AtMostOnce);
        let dropped = oldest.and_then(|index| self.deliveries.remove(index));
        self.bytes -= dropped.as_ref().map_or(0, |delivery| delivery.message().size());
        dropped.is_some()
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

    fn contents(mailbox: &DeliveryMailbox) -> Vec<String> {
        let mut out = Vec::new();
        mailbox.take(&mut out);
        let text = |delivery: &Delivery| String::from_utf8_lossy(delivery.message().payload()).into_owned();
        out.iter().map(text).collect()
    }

    #[test]
    fn only_the_first_message_wakes_the_task() {
        let mailbox = DeliveryMailbox::default();
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "a"), 9, 99), (EnqueueResult::First, 0));
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "b"), 9, 99), (EnqueueResult::Queued, 0));
        assert_eq!(contents(&mailbox), ["a", "b"]);
        assert_eq!(mailbox.post(delivery(QoS::AtMostOnce, "c"), 9, 99), (EnqueueResult::First, 0));
    }

    #[test]
    fn a_mailbox_that_is_a_quarter_full_wakes_the_task_again() {
        use EnqueueResult::{Filling, First, Queued};
        let size = delivery(QoS::AtLeastOnce, "a").message().size();
        for (messages_max, bytes_max) in [(12, usize::MAX), (usize::MAX, 12 * size)] {
            let mailbox = DeliveryMailbox::default();
            let post = |_| mailbox.post(delivery(QoS::AtLeastOnce, "a"), messages_max, bytes_max).0;
            assert_eq!([(); 5].map(post), [First, Queued, Queued, Filling, Queued]);
        }
    }

    #[test]
    fn qos_0_is_lost_first_and_qos_1_never_silently() {
        let mailbox = DeliveryMailbox::default();
        let post = |qos, payload| mailbox.post(delivery(qos, payload), 2, 99);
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
        assert_eq!(mailbox.post(delivery(QoS::AtLeastOnce, "0123456789"), 9, 5).0, EnqueueResult::First);
        assert_eq!(mailbox.post(delivery(QoS::AtLeastOnce, "0"), 9, 5).0, EnqueueResult::Overflow);
    }

    #[test]
    fn returned_messages_come_first_and_withdrawn_ones_are_removed() {
        let mailbox = DeliveryMailbox::default();
        let mut taken = Vec::new();
        for payload in ["a", "b"] {
            mailbox.post(delivery(QoS::AtLeastOnce, payload), 9, 99);
        }
        mailbox.take(&mut taken);
        mailbox.post(delivery(QoS::AtLeastOnce, "c"), 9, 99);
        mailbox.put_back(&mut taken);
        let withdrawn = mailbox.withdraw(|delivery| delivery.message().payload() != "b");
        assert_eq!((withdrawn.len(), contents(&mailbox)), (1, vec!["a".to_owned(), "c".to_owned()]));
    }

    #[test]
    fn a_closed_mailbox_rejects_messages() {
        let mailbox = DeliveryMailbox::default();
        mailbox.post(delivery(QoS::AtMostOnce, "a"), 9, 99);
        assert_eq!(mailbox.close().len(), 1);
        assert_eq!(mailbox.post(delivery(QoS::AtLeastOnce, "b"), 9, 99).0, EnqueueResult::Shut);
        assert!(contents(&mailbox).is_empty());
    }
}
