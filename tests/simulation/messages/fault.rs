//! Deliberate bugs that verify that the invariants can fail.

/// A deliberate bug in a simulated broker node or replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedFault {
    /// A node trusts its table of persistent subscriptions without holding a lease.
    TableWithoutLease,
    /// A node acknowledges a QoS 1 message before it is committed.
    AcknowledgedBeforeCommit,
    /// A node sends PUBCOMP before the log has released the packet ID.
    PubcompBeforeRelease,
    /// A node sends PUBREL before the client's PUBREC is committed.
    PubrelBeforeCommit,
    /// A node sends a QoS 2 PUBLISH before its packet ID is committed.
    PublishBeforeIdCommit,
    /// A node does not read the messages that may have been queued before its subscription was confirmed.
    SubscribedWithoutReading,
    /// A node delivers pushed messages before the leader pushes all of the session's queues.
    FollowedTooSoon,
    /// A node delivers a page of messages in reverse order.
    PageBackwards,
    /// A node stops delivery for a filter while another session's subscription to it is pending.
    StoppedWhileSubscribing,
    /// A node does not check on a new stream whether its clients were taken over.
    TakeoversMissed,
    /// A node resends unanswered commands with new sequence numbers.
    CommandsRenumbered,
    /// A node claims client IDs with a credential revision that it has not seen.
    UnseenRevisionClaimed,
    /// A node publishes the messages of clean sessions in the wrong tenant.
    TenantsMixedUp,
    /// A replica serves a read before it has reached the required position.
    ReadTooEarly,
    /// A replica skips some writes.
    WriteSkipped,
    /// Messages that no session needs are occasionally not deleted.
    DeletionSkipped,
    /// A leader's clock is two hours ahead.
    ClockAhead,
    /// A replica acts as leader before it has applied the entries of earlier leaders.
    LeadsTooEarly,
    /// The leader declares every broker node lost.
    LostTooSoon,
    /// The leader authorizes every will.
    WillsUnchecked,
    /// A node starts a PUBLISH while an earlier SUBSCRIBE of the connection is pending.
    EffectsUnordered,
    /// A node reports the end of a connection before the other nodes have its messages.
    DetachBeforeFlush,

    /// A node stores a clean session's retained messages without naming its claim.
    RetainedUnfenced,
    /// A replica serves a new subscription without a read barrier.
    ReadBarrierSkipped,
    /// A node delivers live messages without waiting for a subscription's retained messages.
    LiveBeforeSnapshot,
    /// A node removes a subscription without copying its in-flight messages.
    InFlightNotCopied,
    /// A node that resumes its stream does not read the queues that have changed meanwhile.
    ChangedQueuesIgnored,
}

impl InjectedFault {
    pub(super) const ALL: [InjectedFault; 27] = [
        InjectedFault::TableWithoutLease,
        InjectedFault::AcknowledgedBeforeCommit,
        InjectedFault::PubcompBeforeRelease,
        InjectedFault::PubrelBeforeCommit,
        InjectedFault::PublishBeforeIdCommit,
        InjectedFault::SubscribedWithoutReading,
        InjectedFault::FollowedTooSoon,
        InjectedFault::PageBackwards,
        InjectedFault::StoppedWhileSubscribing,
        InjectedFault::TakeoversMissed,
        InjectedFault::CommandsRenumbered,
        InjectedFault::UnseenRevisionClaimed,
        InjectedFault::TenantsMixedUp,
        InjectedFault::ReadTooEarly,
        InjectedFault::WriteSkipped,
        InjectedFault::DeletionSkipped,
        InjectedFault::ClockAhead,
        InjectedFault::LeadsTooEarly,
        InjectedFault::LostTooSoon,
        InjectedFault::WillsUnchecked,
        InjectedFault::EffectsUnordered,
        InjectedFault::DetachBeforeFlush,
        InjectedFault::RetainedUnfenced,
        InjectedFault::ReadBarrierSkipped,
        InjectedFault::LiveBeforeSnapshot,
        InjectedFault::InFlightNotCopied,
        InjectedFault::ChangedQueuesIgnored,
    ];
}
