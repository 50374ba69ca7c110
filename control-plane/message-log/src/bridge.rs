//! The subscriptions of bridges.
//!
//! A bridge has the queue, cursor and commands of a [webhook](crate::webhook), and any number of filters under its
//! own share name. The queues of those filters stay empty. Their messages go to the bridge's one queue, which
//! keeps them in order and holds each once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut as _;
use minicbor::{Decode, Encode};
use revoq_credentials::bridge::BridgeRule;
use revoq_mqtt::{Forwarded, ForwardedProperty};

use crate::Position;

pub(crate) const SHARE_PREFIX: &str = "$share/bridge-";
/// The filter of the queue. No rule has it, and no client can publish to it.
pub(crate) const QUEUE_FILTER: &str = "$SYS/queue";
/// The number of removed rules that still map queued messages. Messages that match no rule are skipped.
pub(crate) const REMOVED_RULES_MAX: usize = 64; // limit: bridges

/// The bytes that a [`LoopMark`] can add to a packet, including longer length fields.
pub const MARK_BYTES_MAX: u32 = 36;
const MARK_NAME: &str = "revoq-bridge";
/// The identifier of a user property (MQTT 5.0 section 2.2.2.2).
const USER_PROPERTY: u8 = 0x26;

/// The rules for which a bridge is subscribed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BridgeRules {
    /// The rules in force.
    #[n(0)]
    pub current: Vec<BridgeRule>,
    /// Earlier rules, latest first. Either side may still have messages queued for them.
    #[n(1)]
    pub removed: Vec<BridgeRule>,
    /// The position of the last change.
    #[n(2)]
    pub since: Position,
}

/// The progress that a bridge has in addition to that of its queue. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BridgeProgress {
    /// The revision of the configuration that the next two fields describe.
    #[n(0)]
    pub revision: u64,
    /// When the current connection first worked in both directions.
    #[n(1)]
    pub connected_since: Option<u64>,
    /// The reason why messages do not flow.
    #[n(2)]
    pub problem: Option<String>,
    /// The number of inbound messages that this cluster accepted.
    #[n(3)]
    pub received: u64,
    /// When it last accepted one.
    #[n(4)]
    pub received_at: Option<u64>,
    /// The number of inbound messages that were discarded.
    #[n(5)]
    pub inbound_skipped: u64,
    /// The number of retained messages that were sent without the flag, because the peer does not support it.
    #[n(6)]
    pub unretained: u64,
    /// The number of delivered and skipped messages that came from the retained store, not from the queue.
    #[n(7)]
    pub unqueued: u64,
    /// By the digest of a rule, the last topic whose retained message was sent, or `None` once all are.
    #[n(8)]
    pub copied: BTreeMap<u64, Option<String>>,
    /// The digests of the subscriptions, and of their removals, that the peer has confirmed.
    #[n(9)]
    pub subscribed: BTreeSet<u64>,
    /// The messages that the queue had evicted or rejected when retained messages were last copied.
    #[n(10)]
    pub lost: u64,
    /// The [`BridgeRules::since`] at which the peer had no more messages queued for removed rules.
    #[n(11)]
    pub drained: Option<Position>,
    /// How often, and when last, messages may have been lost. Needs the feature `format-5`.
    #[n(12)]
    pub possible_losses: Option<BTreeMap<LossCause, (u64, u64)>>,
}

/// A way in which a bridge can lose messages without being told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum LossCause {
    /// A message was sent to the peer with QoS 0.
    #[n(0)]
    OutboundQos0,
    /// A peer with MQTT 3.1.1 acknowledged a message, which it also does for one that it drops.
    #[n(1)]
    Mqtt3,
    /// A message of the peer was published in this cluster with QoS 0.
    #[n(2)]
    InboundQos0,
    /// The bridge was disconnected, so the peer had to queue its messages.
    #[n(3)]
    Outage,
    /// The peer had no session for the bridge when it reconnected.
    #[n(4)]
    SessionLost,
    /// The peer granted only QoS 0 for a subscription.
    #[n(5)]
    Downgraded,
}

/// The user property that stops a message from crossing a bridge twice.
///
/// It includes a digest of the payload, because applications copy the properties of a request to its response.
#[derive(Debug, Clone, Copy)]
pub struct LoopMark<'a>(&'a str);

impl<'a> LoopMark<'a> {
    /// Returns the mark of the bridge that has this shared filter.
    #[must_use]
    pub fn of(filter: &'a str) -> LoopMark<'a> {
        LoopMark(filter.strip_prefix(SHARE_PREFIX).unwrap_or_default().split('-').next().unwrap_or_default())
    }

    /// Whether a message has crossed the bridge.
    #[must_use]
    pub fn is_on(self, properties: &Forwarded, payload: &[u8]) -> bool {
        let mut own = None;
        properties.iter().any(|property| {
            matches!(property, ForwardedProperty::User(name, value)
                if name.as_str() == MARK_NAME && value.as_str() == own.get_or_insert_with(|| self.value(payload)).as_str())
        })
    }

    /// Returns the properties of a message that crosses the bridge.
    #[must_use]
    pub fn add_to(self, properties: &Forwarded, payload: &[u8]) -> Forwarded {
        let value = self.value(payload);
        let mut bytes = Vec::with_capacity(properties.bytes().len() + 5 + MARK_NAME.len() + value.len());
        bytes.put_slice(properties.bytes());
        bytes.put_u8(USER_PROPERTY);
        for text in [MARK_NAME, &value] {
            bytes.put_u16(u16::try_from(text.len()).expect("a mark is short"));
            bytes.put_slice(text.as_bytes());
        }
        Forwarded::parse(bytes.into()).expect("a user property may be repeated")
    }

    fn value(self, payload: &[u8]) -> String {
        let marked = payload.iter().copied();
        format!("{}-{:08x}", self.0, digest(marked.chain((payload.len() as u64).to_le_bytes())) >> 32)
    }
}

/// FNV-1a. Its results are stored, so it must not change.
pub fn digest(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_mark_does_not_match_a_payload_that_differs_at_its_end() {
        let mark = LoopMark("1");
        let mut payload = vec![0; 4096];
        let properties = mark.add_to(&Forwarded::default(), &payload);
        assert!(mark.is_on(&properties, &payload));
        payload[4095] = 1;
        assert!(!mark.is_on(&properties, &payload));
    }
}
