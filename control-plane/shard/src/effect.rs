//! What comes of commands, beside rows. The leader acts on it; the other replicas don't.

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::{Position, Process};

/// Something that somebody must hear of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// A command was applied, or refused.
    Answer {
        /// Whose command; `None`: the leader's own, or an administrator's.
        to: Option<Process>,
        /// Its number.
        number: u64,
        /// Where it stands in the log.
        position: Position,
        /// What came of it.
        outcome: Outcome,
    },
    /// A batch begins behind commands that never came: they are to be sent again, from this number on.
    Gap {
        /// Whose batch.
        to: Process,
        /// The number that was expected.
        expected: u64,
    },
    /// A message waits for kept sessions: those that are connected are to get it.
    Stored {
        /// Which message.
        position: Position,
        /// The session that published it; [`Position::START`] if none that is kept did.
        publisher: Position,
        /// The numbers of the filters that match it.
        filters: Vec<Position>,
        /// In the wire form of `revoq-message`.
        message: Bytes,
    },
    /// Kept sessions want a filter now, or don't any more.
    Interest {
        /// The name of the tenant.
        tenant: String,
        /// The topic filter.
        filter: String,
        /// Whether they do.
        is_wanted: bool,
    },
    /// A shared subscription has so many members whose sessions are kept.
    Members {
        /// The name of the tenant.
        tenant: String,
        /// The whole topic filter.
        filter: String,
        /// All of them, ...
        members: u32,
        /// ... and those that are connected.
        present: u32,
    },
    /// Another connection has taken the client id.
    TakenOver {
        /// Where the one before is.
        from: Process,
        /// Where that was claimed.
        claim: Position,
    },
    /// The node of a connection that was taken over has said everything about it. Where that was claimed.
    Parted(Position),
    /// The will at this position awaits [`Command::DecideWills`](crate::Command::DecideWills). Repeated before the answer to each claim
    /// of its client id until then.
    WillPending(Position),
    /// These wills are no longer pending.
    WillsDecided(Vec<Position>),
    /// The will of a client that is gone. Kept sessions have it; a broker node is to publish it to all others.
    Will {
        /// The name of the tenant.
        tenant: String,
        /// Where it stands in the log.
        position: Position,
        /// In the wire form of `revoq-message`.
        message: Bytes,
    },
}

/// What came of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    /// It is done, and there is nothing to say about it.
    #[n(0)]
    Done,
    /// The client id is that connection's.
    #[n(1)]
    Claimed {
        /// The number of the session.
        #[n(0)]
        session: Position,
        /// The number of this claim.
        #[n(1)]
        claim: Position,
        /// It goes on: its subscriptions and messages are there.
        #[n(2)]
        is_present: bool,
    },
    /// The credentials of the client have changed since it was let in: it is to be judged again.
    #[n(2)]
    JudgeAgain,
    /// The subscription is there.
    #[n(3)]
    Subscribed {
        /// The number of its filter; `None`: no messages wait for it.
        #[n(0)]
        filter: Option<Position>,
        /// The client was not subscribed to it before.
        #[n(1)]
        is_new: bool,
        /// Messages that are published from here on come. The answer may leave when every node knows.
        #[n(2)]
        since: Position,
    },
    /// The subscription is gone; whether there was one.
    #[n(4)]
    Unsubscribed(#[n(0)] bool),
    /// The message is stored as far as it must be; whether somebody kept wants it. Of one that is retained, the answer's position
    /// orders it among those of its topic.
    #[n(5)]
    Published(#[n(0)] bool),
    /// Another connection has the session now.
    #[n(6)]
    TakenOver,
    /// A limit of the tenant.
    #[n(7)]
    Full,
    /// Nothing came of it: this release does not know the command, or it makes no sense.
    #[n(8)]
    Unknown,
    /// The leader: there is more to be done. The same command again does it.
    #[n(9)]
    More,
}
