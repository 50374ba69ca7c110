//! The requests and responses of the test's processes, one record per operation.

use std::fmt;

/// Nanoseconds since the start of the run, on one monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// Later than any other time. Used as the response time of an operation with an unknown outcome.
    pub const NEVER: Time = Time(u64::MAX);

    /// Adds `nanoseconds`, saturating.
    #[must_use]
    pub fn plus(self, nanoseconds: u64) -> Time {
        Time(self.0.saturating_add(nanoseconds))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Time::NEVER {
            return f.pad("never");
        }
        f.pad(&format!("{}.{:06}", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000))
    }
}

/// A state of a credential as administrators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Registered, never used.
    Inactive,
    /// In use.
    Active,
    /// Rejected until it is reactivated.
    Suspended,
    /// Rejected permanently.
    Revoked,
    /// Deleted.
    Gone,
}

impl State {
    /// All states.
    pub const ALL: [State; 5] =
        [State::Inactive, State::Active, State::Suspended, State::Revoked, State::Gone];

    /// Whether a credential in this state is rejected.
    #[must_use]
    pub fn is_denied(self) -> bool {
        self >= State::Suspended
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            State::Inactive => "inactive",
            State::Active => "active",
            State::Suspended => "suspended",
            State::Revoked => "revoked",
            State::Gone => "gone",
        })
    }
}

/// A change that an administrator requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Change {
    /// Rejects the credential until it is reactivated.
    Suspend,
    /// Ends a suspension.
    Reactivate,
    /// Rejects the credential permanently.
    Revoke,
    /// Removes the credential.
    Delete,
}

impl Change {
    /// All changes.
    pub const ALL: [Change; 4] = [Change::Suspend, Change::Reactivate, Change::Revoke, Change::Delete];
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Change::Suspend => "suspend",
            Change::Reactivate => "reactivate",
            Change::Revoke => "revoke",
            Change::Delete => "delete",
        })
    }
}

/// A set of broker nodes by number, 0 to 63. A node keeps its number when its process restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Brokers(pub u64);

impl Brokers {
    /// The set that contains only `broker`.
    ///
    /// # Panics
    /// If `broker` is above 63.
    #[must_use]
    pub fn one(broker: u16) -> Brokers {
        Brokers(1_u64.checked_shl(broker.into()).expect("a run has at most 64 brokers"))
    }

    /// Returns the union of two sets.
    #[must_use]
    pub fn and(self, others: Brokers) -> Brokers {
        Brokers(self.0 | others.0)
    }

    /// Whether the set contains `broker`.
    #[must_use]
    pub fn contains(self, broker: u16) -> bool {
        self.0 & Brokers::one(broker).0 != 0
    }
}

impl fmt::Display for Brokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries((0..64).filter(|broker| self.contains(*broker))).finish()
    }
}

/// The request of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A change of the credential's state.
    Change(Change),
    /// A linearizable read of the credential's state.
    Read,
    /// A wait for a revision to be effective everywhere. The record names the credential that it changed.
    Fence {
        /// The revision to wait for.
        revision: u64,
    },
    /// A connection attempt.
    Connect {
        /// The broker's number.
        broker: u16,
    },
    /// A publish on an existing session.
    Publish {
        /// The broker's number.
        broker: u16,
    },
    /// A ping on an existing session.
    Ping {
        /// The broker's number.
        broker: u16,
    },
}

/// The response to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No conclusive response. The operation may take effect at any time after its invocation, or never.
    Unknown,
    /// The operation had no effect and will have none.
    NotDone,
    /// The change was made.
    Done {
        /// The change's position in the log.
        revision: u64,
    },
    /// The state does not allow the change.
    Refused {
        /// The state that prevented the change.
        state: State,
    },
    /// The result of a read.
    Seen {
        /// The state that was read.
        state: State,
        /// The revision of the last change, or zero if not reported.
        changed: u64,
        /// The revision of the read, or zero if not reported.
        at: u64,
    },
    /// The fence is complete.
    Complete {
        /// The nodes whose lease and grace period were reported as expired.
        fenced: Brokers,
        /// The nodes for which no bound was reported to hold.
        unconfirmed: Brokers,
    },
    /// The fence ended, and some nodes had not confirmed.
    Incomplete,
    /// The connection was accepted, the message acknowledged or delivered, or the ping answered.
    Served,
    /// The connection was rejected, the message neither acknowledged nor delivered, or the session dead.
    Denied,
}

/// One operation. Its number is its index in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The issuing process. Each process runs one operation at a time.
    pub process: u32,
    /// The credential's number.
    pub credential: u32,
    /// The request.
    pub action: Action,
    /// The time of the request.
    pub invoked: Time,
    /// The time of the response, or [`HistoryTime::NEVER`] if the outcome is unknown.
    pub responded: Time,
    /// The response.
    pub outcome: Outcome,
}

impl Record {
    /// Whether this operation completed before `other` was invoked.
    #[must_use]
    pub fn precedes(&self, other: &Record) -> bool {
        self.responded < other.invoked
    }

    /// Whether this operation was concurrent with `other`.
    #[must_use]
    pub fn overlaps(&self, other: &Record) -> bool {
        !self.precedes(other) && !other.precedes(self)
    }
}

impl Outcome {
    /// A fence that every node confirmed.
    pub const CONFIRMED: Outcome = Outcome::Complete { fenced: Brokers(0), unconfirmed: Brokers(0) };
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Record { process, credential, invoked, responded, .. } = self;
        write!(f, "{invoked:>13} to {responded:>13}  process {process:<4} credential {credential:<4} ")?;
        match self.action {
            Action::Change(change) => write!(f, "{change}"),
            Action::Read => f.write_str("read"),
            Action::Fence { revision } => write!(f, "fence of {revision}"),
            Action::Connect { broker } => write!(f, "connect at broker {broker}"),
            Action::Publish { broker } => write!(f, "publish at broker {broker}"),
            Action::Ping { broker } => write!(f, "ping at broker {broker}"),
        }?;
        match self.outcome {
            Outcome::Unknown => f.write_str(": unknown"),
            Outcome::NotDone => f.write_str(": not done"),
            Outcome::Done { revision } => write!(f, ": done at {revision}"),
            Outcome::Refused { state } => write!(f, ": refused in state {state}"),
            Outcome::Seen { state, changed, at } => {
                write!(f, ": {state}, changed at {changed}, read at {at}")
            }
            Outcome::Complete { fenced, unconfirmed } => {
                f.write_str(": complete")?;
                [(fenced, "fenced"), (unconfirmed, "unconfirmed")]
                    .into_iter()
                    .filter(|(brokers, _)| *brokers != Brokers::default())
                    .try_for_each(|(brokers, how)| write!(f, ", {brokers} {how}"))
            }
            Outcome::Incomplete => f.write_str(": incomplete"),
            Outcome::Served => f.write_str(": served"),
            Outcome::Denied => f.write_str(": denied"),
        }
    }
}
