//! The results of commands other than row writes. Only the leader acts on them.

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::{ClientKey, Position, Process};

/// An event that the leader must act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// A command was applied or rejected.
    Answer {
        /// The sender of the command, or `None` for the leader or an administrator.
        to: Option<Process>,
        /// The sequence number of the command.
        number: u64,
        /// The position of the command in the log.
        position: Position,
        /// The result of the command.
        outcome: Outcome,
    },
    /// Commands before this batch are missing. The sender must resend from the expected number.
    Gap {
        /// The sender of the batch.
        to: Process,
        /// The number that was expected.
        expected: u64,
    },
    /// A message was queued for persistent sessions, and must be delivered to those that are connected.
    Stored {
        /// The position of the message.
        position: Position,
        /// The publisher's session, or [`Position::START`] if it is not persistent.
        publisher: Position,
        /// The numbers of the filters that match it.
        filters: Vec<Position>,
        /// The message, in the `revoq-message` wire format.
        message: Bytes,
    },
    /// A filter gained its first persistent subscriber, or lost its last persistent subscriber.
    Interest {
        /// The name of the tenant.
        tenant: String,
        /// The topic filter.
        filter: String,
        /// Whether any persistent session subscribes to the filter.
        is_wanted: bool,
    },
    /// The current counts of a shared subscription's persistent members.
    Members {
        /// The name of the tenant.
        tenant: String,
        /// The whole topic filter.
        filter: String,
        /// The number of persistent members.
        members: u32,
        /// The number of those members that are connected.
        present: u32,
    },
    /// Another connection has taken over the client ID.
    TakenOver {
        /// The process that holds the previous connection.
        from: Process,
        /// The position of the previous connection's claim.
        claim: Position,
    },
    /// The takeover of a connection has ended, with or without its node's final report. Holds the position of
    /// that connection's claim.
    Parted(Position),
    /// The response that follows, to a claim of this client, must wait for [`Effect::HandoverEnded`].
    HandoverPending(ClientKey),
    /// Nothing that this client's earlier connections have caused is outstanding.
    HandoverEnded(ClientKey),
    /// The will at this position awaits [`crate::LogCommand::DecideWills`].
    WillPending(Position),
    /// The entry dropped messages of a tenant because of a quota or low disk space.
    Dropped {
        /// The name of the tenant.
        tenant: String,
        /// The number of messages evicted, counted once for each queue.
        evicted: u64,
        /// The number of messages that were not queued or not retained.
        rejected: u64,
    },
    /// A will or an [event](crate::events) was published to persistent sessions. A broker node must publish it
    /// to all other subscribers.
    Will {
        /// The client that left the will, if it is known.
        author: Option<ClientKey>,
        /// The name of the tenant.
        tenant: String,
        /// The position of the will in the log.
        position: Position,
        /// The message, in the `revoq-message` wire format.
        message: Bytes,
    },
}

/// The result of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// The command succeeded and has no result.
    #[n(0)]
    Done,
    /// The connection now owns the client ID.
    #[n(1)]
    Claimed {
        /// The number of the session.
        #[n(0)]
        session: Position,
        /// The number of this claim.
        #[n(1)]
        claim: Position,
        /// Whether an existing session was resumed, with its subscriptions and messages.
        #[n(2)]
        is_present: bool,
    },
    /// The client's credentials have changed since it was accepted, so it must be evaluated again.
    #[n(2)]
    JudgeAgain,
    /// The subscription is stored.
    #[n(3)]
    Subscribed {
        /// The number of its filter, or `None` if no messages are queued for the subscription.
        #[n(0)]
        filter: Option<Position>,
        /// Whether the client was not already subscribed to the filter.
        #[n(1)]
        is_new: bool,
        /// Messages published after this position are delivered. The response may be sent once the filter has
        /// been announced to every node.
        #[n(2)]
        since: Position,
    },
    /// The subscription is removed. Holds whether it existed.
    #[n(4)]
    Unsubscribed(#[n(0)] bool),
    /// The message is stored as required. Holds whether a persistent session subscribes to it. For a retained
    /// message, the position in the response orders it among the messages of its topic.
    #[n(5)]
    Published(#[n(0)] bool),
    /// Another connection now holds the session.
    #[n(6)]
    TakenOver,
    /// A tenant's limit was reached, or a replica is low on disk space.
    #[n(7)]
    Full,
    /// The command had no effect: it is invalid, or unknown to this release.
    #[n(8)]
    Unknown,
    /// A leader command has more work to do, and must be submitted again.
    #[n(9)]
    More,
    /// The claim had no effect, because another connection may be newer. The node repeats it without
    /// [`yields_after`](crate::ClaimCommand::yields_after) if its own client is still connected.
    #[n(10)]
    Contested,
    /// The claim had no effect, because it exceeds [`connections_max`](crate::ClaimCommand::connections_max).
    #[n(11)]
    TooManyConnections,
    /// The claim had no effect, because its session has many shared subscriptions and the entry has no room left for them.
    /// Holds its [work](crate::LogCommand::work), with which the node submits it again.
    #[n(12)]
    Deferred(#[n(0)] u32),
}
