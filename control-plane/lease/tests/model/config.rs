//! Model configurations: sizes, optional features and injected faults.

/// A revision, term or number of ticks.
pub(crate) type SmallInt = u8;

/// `stale_grace`, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GracePeriod {
    Bounded(SmallInt),
    Never,
}

/// A deliberately injected bug. Each one disables a rule that the real code follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// Leases are granted without a quorum: `LeaseKeeper::serve` skips `prove_leadership`.
    NoQuorum,
    /// `BrokerWatcher::next_grant` does not wait for the events up to the grant's commit index.
    GrantOvertakes,
    /// `LeaseTracker::elected` does not presume that nodes hold leases.
    OldLeasesForgotten,
    /// The broker's clock lags by one tick more than `with_margin` allows.
    ClockBeyondMargin,
    /// `LeaseTracker::covers` is not checked: a replica that believes it is the leader evaluates the fence of
    /// any revision that it has applied.
    DeposedAnswers,
    /// `apply::events` acknowledges after updating the view, but before shutting the gates.
    AckBeforeSweep,
    /// `LeaseFreshness::grant` measures the lease from the receipt of the grant.
    FreshFromReceipt,
    /// Only `lease::watch` checks for expiry. The packet path (`Connection::shut_by`) does not.
    TimerOnly,
    /// `LeaseTracker::fence_status` ignores the grace period.
    GraceForgotten,
    /// `Incarnation::lease_ends` ignores renewals whose proof is still in progress.
    UnprovenForgotten,
    /// `LeaseTracker::acknowledge` ends all other processes of the node, regardless of when they were seen
    /// alive.
    AckEndsAnyOther,
    /// A node's next process starts while its predecessor is still serving.
    ProcessesOverlap,
    /// `BrokerWatcher::grant` does not compare incarnations.
    GrantOfAnotherProcess,
    /// Each watch stream of a process restarts the renewal sequence at 1.
    SequenceOfStream,
    /// `LeaseTracker::renew` queues a renewal that is already pending.
    DuplicateQueued,
    /// `LeaseTracker::record_proof` accepts a proof that started in an earlier term of this replica.
    EarlierProofCounts,
    /// `LeaseTracker::record_proof` accepts a proof from a term that the keeper has not learned of yet.
    LaterProofCounts,
    /// `NodeOperations::remove_exited` removes a node because a new one has the same name.
    TrustsNames,
    /// `RuntimeDirectory::examine` does not compare the identity of the file.
    TrustsCopies,
    /// `RuntimeDirectory::deposit` releases the lock while the process is running.
    LockReleasedEarly,
    /// `LeaseTracker::complete_proof` grants a lease to a fenced node before the reversal is committed.
    FencedNodeGetsLease,
    /// `node_fences::step` completes a fence although its row has changed since it was evaluated.
    OutdatedCompletion,
    /// `LeaseTracker::may_complete` does not require that the leader covers the row.
    UncoveredCompletion,
}

impl Fault {
    /// Returns whether the fault lets a deposed leader do more than wait for leases to expire.
    pub(crate) fn empowers_deposed_leader(self) -> bool {
        matches!(
            self,
            Fault::NoQuorum | Fault::DeposedAnswers | Fault::LaterProofCounts | Fault::UncoveredCompletion
        )
    }
}

/// The parameters of one model check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    /// Number of broker nodes, 1 or 2.
    pub(crate) brokers: usize,
    /// Maximum number of outstanding renewals per process, 1 or 2.
    pub(crate) renewals: usize,
    /// Lease duration in ticks.
    pub(crate) lease: SmallInt,
    pub(crate) grace: GracePeriod,
    /// The leader's margin in ticks: `with_margin`.
    pub(crate) margin: SmallInt,
    /// Over one lease and grace period, the broker's clock lags the leader's by `lag_min..=lag_max` ticks.
    pub(crate) lag_min: SmallInt,
    pub(crate) lag_max: SmallInt,
    /// Maximum number of committed revisions whose fence is incomplete.
    pub(crate) window: SmallInt,
    /// Acks may reach each leader late or never. Otherwise they arrive immediately.
    pub(crate) acks_late: bool,
    /// Broker processes may be killed or shut down gracefully, and then restart.
    pub(crate) restarts: bool,
    /// Broker processes may exit permanently, and new nodes may report them as exited.
    pub(crate) successors: bool,
    /// Nodes may be committed as fenced, and that may be reversed.
    pub(crate) fencing: bool,
    /// Leadership proofs take time, interleave with other steps, and may fail.
    pub(crate) proofs_late: bool,
    /// The third replica may miss an election.
    pub(crate) votes: bool,
    /// Record each broker's history, for the reachability properties.
    pub(crate) track: bool,
    pub(crate) fault: Fault,
}

impl Config {
    /// Two brokers, with every other parameter at its smallest meaningful value.
    pub(crate) const MAIN: Config = Config {
        brokers: 2,
        renewals: 1,
        lease: 1,
        grace: GracePeriod::Bounded(0),
        margin: 1,
        lag_min: 1,
        lag_max: 1,
        window: 2,
        acks_late: false,
        restarts: false,
        successors: false,
        fencing: false,
        proofs_late: false,
        votes: false,
        track: false,
        fault: Fault::None,
    };

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.fault == fault
    }

    /// Returns the length of the lease and grace period on the leader, in ticks from its receipt of the
    /// `Renew`.
    pub(crate) fn leader_ticks(&self) -> SmallInt {
        let grace = if self.has(Fault::GraceForgotten) { 0 } else { self.grace_ticks() };
        self.lease + self.margin + grace
    }

    /// Returns the length of the lease and grace period on a broker whose clock lags by `lag`, in leader
    /// ticks from the sending of the `Renew`.
    pub(crate) fn broker_ticks(&self, lag: SmallInt) -> SmallInt {
        self.lease + self.grace_ticks() + lag
    }

    pub(crate) fn lag_worst(&self) -> SmallInt {
        self.lag_max + SmallInt::from(self.has(Fault::ClockBeyondMargin))
    }

    /// An unbounded grace period is modelled as one tick that never elapses.
    fn grace_ticks(&self) -> SmallInt {
        match self.grace {
            GracePeriod::Bounded(ticks) => ticks,
            GracePeriod::Never => 1,
        }
    }

    /// Returns the remaining ticks after one more tick has passed.
    pub(crate) fn count_down(&self, left: SmallInt) -> SmallInt {
        match self.grace {
            GracePeriod::Never => left.min(left.saturating_sub(1).max(1)),
            GracePeriod::Bounded(_) => left.saturating_sub(1),
        }
    }
}
