//! The rows of the state.

use minicbor::{Decode, Encode};

use crate::command::{Exchange, Fingerprint};
use crate::{Position, Process};

/// A client id and its session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionRow {
    /// Where the session began.
    #[n(0)]
    pub(crate) number: Position,
    /// Where it was claimed last.
    #[n(1)]
    pub(crate) claim: Position,
    /// Who has the client's connection; `None` while it is away.
    #[n(2)]
    pub(crate) holder: Option<Process>,
    /// As in [`Claim`](crate::Claim).
    #[n(3)]
    pub(crate) expiry_s: u32,
    /// While the client is away: when the session ends, ms. `None`: never.
    #[n(4)]
    pub(crate) ends: Option<u64>,
    /// Under which time it stands among what is due.
    #[n(5)]
    pub(crate) due: Option<u64>,
    /// Of its client's credentials.
    #[n(6)]
    pub(crate) fingerprints: Vec<Fingerprint>,
    /// What is to be published if the client does not come back in time.
    #[n(7)]
    pub(crate) will: Option<WillRow>,
    /// As in [`Detach`](crate::Detach).
    #[n(8)]
    pub(crate) streams_opened: u32,
    /// The number of the command that claimed it last, so that its process may ask again what came of it.
    #[n(9)]
    pub(crate) command: u64,
    /// While the client is away: since when, ms.
    #[n(10)]
    pub(crate) away: Option<u64>,
}

/// A will that waits.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WillRow {
    /// In the wire form.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) message: Vec<u8>,
    /// Seconds from the end of the connection on.
    #[n(1)]
    pub(crate) delay_s: u32,
    /// When it is published, ms: while the client is away, or once another connection has taken its place.
    #[n(2)]
    pub(crate) due: Option<u64>,
    /// Set after a takeover under [`Rule::AuthorizeWills`](crate::Rule::AuthorizeWills): the session row then describes the new connection.
    #[n(3)]
    pub(crate) author: Option<Author>,
}

/// The client that left a will.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Author {
    /// The name of its device; empty for an anonymous client.
    #[n(0)]
    pub device: String,
    /// The client identifier.
    #[n(1)]
    pub client_id: String,
    /// The credentials with which it authenticated.
    #[n(2)]
    pub fingerprints: Vec<Fingerprint>,
}

/// A will that has fired and awaits authorization.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PendingWillRow {
    #[n(0)]
    pub(crate) tenant: String,
    /// As in [`WillRow`].
    #[n(1)]
    pub(crate) author: Option<Author>,
    /// In the wire form.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub(crate) message: Vec<u8>,
}

/// A will that is published, and that clients without a kept session have not got yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SpokenRow<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub(crate) tenant: &'b str,
    /// In the wire form.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// Since when, ms.
    #[n(2)]
    pub(crate) since: u64,
}

/// How far a kept session has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ProgressRow {
    /// As in [`SessionRow`]: who names another claim is not heard.
    #[n(0)]
    pub(crate) claim: Position,
    /// Everything up to here is done with.
    #[n(1)]
    pub(crate) floor: Position,
    /// So are these, which stand above it and still wait for others; in order.
    #[n(2)]
    pub(crate) finished: Vec<Position>,
    /// Messages on their way to the client, in order.
    #[n(3)]
    pub(crate) exchanges: Vec<Exchange>,
    /// The shared subscriptions of which it is a member, by [`Subscribe::group`](crate::Subscribe::group), and its queue in each.
    #[n(4)]
    pub(crate) groups: Vec<(u64, Position)>,
    /// The claim whose connection was taken over, until the next one has said something: its node may still say how far the client has
    /// come.
    #[n(5)]
    pub(crate) before: Option<Position>,
}

/// A subscription of a kept session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SubscriptionRow {
    /// In the wire form.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) terms: Vec<u8>,
    /// The number of the filter; `None`: no messages wait for it.
    #[n(1)]
    pub(crate) filter: Option<Position>,
    /// Messages after this one are the session's.
    #[n(2)]
    pub(crate) since: Position,
    /// As in [`Subscribe`](crate::Subscribe): the filter is a shared subscription, and the queue is this member's own.
    #[n(3)]
    pub(crate) group: Option<u64>,
    /// Retained messages behind this topic are still to be read for it.
    #[n(4)]
    pub(crate) reads_after: Option<String>,
    /// The queue of those that were read, once there were any.
    #[n(5)]
    pub(crate) fetched: Option<Position>,
}

/// A shared subscription with members whose sessions are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct GroupRow {
    /// The whole filter.
    #[n(0)]
    pub(crate) filter: String,
    /// Its members, ...
    #[n(1)]
    pub(crate) members: u32,
    /// ... and how many of them are connected.
    #[n(2)]
    pub(crate) present: u32,
    /// The queue into which the last message went.
    #[n(3)]
    pub(crate) last: Position,
    /// While messages are to go from members that are away to others: behind which queue that goes on.
    #[n(4)]
    pub(crate) passing_on: Option<Position>,
}

/// A filter to which kept sessions subscribe, and its queue; or a member of a shared subscription, and its own queue.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FilterRow {
    /// Its number. One that is subscribed to again after everybody had left has another.
    #[n(0)]
    pub(crate) number: Position,
    /// Sessions that subscribe to it. None: the member has left, and others are to get what it had.
    #[n(1)]
    pub(crate) subscribers: u64,
    /// The session, while it is the only one.
    #[n(2)]
    pub(crate) only: Option<Position>,
    /// Messages that ever came into the queue.
    #[n(3)]
    pub(crate) count: u64,
    /// Where the queue begins, at the earliest, ...
    #[n(4)]
    pub(crate) first: Position,
    /// ... and how many had come before.
    #[n(5)]
    pub(crate) before: u64,
}

/// A message that waits.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct MessageRow<'b> {
    /// The kept session that published it, or [`Position::START`].
    #[n(0)]
    pub(crate) publisher: Position,
    /// In whose queues it stands.
    #[n(1)]
    pub(crate) filters: Vec<Queued>,
    /// In the wire form.
    #[cbor(b(2), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// When it expires, ms. `None`: never.
    #[n(3)]
    pub(crate) expires: Option<u64>,
    /// It was retained, and is for a new subscription to the filter with this number.
    #[n(4)]
    pub(crate) retained_for: Option<Position>,
}

/// That a message stands in the queue of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Queued {
    /// The number of the filter.
    #[n(0)]
    pub(crate) filter: Position,
    /// The only session that subscribed to it when the message came: nobody else needs the message.
    #[n(1)]
    pub(crate) only: Option<Position>,
}

/// The last message with RETAIN of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RetainedRow<'b> {
    /// Where it stands in the log.
    #[n(0)]
    pub(crate) position: Position,
    /// In the wire form.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// As in [`MessageRow`].
    #[n(2)]
    pub(crate) expires: Option<u64>,
}

/// A credential that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PurgedRow {
    /// At which revision: who was let in before is judged again.
    #[n(0)]
    pub(crate) revision: u64,
    /// When this may be forgotten, ms.
    #[n(1)]
    pub(crate) until: u64,
}

/// Which filters a tenant's kept sessions use, by their [shape](crate::topics): how many of each.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ShapesRow {
    #[n(0)]
    pub(crate) shapes: Vec<(String, u64)>,
}

/// What a tenant has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sums {
    /// Sessions, with those whose clients are connected.
    #[n(0)]
    pub sessions: u64,
    /// Messages that wait.
    #[n(1)]
    pub queued: u64,
    /// Their bytes.
    #[n(2)]
    pub queued_bytes: u64,
    /// Retained messages.
    #[n(3)]
    pub retained: u64,
    /// Their bytes.
    #[n(4)]
    pub retained_bytes: u64,
    /// Messages that ever made way, or found no room.
    #[n(5)]
    pub dropped: u64,
    /// Messages that ever expired while they waited.
    #[n(6)]
    pub expired: u64,
}

/// The process of a broker node that is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeRow {
    #[n(0)]
    pub(crate) process: Process,
    /// The number of its last command that was applied.
    #[n(1)]
    pub(crate) last: u64,
    /// The same of the process that was served before.
    #[n(2)]
    pub(crate) before: Option<(Process, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_from_before_they_told_since_when_they_wait_are_read() {
        let mut session = SessionRow {
            number: Position(1),
            claim: Position(2),
            holder: None,
            expiry_s: 3,
            ends: Some(4),
            due: Some(4),
            fingerprints: Vec::new(),
            will: None,
            streams_opened: 5,
            command: 6,
            away: None,
        };
        for (away, fields) in [(None, 10), (Some(7), 11)] {
            session.away = away;
            let row = revoq_rows::encode(&session);
            assert_eq!(row[0], 0x80 + fields, "a list of so many fields");
            assert_eq!(revoq_rows::decode_row(b"S", &row), Ok(session.clone()));
        }
    }
}
