//! The rows of the replicated state.

use minicbor::{CborLen, Decode, Encode};
use revoq_credentials::Cause;
use revoq_rows::{ReadError, decode_row};

use crate::command::{ClientKey, Fingerprint, InFlightMessage};
use crate::events::ConnectionOrigin;
use crate::{Position, Process};

/// A client ID and its session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionRow {
    /// The position at which the session was created.
    #[n(0)]
    pub(crate) number: Position,
    /// The position of the latest claim.
    #[n(1)]
    pub(crate) claim: Position,
    /// The process that holds the connection, or `None` while the client is offline.
    #[n(2)]
    pub(crate) holder: Option<Process>,
    /// As in [`ClaimCommand`](crate::ClaimCommand).
    #[n(3)]
    pub(crate) expiry_s: u32,
    /// When the offline session expires, in ms. `None` means never.
    #[n(4)]
    pub(crate) expires_at: Option<u64>,
    /// The time under which the session is listed in the timer index.
    #[n(5)]
    pub(crate) due: Option<u64>,
    /// The credentials with which the client authenticated.
    #[n(6)]
    pub(crate) fingerprints: Vec<Fingerprint>,
    /// The will to publish unless the client reconnects in time.
    #[n(7)]
    pub(crate) will: Option<WillRow>,
    /// As in [`DetachCommand`](crate::DetachCommand).
    #[n(8)]
    pub(crate) streams_opened: u32,
    /// The sequence number of the latest claim command, so that a resent claim gets its result again.
    #[n(9)]
    pub(crate) command: u64,
    /// When the client went offline, in ms.
    #[n(10)]
    pub(crate) offline_since: Option<u64>,
    /// As in [`ClaimCommand`](crate::ClaimCommand).
    #[n(11)]
    pub(crate) origin: Option<ConnectionOrigin>,
    /// Recorded under [`UpgradeRule::LastDisconnects`](crate::UpgradeRule::LastDisconnects), and kept when the
    /// session is resumed.
    #[n(12)]
    pub(crate) disconnect: Option<DisconnectRow>,
    /// Its part of [`TenantUsage::session_bytes`](crate::quota::TenantUsage::session_bytes).
    #[n(13)]
    pub(crate) charge: Option<u64>,
}

impl SessionRow {
    /// Returns the last disconnect. A session that went offline before reasons were recorded has only its time.
    pub(crate) fn last_disconnect(&self) -> Option<DisconnectRow> {
        let unknown = |time| DisconnectRow {
            position: Position::START,
            time,
            reason: "unknown".to_owned(),
            detail: String::new(),
            cause: None,
        };
        self.disconnect.clone().or_else(|| self.offline_since.map(unknown))
    }
}

/// A stored [`LastDisconnect`](crate::query::LastDisconnect). A later disconnect compares as greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct DisconnectRow {
    /// Orders disconnects, because all commands of an entry have the same time.
    #[n(0)]
    pub(crate) position: Position,
    #[n(1)]
    pub(crate) time: u64,
    #[n(2)]
    pub(crate) reason: String,
    #[n(3)]
    pub(crate) detail: String,
    #[n(4)]
    pub(crate) cause: Option<Box<Cause>>,
}

/// A session that expired with queued messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ExpiredSession {
    /// The session's client ID.
    #[n(0)]
    pub client_id: String,
    /// When it expired, in milliseconds since the Unix epoch.
    #[n(1)]
    pub time: u64,
    /// Its Session Expiry Interval, in seconds.
    #[n(2)]
    pub expiry_s: u32,
    /// The number of messages that were discarded.
    #[n(3)]
    pub messages: u64,
    /// Whether there may have been more messages than were counted.
    #[n(4)]
    pub has_more: bool,
}

/// A will that has not fired yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WillRow {
    /// The message, in wire format. Empty if a connection without a will was taken over.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) message: Vec<u8>,
    /// The will delay, in seconds after the connection ends.
    #[n(1)]
    pub(crate) delay_s: u32,
    /// When the will fires, in ms. Set while the client is offline, or after a takeover.
    #[n(2)]
    pub(crate) due: Option<u64>,
    /// Set after a takeover under [`UpgradeRule::AuthorizeWills`](crate::UpgradeRule::AuthorizeWills): the
    /// session row then describes the new connection.
    #[n(3)]
    pub(crate) author: Option<WillAuthor>,
    /// Set if the takeover ended the session: the identifiers of the QoS 2 messages that it had received.
    #[n(4)]
    pub(crate) received: Option<Vec<u16>>,
}

/// The client that left a will.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct WillAuthor {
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
    pub(crate) author: Option<WillAuthor>,
    /// The message, in wire format.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub(crate) message: Vec<u8>,
}

/// A published will that has not yet reached the clients without a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct UnconfirmedWillRow<'b> {
    /// The name of the tenant.
    #[b(0)]
    pub(crate) tenant: &'b str,
    /// The message, in wire format.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// When the will was published, in ms.
    #[n(2)]
    pub(crate) since: u64,
    /// Recorded under [`UpgradeRule::Ordering`](crate::UpgradeRule::Ordering).
    #[n(3)]
    pub(crate) author: Option<ClientKey>,
}

/// The delivery progress of a persistent session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DeliveryProgressRow {
    /// As in [`SessionRow`]. Commands that carry another claim are rejected.
    #[n(0)]
    pub(crate) claim: Position,
    /// All messages up to this position are finished.
    #[n(1)]
    pub(crate) floor: Position,
    /// Finished messages above the floor that are still queued for other sessions, in order.
    #[n(2)]
    pub(crate) finished: Vec<Position>,
    /// Messages in flight to the client, in order.
    #[n(3)]
    pub(crate) exchanges: Vec<InFlightMessage>,
    /// The session's shared subscriptions, by [`crate::SubscribeCommand::group`], with its queue
    /// in each.
    #[n(4)]
    pub(crate) groups: Vec<(u64, Position)>,
    /// The claim of the connection that was taken over. Its node may still report progress until the new
    /// connection sends its first report.
    #[n(5)]
    pub(crate) previous_claim: Option<Position>,
    /// Recorded under [`UpgradeRule::Quotas`](crate::UpgradeRule::Quotas).
    #[n(6)]
    pub(crate) activity: Option<ConsumerActivity>,
    /// The position and length of each in-flight message that has a copy. Absent if there is none.
    #[n(7)]
    pub(crate) copies: Option<Vec<(Position, u64)>>,
    /// Recorded under [`UpgradeRule::IncrementalMaintenance`](crate::UpgradeRule::IncrementalMaintenance).
    #[n(8)]
    pub(crate) tally: Option<SessionTally>,
}

/// A session's contribution to its tenant's [`OfflineSessionCounts`](crate::quota::OfflineSessionCounts).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionTally {
    #[n(0)]
    pub(crate) subscriptions: u64,
    #[n(1)]
    pub(crate) is_offline: bool,
}

impl DeliveryProgressRow {
    /// Decodes only the claim, because the lists that follow it may be long.
    pub(crate) fn decode_claim(key: &[u8], bytes: &[u8]) -> Result<Position, ReadError> {
        let mut decoder = minicbor::Decoder::new(bytes);
        let claim = decoder.array().and_then(|_| decoder.decode());
        // Decoding the whole row gives an error that names the key.
        claim.or_else(|_| decode_row(key, bytes).map(|row: DeliveryProgressRow| row.claim))
    }
}

/// Whether a persistent session consumes its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ConsumerActivity {
    #[n(0)]
    Offline,
    /// When the client connected or last finished a message, in ms.
    #[n(1)]
    At(#[n(0)] u64),
}

/// A subscription of a persistent session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SubscriptionRow {
    /// The subscription options and identifier, in wire format.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub(crate) terms: Vec<u8>,
    /// The number of the filter, or `None` if no messages are queued for the subscription.
    #[n(1)]
    pub(crate) filter: Option<Position>,
    /// The subscription receives the messages after this position.
    #[n(2)]
    pub(crate) since: Position,
    /// As in [`SubscribeCommand`](crate::SubscribeCommand): the filter is a shared subscription, and the
    /// queue belongs to this member.
    #[n(3)]
    pub(crate) group: Option<u64>,
    /// Retained messages after this topic have yet to be read for the subscription.
    #[n(4)]
    pub(crate) reads_after: Option<String>,
    /// The queue of the retained messages that were read, if there were any.
    #[n(5)]
    pub(crate) fetched: Option<Position>,
    /// The queue's counts of evicted and rejected messages at the time when the session subscribed. Absent if
    /// both counts were 0.
    #[n(6)]
    pub(crate) drops_before: Option<(u64, u64)>,
    /// Its part of [`TenantUsage::session_bytes`](crate::quota::TenantUsage::session_bytes).
    #[n(7)]
    pub(crate) charge: Option<u64>,
}

/// A shared subscription with persistent members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SharedSubscriptionRow {
    /// The whole filter.
    #[n(0)]
    pub(crate) filter: String,
    /// The number of persistent members.
    #[n(1)]
    pub(crate) members: u32,
    /// The number of those members that are connected.
    #[n(2)]
    pub(crate) present: u32,
    /// The queue that received the last message.
    #[n(3)]
    pub(crate) last: Position,
    /// While the messages of offline members are being redistributed, the queue after which to continue.
    #[n(4)]
    pub(crate) redistribute_after: Option<Position>,
}

/// A queue. It belongs to a filter with persistent subscribers or to one member of a shared subscription, or
/// it holds the retained messages that were read for a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct QueueRow {
    /// The number of the queue. A filter gets a new number if it is subscribed to again after its last
    /// subscriber left.
    #[n(0)]
    pub(crate) number: Position,
    /// The number of subscribed sessions. Zero means that the member has left, and its messages must be
    /// redistributed.
    #[n(1)]
    pub(crate) subscribers: u64,
    /// The subscribed session, if there is only one.
    #[n(2)]
    pub(crate) only: Option<Position>,
    /// The total number of messages ever enqueued.
    #[n(3)]
    pub(crate) count: u64,
    /// A lower bound on the position of the oldest queued message.
    #[n(4)]
    pub(crate) first: Position,
    /// The number of messages enqueued before `first`.
    #[n(5)]
    pub(crate) before: u64,
    /// Added at the first use of the queue under [`UpgradeRule::Quotas`](crate::UpgradeRule::Quotas).
    #[n(6)]
    pub(crate) counters: Option<QueueCounters>,
}

impl QueueRow {
    /// The session of the member that owns this queue. `None` for a former member, whose queue no longer
    /// holds messages that its client may have received.
    pub(crate) fn member(&self) -> Option<Position> {
        self.only.filter(|_| self.subscribers > 0)
    }
}

/// The byte counts and drops of a queue. See [`crate::backlog`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct QueueCounters {
    /// The total bytes ever charged to the queue.
    #[n(0)]
    pub(crate) bytes: u64,
    /// The bytes charged before [`QueueRow::first`].
    #[n(1)]
    pub(crate) bytes_before: u64,
    /// The number of messages enqueued before bytes were counted.
    #[n(2)]
    pub(crate) uncounted: u64,
    /// The estimated bytes of each of those messages.
    #[n(3)]
    pub(crate) estimate: u64,
    #[n(4)]
    pub(crate) evicted: u64,
    #[n(5)]
    pub(crate) rejected: u64,
}

/// The sequence numbers of the recently rejected publishes of a broker process.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RejectedPublishesRow {
    #[n(0)]
    pub(crate) process: Process,
    /// Inclusive ranges, in order.
    #[n(1)]
    pub(crate) runs: Vec<(u64, u64)>,
    /// Rejections up to this number are no longer listed.
    #[n(2)]
    pub(crate) forgotten: u64,
}

/// A queued message.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, CborLen)]
pub(crate) struct MessageRow<'b> {
    /// The persistent session that published it, or [`Position::START`].
    #[n(0)]
    pub(crate) publisher: Position,
    /// The queues that reference it.
    #[n(1)]
    pub(crate) filters: Vec<QueueMembership>,
    /// The message, in wire format.
    #[cbor(b(2), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// When it expires, in ms. `None` means never.
    #[n(3)]
    pub(crate) expires: Option<u64>,
    /// For a copy of a retained message, the number of the filter whose new subscription it is for.
    #[n(4)]
    pub(crate) retained_for: Option<Position>,
}

/// A message's membership in the queue of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, CborLen)]
pub(crate) struct QueueMembership {
    /// The number of the filter.
    #[n(0)]
    pub(crate) filter: Position,
    /// The filter's sole subscriber when the message arrived, if any. No other session needs this queue
    /// entry.
    #[n(1)]
    pub(crate) only: Option<Position>,
}

/// The retained message of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, CborLen)]
pub(crate) struct RetainedRow<'b> {
    /// The position of the message in the log.
    #[n(0)]
    pub(crate) position: Position,
    /// The message, in wire format.
    #[cbor(b(1), with = "minicbor::bytes")]
    pub(crate) message: &'b [u8],
    /// As in [`MessageRow`].
    #[n(2)]
    pub(crate) expires: Option<u64>,
}

/// A credential that is no longer valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PurgedCredentialRow {
    /// The revision that invalidated the credential. Clients accepted at an earlier revision must be
    /// evaluated again.
    #[n(0)]
    pub(crate) revision: u64,
    /// When this row may be deleted, in ms.
    #[n(1)]
    pub(crate) until: u64,
}

/// The number of filters of each shape that a tenant's persistent sessions use. See [`crate::topics`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FilterShapesRow {
    #[n(0)]
    pub(crate) shapes: Vec<(String, u64)>,
}

/// The current process of a broker node, whose commands are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeRow {
    #[n(0)]
    pub(crate) process: Process,
    /// The sequence number of its last applied command.
    #[n(1)]
    pub(crate) last: u64,
    /// The previous process, and the sequence number of its last applied command.
    #[n(2)]
    pub(crate) previous: Option<(Process, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_rows_are_decoded_with_and_without_the_offline_time() {
        let mut session = SessionRow {
            charge: None,
            number: Position(1),
            claim: Position(2),
            holder: None,
            expiry_s: 3,
            expires_at: Some(4),
            due: Some(4),
            fingerprints: Vec::new(),
            will: None,
            streams_opened: 5,
            command: 6,
            offline_since: None,
            origin: None,
            disconnect: None,
        };
        for (offline_since, fields) in [(None, 10), (Some(7), 11)] {
            session.offline_since = offline_since;
            let row = revoq_rows::encode(&session);
            assert_eq!(row[0], 0x80 + fields, "the length of the CBOR array");
            assert_eq!(decode_row(b"S", &row), Ok(session.clone()));
        }
    }
}
