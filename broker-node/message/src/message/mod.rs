//! Published messages.

pub(crate) mod publisher;

use std::borrow::Cow;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use revoq_mqtt::{EncodedPublish, Forwarded, Publish, PublishProperties, QoS, Topic, Version};

use crate::MonotonicMillis;
use publisher::remove_reserved;

/// A message smaller than this many bytes is copied before it is queued. As a slice, it would keep its whole
/// read buffer alive.
pub(crate) const DETACHED_BELOW: usize = 16 * 1024;

/// A published message, shared by all of its subscribers.
///
/// It is encoded at most once per protocol version and QoS. Subscribers with the same version and QoS copy
/// those bytes.
#[derive(Debug)]
pub struct Message {
    pub(crate) publish: Publish,
    /// When a broker node received the message from its publisher, or 0 if that was before this machine's
    /// tick 0.
    pub(crate) received: MonotonicMillis,
    /// How long before tick 0 the message was received, in milliseconds.
    pub(crate) waited_ms: u64,
    /// Whether a [`PublisherStamp`](crate::PublisherStamp) has added its properties.
    pub(crate) has_publisher: bool,
    /// Whether the message owns its memory and references no read buffer.
    is_detached: bool,
    /// Encoded packets, indexed by [`packet_index`]. `None` means that the message is too large for that
    /// encoding.
    packets: [OnceLock<Option<Box<EncodedPublish>>>; 6],
    /// A detached copy, created when the message is first queued.
    detached: OnceLock<Arc<Message>>,
    /// The number of outbound queues that hold the message.
    queues: AtomicU32,
}

/// The state of a message's expiry interval (MQTT 3.3.2.3.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryState {
    /// No interval is set, or less than a second has passed. The interval is forwarded unchanged.
    Fresh,
    /// Part of the interval has elapsed ([MQTT-3.3.2-6]).
    Remaining {
        /// The remaining interval to forward, in seconds.
        expiry_s: u32,
    },
    /// The message must no longer be sent ([MQTT-3.3.2-5]).
    Expired,
}

/// Messages are equal if they have the same content and were received at the same time.
impl PartialEq for Message {
    fn eq(&self, other: &Message) -> bool {
        let of = |message: &Message| (message.received, message.waited_ms);
        of(self) == of(other) && self.publish == other.publish
    }
}

impl Eq for Message {}

impl Message {
    /// Creates a message that arrived at `received`. Clears the fields that concern only the publisher:
    /// packet identifier, DUP, topic alias and subscription identifiers. Removes
    /// [reserved](crate::Publisher::is_reserved) user properties.
    #[must_use]
    #[inline]
    pub fn new(mut publish: Publish, received: MonotonicMillis) -> Message {
        remove_reserved(&mut publish.properties.forwarded);
        Message::verbatim(publish, received, false)
    }

    /// Like [`Message::new`], but keeps all user properties.
    #[inline]
    pub(crate) fn verbatim(publish: Publish, received: MonotonicMillis, has_publisher: bool) -> Message {
        let properties =
            PublishProperties { topic_alias: None, subscription_ids: Vec::new(), ..publish.properties };
        let publish = Publish { dup: false, packet_id: None, properties, ..publish };
        Message {
            publish,
            received,
            waited_ms: 0,
            has_publisher,
            is_detached: false,
            packets: [const { OnceLock::new() }; 6],
            detached: OnceLock::new(),
            queues: AtomicU32::new(0),
        }
    }

    /// The topic to which the message was published.
    #[must_use]
    #[inline]
    pub fn topic(&self) -> &Topic {
        &self.publish.topic
    }

    /// The application message.
    #[must_use]
    #[inline]
    pub fn payload(&self) -> &Bytes {
        &self.publish.payload
    }

    /// The QoS with which the message was published.
    #[must_use]
    #[inline]
    pub fn qos(&self) -> QoS {
        self.publish.qos
    }

    /// The RETAIN flag with which the message was published.
    #[must_use]
    #[inline]
    pub fn retain(&self) -> bool {
        self.publish.retain
    }

    /// The expiry interval as published, and the properties that are forwarded unchanged.
    #[must_use]
    pub fn properties(&self) -> &PublishProperties {
        &self.publish.properties
    }

    /// The total size of the topic, forwarded properties and payload, in bytes.
    #[must_use]
    #[inline]
    pub fn size(&self) -> usize {
        let publish = &self.publish;
        publish.topic.len() + publish.properties.forwarded.bytes().len() + publish.payload.len()
    }

    /// Records that an outbound queue holds the message. Returns `true` if no other queue holds it.
    #[inline]
    pub fn enter_queue(&self) -> bool {
        self.queues.fetch_add(1, Ordering::Relaxed) == 0
    }

    /// Undoes [`Message::enter_queue`]. Returns `true` if no queue holds the message any longer.
    #[inline]
    pub fn leave_queue(&self) -> bool {
        self.queues.fetch_sub(1, Ordering::Relaxed) == 1
    }

    /// Returns a copy whose expiry interval starts at `now`, as if it had been received then.
    #[must_use]
    pub fn received_at(&self, now: MonotonicMillis) -> Message {
        Message {
            is_detached: self.is_detached,
            ..Message::verbatim(self.publish.clone(), now, self.has_publisher)
        }
    }

    /// Returns a copy with a different topic and forwarded properties.
    #[must_use]
    pub fn with_topic(&self, topic: Topic, forwarded: Forwarded) -> Message {
        let properties = PublishProperties { forwarded, ..self.publish.properties.clone() };
        let publish = Publish { topic, properties, ..self.publish.clone() };
        Message { waited_ms: self.waited_ms, ..Message::verbatim(publish, self.received, self.has_publisher) }
    }

    /// Returns a copy without the publisher's identity, or `None` if the message has none.
    #[must_use]
    pub fn without_publisher(&self) -> Option<Message> {
        let copy = self.has_publisher.then(|| Message::new(self.publish.clone(), self.received))?;
        Some(Message { waited_ms: self.waited_ms, ..copy })
    }

    /// Limits the receive time to `now`. A message from a machine whose clock is ahead appears to come from
    /// the future, and would otherwise outlive its expiry interval by the clock skew.
    #[must_use]
    #[inline]
    pub fn clamp_received(self, now: MonotonicMillis) -> Message {
        Message { received: self.received.min(now), ..self }
    }

    /// Returns a copy that owns its memory, for long-term storage. A slice keeps its whole buffer alive.
    #[must_use]
    pub fn detached(&self) -> Message {
        let mut publish = self.publish.clone();
        publish.topic = publish.topic.detached();
        publish.payload = Bytes::copy_from_slice(&publish.payload);
        publish.properties.forwarded = publish.properties.forwarded.detached();
        Message {
            waited_ms: self.waited_ms,
            is_detached: true,
            ..Message::verbatim(publish, self.received, self.has_publisher)
        }
    }

    /// Returns the message for queueing. A small one is detached from its read buffer, and all queues share
    /// that copy.
    pub(crate) fn for_queue(self: &Arc<Message>) -> Arc<Message> {
        if self.is_detached || self.size() >= DETACHED_BELOW {
            return Arc::clone(self);
        }
        Arc::clone(self.detached.get_or_init(|| Arc::new(self.detached())))
    }

    /// Whether the expiry interval has elapsed at `now`.
    #[must_use]
    #[inline]
    pub fn is_expired(&self, now: MonotonicMillis) -> bool {
        self.expiry_state(now) == ExpiryState::Expired
    }

    /// Returns the state of the expiry interval at `now`.
    #[must_use]
    #[inline]
    pub fn expiry_state(&self, now: MonotonicMillis) -> ExpiryState {
        let Some(expiry_s) = self.publish.properties.expiry_s else { return ExpiryState::Fresh };
        let waited_ms = now.since(self.received).saturating_add(self.waited_ms);
        if waited_ms > u64::from(expiry_s) * 1000 {
            return ExpiryState::Expired;
        }
        match u32::try_from(waited_ms / 1000) {
            Ok(0) => ExpiryState::Fresh,
            Ok(waited_s) => ExpiryState::Remaining { expiry_s: expiry_s - waited_s },
            Err(_) => ExpiryState::Expired,
        }
    }

    /// Returns the PUBLISH packet for a protocol version and QoS, or `None` if the message is too large for
    /// any packet.
    #[must_use]
    #[inline]
    pub fn packet(&self, version: Version, qos: QoS, retain: bool) -> Option<Cow<'_, EncodedPublish>> {
        let packet = || EncodedPublish::new(&self.publish, version, qos, retain, false).ok();
        if retain {
            return packet().map(Cow::Owned);
        }
        let shared = self.packets[packet_index(version, qos)].get_or_init(|| packet().map(Box::new));
        shared.as_deref().map(Cow::Borrowed)
    }

    /// Like [`Message::packet`], but with DUP set for a retransmission. Also returns `None` at QoS 0, which
    /// is never retransmitted.
    #[must_use]
    pub fn retransmission_packet(&self, version: Version, qos: QoS, retain: bool) -> Option<EncodedPublish> {
        EncodedPublish::new(&self.publish, version, qos, retain, true).ok()
    }
}

/// Returns the index into `packets`. MQTT 3.1 and 3.1.1 share the same PUBLISH encoding.
#[inline]
fn packet_index(version: Version, qos: QoS) -> usize {
    usize::from(version.is_v5()) * 3 + qos as usize
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn message(payload: Bytes, expiry_s: Option<u32>) -> Arc<Message> {
        let topic = "t".parse().expect("a topic");
        let qos = QoS::AtMostOnce;
        let properties = PublishProperties { expiry_s, ..Default::default() };
        let publish = Publish { dup: false, qos, retain: false, topic, packet_id: None, properties, payload };
        Arc::new(Message::new(publish, MonotonicMillis(5_000)))
    }

    #[test]
    fn a_small_queued_message_is_detached_from_the_read_buffer() {
        let mut buffer = BytesMut::from(&[0; 64 * 1024][..]);
        let message = message(buffer.split_to(100).freeze(), None);
        let one = message.for_queue();
        let two = message.for_queue();
        drop(message);
        assert!(Arc::ptr_eq(&one, &two), "all queues share one copy");
        assert!(Arc::ptr_eq(&one, &one.for_queue()), "a copy is not copied again");
        drop(buffer);
        assert!(one.payload().is_unique(), "the copy has its own memory");
    }

    #[test]
    fn a_large_queued_message_is_not_copied() {
        let message = message(Bytes::from(vec![0; DETACHED_BELOW]), None);
        assert!(Arc::ptr_eq(&message, &message.for_queue()));
    }

    #[test]
    fn a_receive_time_in_the_future_is_clamped_to_now() {
        let message = message(Bytes::new(), Some(10))
            .received_at(MonotonicMillis(60_000))
            .clamp_received(MonotonicMillis(1_000));
        assert_eq!(message.expiry_state(MonotonicMillis(4_000)), ExpiryState::Remaining { expiry_s: 7 });
        assert_eq!(
            message.clamp_received(MonotonicMillis(3_000)).expiry_state(MonotonicMillis(12_000)),
            ExpiryState::Expired,
            "past times are kept"
        );
    }
}
