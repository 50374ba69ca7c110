//! Deliberate bugs that verify that the invariants can fail.

/// A deliberate bug in the simulated code that drives the sans-IO cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A replica sends a lease grant to its broker before the events that the grant depends on.
    GrantOvertakesEvents,
    /// A broker acknowledges an event once it is in the view, before it sweeps the connections.
    AckBeforeSweep,
    /// A broker authorizes a connection before it adds the connection to the registry.
    DecideBeforeRegister,
    /// A broker checks its lease before it registers a connection, but not afterwards.
    AgeBeforeRegister,
    /// A new leader assumes that no node holds a lease.
    NothingPresumed,
    /// The leader grants leases without confirming its leadership with a quorum.
    GrantWithoutProof,
    /// A broker checks its lease and grace period only on a timer, not for each packet.
    FreshnessByTimer,
    /// A broker measures its lease from the arrival of the grant instead of from the request.
    LeaseFromArrival,
    /// A broker restarts its renewal sequence numbers on each stream.
    NumbersRepeat,
    /// A broker that has not received the settings yet schedules its second renewal by the default lease
    /// duration, which is too late.
    RenewsByOldView,
    /// One replica skips a write when it applies an entry.
    SkippedWrite,
    /// A proposal whose outcome is unknown is reported as successful.
    UnknownIsDone,
    /// The leader commits entries as soon as they are on its own disk.
    CommitAlone,
    /// A follower acknowledges entries before they are on its disk.
    ConfirmBeforeFlush,
    /// A watcher that has fallen behind the ring buffer skips ahead to the oldest buffered event.
    CompactionPassedOver,
    /// A new stream starts one revision later than the broker requested.
    ResumeSkips,
    /// A fence reports every node that it no longer waits for as `confirmed`.
    FencedIsConfirmed,
    /// A fence omits the nodes that have not acknowledged its revision.
    SilentNodesLeftOut,
    /// A fence is re-evaluated only when a broker sends a message, never on a timer.
    FenceSleeps,
    /// Every replica drops the audit entry of every 16th revision.
    AuditGap,
    /// A broker does not reconnect after its watch stream ends.
    StreamGivenUp,
    /// A broker that joins reports every other node with its name as exited.
    TrustsNames,
}

impl Fault {
    pub(crate) const ALL: [Fault; 22] = [
        Fault::GrantOvertakesEvents,
        Fault::AckBeforeSweep,
        Fault::DecideBeforeRegister,
        Fault::AgeBeforeRegister,
        Fault::NothingPresumed,
        Fault::GrantWithoutProof,
        Fault::FreshnessByTimer,
        Fault::LeaseFromArrival,
        Fault::NumbersRepeat,
        Fault::RenewsByOldView,
        Fault::SkippedWrite,
        Fault::UnknownIsDone,
        Fault::CommitAlone,
        Fault::ConfirmBeforeFlush,
        Fault::CompactionPassedOver,
        Fault::ResumeSkips,
        Fault::FencedIsConfirmed,
        Fault::SilentNodesLeftOut,
        Fault::FenceSleeps,
        Fault::AuditGap,
        Fault::StreamGivenUp,
        Fault::TrustsNames,
    ];
}
