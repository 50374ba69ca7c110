//! Deliberate bugs that verify that the invariants can fail.

/// A deliberate bug in the simulated code that drives the sans-IO cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InjectedFault {
    /// A replica sends a lease grant to its broker before the events that the grant depends on.
    GrantOvertakesEvents,
    /// A broker acknowledges an event once it is in the view, before it sweeps the connections.
    AckBeforeSweep,
    /// A broker authorizes a connection before it adds the connection to the registry.
    DecideBeforeRegister,
    /// A broker checks its lease before it registers a connection, but not afterwards.
    LeaseCheckBeforeRegister,
    /// A new leader assumes that no node holds a lease.
    EarlierLeasesIgnored,
    /// The leader grants leases without confirming its leadership with a quorum.
    GrantWithoutProof,
    /// A broker checks its lease and grace period only on a timer, not for each packet.
    FreshnessByTimer,
    /// A broker measures its lease from the arrival of the grant instead of from the request.
    LeaseFromArrival,
    /// A broker restarts its renewal sequence numbers on each stream.
    RenewalSequenceReused,
    /// A broker that has not received the settings yet schedules its second renewal by the default lease
    /// duration, which is too late.
    LateSecondRenewal,
    /// One replica skips a write when it applies an entry.
    SkippedWrite,
    /// A proposal whose outcome is unknown is reported as successful.
    UnknownIsDone,
    /// The leader commits entries as soon as they are on its own disk.
    CommitWithoutQuorum,
    /// A follower acknowledges entries before they are on its disk.
    ConfirmBeforeFlush,
    /// A watcher that has fallen behind the ring buffer skips ahead to the oldest buffered event.
    CompactedEventsSkipped,
    /// A new stream starts one revision later than the broker requested.
    ResumeSkips,
    /// A fence reports every node that it no longer waits for as `confirmed`.
    FencedIsConfirmed,
    /// A fence omits the nodes that have not acknowledged its revision.
    SilentNodesOmitted,
    /// A fence is re-evaluated only when a broker sends a message, never on a timer.
    FenceWithoutTimer,
    /// Every replica drops the audit entry of every 16th revision.
    AuditGap,
    /// A broker does not reconnect after its watch stream ends.
    NoReconnect,
    /// A broker that joins reports every other node with its name as exited.
    TrustsNames,
    /// A broker requests no notices.
    NoNotices,
    /// The leader sends a notice although the node has acknowledged during the leadership proof.
    NoticeWithoutRecheck,
    /// A broker does not acknowledge progress messages.
    ProgressUnacknowledged,
    /// A replica sends progress only periodically, even after an election.
    LateProgress,
}

impl InjectedFault {
    pub(crate) const ALL: [InjectedFault; 26] = [
        InjectedFault::GrantOvertakesEvents,
        InjectedFault::AckBeforeSweep,
        InjectedFault::DecideBeforeRegister,
        InjectedFault::LeaseCheckBeforeRegister,
        InjectedFault::EarlierLeasesIgnored,
        InjectedFault::GrantWithoutProof,
        InjectedFault::FreshnessByTimer,
        InjectedFault::LeaseFromArrival,
        InjectedFault::RenewalSequenceReused,
        InjectedFault::LateSecondRenewal,
        InjectedFault::SkippedWrite,
        InjectedFault::UnknownIsDone,
        InjectedFault::CommitWithoutQuorum,
        InjectedFault::ConfirmBeforeFlush,
        InjectedFault::CompactedEventsSkipped,
        InjectedFault::ResumeSkips,
        InjectedFault::FencedIsConfirmed,
        InjectedFault::SilentNodesOmitted,
        InjectedFault::FenceWithoutTimer,
        InjectedFault::AuditGap,
        InjectedFault::NoReconnect,
        InjectedFault::TrustsNames,
        InjectedFault::NoNotices,
        InjectedFault::NoticeWithoutRecheck,
        InjectedFault::ProgressUnacknowledged,
        InjectedFault::LateProgress,
    ];
}
