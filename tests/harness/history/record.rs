//! The requests and responses of the test's processes, one record per operation.

use std::fmt;

/// Nanoseconds since the start of the run, on one monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HistoryTime(pub u64);

impl HistoryTime {
    /// Later than any other time. Used as the response time of an operation with an unknown outcome.
    pub const NEVER: HistoryTime = HistoryTime(u64::MAX);

    /// Adds `nanoseconds`, saturating.
    #[must_use]
    pub fn plus(self, nanoseconds: u64) -> HistoryTime {
        HistoryTime(self.0.saturating_add(nanoseconds))
    }
}

impl fmt::Display for HistoryTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == HistoryTime::NEVER {
            return f.pad("never");
        }
        f.pad(&format!("{}.{:06}", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000))
    }
}

/// A state of a credential as administrators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CredentialState {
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

impl CredentialState {
    /// All states.
    pub const ALL: [CredentialState; 5] = [
        CredentialState::Inactive,
        CredentialState::Active,
        CredentialState::Suspended,
        CredentialState::Revoked,
        CredentialState::Gone,
    ];

    /// Whether a credential in this state is rejected.
    #[must_use]
    pub fn is_denied(self) -> bool {
        self >= CredentialState::Suspended
    }
}

impl fmt::Display for CredentialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            CredentialState::Inactive => "inactive",
            CredentialState::Active => "active",
            CredentialState::Suspended => "suspended",
            CredentialState::Revoked => "revoked",
            CredentialState::Gone => "gone",
        })
    }
}

/// A change that an administrator requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StateChange {
    /// Rejects the credential until it is reactivated.
    Suspend,
    /// Ends a suspension.
    Reactivate,
    /// Rejects the credential permanently.
    Revoke,
    /// Removes the credential.
    Delete,
}

impl StateChange {
    /// All changes.
    pub const ALL: [StateChange; 4] =
        [StateChange::Suspend, StateChange::Reactivate, StateChange::Revoke, StateChange::Delete];
}

impl fmt::Display for StateChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            StateChange::Suspend => "suspend",
            StateChange::Reactivate => "reactivate",
            StateChange::Revoke => "revoke",
            StateChange::Delete => "delete",
        })
    }
}

/// A set of broker nodes by number, 0 to 63. A node keeps its number when its process restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerSet(pub u64);

impl BrokerSet {
    /// The set that contains only `broker`.
    ///
    /// # Panics
    /// If `broker` is above 63.
    #[must_use]
    pub fn one(broker: u16) -> BrokerSet {
        BrokerSet(1_u64.checked_shl(broker.into()).expect("a run has at most 64 brokers"))
    }

    /// Returns the union of two sets.
    #[must_use]
    pub fn and(self, others: BrokerSet) -> BrokerSet {
        BrokerSet(self.0 | others.0)
    }

    /// Whether the set contains `broker`.
    #[must_use]
    pub fn contains(self, broker: u16) -> bool {
        self.0 & BrokerSet::one(broker).0 != 0
    }
}

impl fmt::Display for BrokerSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries((0..64).filter(|broker| self.contains(*broker))).finish()
    }
}

/// The request of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationRequest {
    /// A change of the credential's state.
    StateChange(StateChange),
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
pub enum OperationOutcome {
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
        state: CredentialState,
    },
    /// The result of a read.
    Seen {
        /// The state that was read.
        state: CredentialState,
        /// The revision of the last change, or zero if not reported.
        changed: u64,
        /// The revision of the read, or zero if not reported.
        at: u64,
    },
    /// The fence is complete.
    Complete {
        /// The nodes whose lease and grace period were reported as expired.
        fenced: BrokerSet,
        /// The nodes for which no bound was reported to hold.
        unconfirmed: BrokerSet,
    },
    /// The fence ended, and some nodes had not confirmed.
    Incomplete,
    /// The connection was accepted, the message was acknowledged or delivered, or the ping was answered.
    Served,
    /// The connection was rejected, the message was neither acknowledged nor delivered, or the session had
    /// ended.
    Denied,
}

/// One operation. Its number is its index in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationRecord {
    /// The issuing process. Each process runs one operation at a time.
    pub process: u32,
    /// The credential's number.
    pub credential: u32,
    /// The request.
    pub action: OperationRequest,
    /// The time of the request.
    pub invoked: HistoryTime,
    /// The time of the response, or [`HistoryTime::NEVER`] if the outcome is unknown.
    pub responded: HistoryTime,
    /// The response.
    pub outcome: OperationOutcome,
}

impl OperationRecord {
    /// Whether this operation completed before `other` was invoked.
    #[must_use]
    pub fn precedes(&self, other: &OperationRecord) -> bool {
        self.responded < other.invoked
    }

    /// Whether this operation was concurrent with `other`.
    #[must_use]
    pub fn overlaps(&self, other: &OperationRecord) -> bool {
        !self.precedes(other) && !other.precedes(self)
    }
}

impl OperationOutcome {
    /// A fence that every node confirmed.
    pub const CONFIRMED: OperationOutcome =
        OperationOutcome::Complete { fenced: BrokerSet(0), unconfirmed: BrokerSet(0) };
}

impl fmt::Display for OperationRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OperationRecord { process, credential, invoked, responded, .. } = self;
        write!(f, "{invoked:>13} to {responded:>13}  process {process:<4} credential {credential:<4} ")?;
        match self.action {
            OperationRequest::StateChange(change) => write!(f, "{change}"),
            OperationRequest::Read => f.write_str("read"),
            OperationRequest::Fence { revision } => write!(f, "fence of {revision}"),
            OperationRequest::Connect { broker } => write!(f, "connect at broker {broker}"),
            OperationRequest::Publish { broker } => write!(f, "publish at broker {broker}"),
            OperationRequest::Ping { broker } => write!(f, "ping at broker {broker}"),
        }?;
        match self.outcome {
            OperationOutcome::Unknown => f.write_str(": unknown"),
            OperationOutcome::NotDone => f.write_str(": not done"),
            OperationOutcome::Done { revision } => write!(f, ": done at {revision}"),
            OperationOutcome::Refused { state } => write!(f, ": refused in state {state}"),
            OperationOutcome::Seen { state, changed, at } => {
                write!(f, ": {state}, changed at {changed}, read at {at}")
            }
            OperationOutcome::Complete { fenced, unconfirmed } => {
                f.write_str(": complete")?;
                [(fenced, "fenced"), (unconfirmed, "unconfirmed")]
                    .into_iter()
                    .filter(|(brokers, _)| *brokers != BrokerSet::default())
                    .try_for_each(|(brokers, how)| write!(f, ", {brokers} {how}"))
            }
            OperationOutcome::Incomplete => f.write_str(": incomplete"),
            OperationOutcome::Served => f.write_str(": served"),
            OperationOutcome::Denied => f.write_str(": denied"),
        }
    }
}
