//! What happened, for the promises that are held against it.

use std::rc::Rc;

use bytes::Bytes;
use revoq_message_log::{Applied, Position};

#[derive(Clone, Debug)]
#[expect(dead_code, reason = "some fields are there for who reads a trace")]
pub(super) enum Fact {
    /// An entry is committed.
    Committed { index: u64, entry: Bytes, applied: Rc<Applied> },
    /// A client has its session, and CONNACK leaves.
    Connected { link: u64, client: usize, session: Position, claim: Position },
    /// A connection has ended at its node.
    Ended { link: u64, client: usize, is_goodbye: bool },
    /// PUBLISH comes to a node.
    Came { letter: u64, client: usize },
    /// A node says that no kept session wants a topic.
    Trusted { node: u8, tenant: &'static str, topic: &'static str },
    /// PUBACK or PUBREC comes to the publisher.
    Acknowledged { letter: u64 },
    /// SUBACK leaves.
    Subscribed { session: Position, claim: Position, client: usize, topic: u8 },
    /// UNSUBSCRIBE comes to a node.
    Unsubscribed { session: Position, claim: Position, client: usize, topic: u8 },
    /// A client has a message that it did not know by its identifier.
    Delivered { client: usize, letter: u64, qos: u8 },
}
