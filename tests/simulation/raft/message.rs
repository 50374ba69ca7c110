//! Messages between Raft members, and the actions that a member requests from its driver.

use std::rc::Rc;

use revoq_lease::Proof;

use super::log::{Entry, Position};
use crate::replica::Image;

/// A message from one member to another.
#[derive(Clone, Debug)]
pub(crate) struct RaftMessage {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The sender's term or, in a pre-vote, the proposed term.
    pub(crate) term: u64,
    pub(crate) body: Body,
}

#[derive(Clone, Debug)]
pub(crate) enum Body {
    /// Requests a vote, or a pre-vote if `pre` is set.
    Vote {
        last: Position,
        pre: bool,
    },
    Voted {
        granted: bool,
        pre: bool,
    },
    /// The entries that follow `previous`. A heartbeat has none.
    Append {
        previous: Position,
        entries: Vec<Entry>,
        commit: u64,
        round: u64,
    },
    /// If `accepted`, the log matches and is durable up to `index`. Otherwise the entries were rejected, and
    /// the leader should retry after `index`.
    Appended {
        taken: bool,
        index: u64,
        round: u64,
    },
    /// A snapshot that replaces compacted entries.
    Install(Rc<Image>),
}

/// An action that the driver must perform for a member.
#[derive(Debug)]
pub(crate) enum Output {
    Send(RaftMessage),
    /// Write the entries up to `upto` to disk, then call [`RaftMember::flushed`](super::RaftMember::flushed).
    Flush {
        upto: u64,
        generation: u64,
    },
    /// The leader has committed the entries up to `upto`.
    Committed {
        upto: u64,
    },
    /// A read has finished, either with a quorum's confirmation of leadership or without one.
    Read {
        read: u64,
        outcome: Result<Proof, NoQuorum>,
    },
    /// Replace the state with a snapshot.
    Install(Rc<Image>),
    /// Create a snapshot for a member and pass it to
    /// [`RaftMember::send_snapshot`](super::RaftMember::send_snapshot).
    Image {
        to: u64,
    },
}

/// No quorum confirmed the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoQuorum;
