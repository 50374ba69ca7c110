//! The messages that the receiver of a webhook or the peer of a bridge has refused.
//!
//! The leader commits a copy of such a message before the report that releases it from the queue. The copies do not
//! count toward the tenant's quota, so they never displace a queued message. They have limits of their own.

use minicbor::{CborLen, Decode, Encode};

use crate::Position;

/// The maximum number of refused messages that one webhook or bridge sets aside. The oldest are evicted.
pub const SET_ASIDE_MESSAGES_MAX: u64 = 10_000; // limit: webhooks
/// Their maximum size, which does not count toward the tenant's quota.
pub const SET_ASIDE_BYTES_MAX: u64 = 16 * 1024 * 1024; // limit: webhooks
/// The maximum number of messages that one command sets aside, resends or discards.
pub const SET_ASIDE_BATCH_MAX: usize = 1000;

/// A message to set aside.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Refusal {
    /// The message.
    #[n(0)]
    pub source: RefusalSource,
    /// Why it was not delivered.
    #[n(1)]
    pub reason: String,
}

/// The place from which a refused message was read.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RefusalSource {
    /// This position of the queue.
    #[n(0)]
    Queue(#[n(0)] Position),
    /// The retained message of this topic.
    #[n(1)]
    Retained(#[n(0)] String),
}

/// Removes the first [`SET_ASIDE_BATCH_MAX`] messages in a range of positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetAsideRemoval {
    /// The start of the range.
    #[n(0)]
    pub first: Position,
    /// Its inclusive end.
    #[n(1)]
    pub last: Position,
    /// Whether the messages are added to the end of the queue.
    #[n(2)]
    pub resends: bool,
}

/// The totals of one webhook or bridge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct SetAsideTotals {
    /// The number of stored messages.
    #[n(0)]
    pub messages: u64,
    /// The bytes charged for them.
    #[n(1)]
    pub bytes: u64,
    /// A lower bound on their positions.
    #[n(2)]
    pub first: Position,
    /// An upper bound on their positions.
    #[n(3)]
    pub last: Position,
    /// The number of messages that were ever evicted, or were too large to store.
    #[n(4)]
    pub evicted: u64,
    /// The number of messages that were ever resent.
    #[n(5)]
    pub resent: u64,
}

/// A message that is set aside, under its original position.
#[derive(Debug, Encode, Decode, CborLen)]
pub(crate) struct SetAsideRow<'b> {
    /// The message, in wire format.
    #[cbor(b(0), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// When it expires, in ms.
    #[n(1)]
    pub(crate) expires: Option<u64>,
    #[b(2)]
    pub(crate) reason: &'b str,
}
