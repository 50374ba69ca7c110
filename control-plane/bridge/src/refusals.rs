//! Tells a message that the peer refuses from a peer that refuses everything.
//!
//! A message is set aside only if the peer refuses it, accepts a later one, and then refuses it again. Usually the
//! window finds such a later message ([`OnDenial::AwaitSuccess`]). It cannot if the peer closes the connection, or
//! denies the whole window. The bridge then *probes*: it sends later messages one by one, without moving its cursor,
//! until the peer accepts one or the queue ends.

use std::collections::BTreeMap;

use revoq_message_log::Position;
use revoq_message_log::bridge::digest;
use revoq_mqtt::{Publish, QoS};

use crate::window::OnDenial;

/// The connections that must end on one message before the bridge probes. A single one may be a network failure.
const DISCONNECTS_BEFORE_PROBE: u32 = 2;
/// After this many refusals, similar messages of a topic are not sent, since each could cost a connection.
const REFUSALS_PER_TOPIC: u32 = 3;
/// How long that lasts after the last refusal.
const TOPIC_MEMORY_MS: u64 = 60_000;
/// The topics with refused messages that a bridge remembers. After three refusals, it sets similar messages of
/// the topic aside for a minute without sending them.
const REFUSED_TOPICS_MAX: usize = 10_000; // limit: bridges

/// The properties for which a peer may refuse a message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MessageSummary {
    topic: u64,
    bytes: usize,
    is_retained: bool,
    /// Whether the peer acknowledges it.
    pub(crate) has_ack: bool,
}

impl MessageSummary {
    pub(crate) fn of(publish: &Publish) -> MessageSummary {
        MessageSummary {
            topic: digest(publish.topic.as_bytes().iter().copied()),
            bytes: publish.payload.len(),
            is_retained: publish.retain,
            has_ack: publish.qos > QoS::AtMostOnce,
        }
    }
}

#[derive(Debug)]
struct RefusedTopic {
    refusals: u32,
    refused_at: u64,
    /// The size of the smallest refused message.
    bytes: usize,
    were_all_retained: bool,
    /// Whether one of them was set aside.
    is_proven: bool,
}

impl RefusedTopic {
    fn covers(&self, message: MessageSummary) -> bool {
        message.bytes >= self.bytes && (message.is_retained || !self.were_all_retained)
    }
}

/// Outlives connections. A stored retained message has the position of the cursor here.
#[derive(Debug, Default)]
pub(crate) struct RefusalSearch {
    /// Whether the message log can set messages aside. Until then, a refused message blocks the queue.
    pub(crate) is_enabled: bool,
    /// The number of messages that an administrator has ever resent.
    resent: u64,
    is_probing: bool,
    /// The peer has refused the messages up to this position.
    tried: Option<Position>,
    /// The probe that the peer has accepted.
    accepted: Position,
    /// The position and topic of the message on which connections have ended, and their number.
    disconnects: ((Position, u64), u32),
    topics: BTreeMap<u64, RefusedTopic>,
}

impl RefusalSearch {
    /// An administrator who resends messages has probably fixed the peer.
    pub(crate) fn handle_page(&mut self, is_enabled: bool, resent: u64) {
        self.is_enabled = is_enabled;
        if std::mem::replace(&mut self.resent, resent) != resent {
            self.topics.clear();
        }
    }

    /// While the bridge probes, the position after which it does.
    pub(crate) fn probes_after(&self) -> Option<Position> {
        self.tried.filter(|_| self.is_probing)
    }

    /// Whether the next refusal of a message is final.
    pub(crate) fn is_proven(&self, position: Position) -> bool {
        position < self.accepted
    }

    pub(crate) fn on_denial(&self, position: Position) -> OnDenial {
        if self.is_proven(position) {
            OnDenial::Skip
        } else if !self.is_enabled || Some(position) <= self.tried {
            OnDenial::Retry
        } else {
            OnDenial::AwaitSuccess(0)
        }
    }

    /// Whether a message need not be sent, because the peer has just refused several like it.
    pub(crate) fn expects_refusal(&self, now: u64, message: MessageSummary) -> bool {
        self.topics.get(&message.topic).is_some_and(|topic| {
            (topic.is_proven || self.is_probing)
                && topic.refusals >= REFUSALS_PER_TOPIC
                && now < topic.refused_at + TOPIC_MEMORY_MS
                && topic.covers(message)
        })
    }

    pub(crate) fn start_probing(&mut self, oldest: Position) {
        if self.is_enabled {
            self.is_probing = true;
            self.tried = self.tried.max(Some(oldest));
        }
    }

    pub(crate) fn stop_probing(&mut self) {
        self.is_probing = false;
    }

    pub(crate) fn handle_probed(&mut self, position: Position, is_accepted: bool) {
        if is_accepted {
            self.is_probing = false;
            self.accepted = position;
        } else {
            self.tried = Some(position);
        }
    }

    /// Handles a connection that has ended while this was the oldest message in flight.
    pub(crate) fn handle_disconnect(&mut self, position: Position, message: MessageSummary) {
        let (known, count) = self.disconnects;
        let count = if known == (position, message.topic) { count.saturating_add(1) } else { 1 };
        self.disconnects = ((position, message.topic), count);
        if count >= DISCONNECTS_BEFORE_PROBE {
            self.start_probing(position);
        }
    }

    /// Records a refused probe, or a message that is set aside.
    pub(crate) fn record_refusal(&mut self, now: u64, message: MessageSummary) {
        if self.topics.len() >= REFUSED_TOPICS_MAX {
            self.topics.pop_first();
        }
        let new = RefusedTopic {
            refusals: 0,
            refused_at: 0,
            bytes: usize::MAX,
            were_all_retained: true,
            is_proven: false,
        };
        let topic = self.topics.entry(message.topic).or_insert(new);
        topic.refusals = topic.refusals.saturating_add(1);
        topic.refused_at = now;
        topic.bytes = topic.bytes.min(message.bytes);
        topic.were_all_retained &= message.is_retained;
        topic.is_proven |= !self.is_probing;
    }

    /// Handles the acknowledgement of the oldest queued message, after which earlier refusals prove nothing.
    pub(crate) fn handle_delivered(&mut self, message: MessageSummary) {
        self.tried = None;
        self.accepted = Position::START;
        if self.topics.get(&message.topic).is_some_and(|topic| topic.covers(message)) {
            self.topics.remove(&message.topic);
        }
    }
}
