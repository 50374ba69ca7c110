//! Messages between Raft members, and the actions that a member requests from its driver.

use std::rc::Rc;

use revoq_lease::LeadershipProof;

use super::log::{LogEntry, LogPosition};
use crate::replica::StateSnapshot;

/// A message from one member to another.
#[derive(Clone, Debug)]
pub(crate) struct RaftMessage {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The sender's term or, in a pre-vote, the proposed term.
    pub(crate) term: u64,
    pub(crate) body: RaftMessageBody,
}

#[derive(Clone, Debug)]
pub(crate) enum RaftMessageBody {
    /// Requests a vote, or a pre-vote if `pre` is set.
    Vote {
        last: LogPosition,
        pre: bool,
    },
    Voted {
        granted: bool,
        pre: bool,
    },
    /// The entries that follow `previous`. A heartbeat has none.
    Append {
        previous: LogPosition,
        entries: Vec<LogEntry>,
        commit: u64,
        round: u64,
    },
    /// If `accepted`, the log matches and is durable up to `index`. Otherwise the entries were rejected, and
    /// the leader should retry after `index`.
    Appended {
        accepted: bool,
        index: u64,
        round: u64,
    },
    /// A snapshot that replaces compacted entries.
    Install(Rc<StateSnapshot>),
}

/// An action that the driver must perform for a member.
#[derive(Debug)]
pub(crate) enum RaftAction {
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
        outcome: Result<LeadershipProof, NoQuorum>,
    },
    /// Replace the state with a snapshot.
    Install(Rc<StateSnapshot>),
    /// Create a snapshot for a member and pass it to
    /// [`RaftMember::send_snapshot`](super::RaftMember::send_snapshot).
    CreateSnapshot {
        to: u64,
    },
}

/// No quorum confirmed the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoQuorum;
