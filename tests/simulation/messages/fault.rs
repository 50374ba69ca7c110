//! What is deliberately wrong, to see that the invariants would find it.

/// A rule that a broker node breaks, or whoever is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It trusts its table of what kept sessions want without a lease.
    TableWithoutLease,
    /// It acknowledges QoS 1 before the message is in the log.
    AcknowledgedBeforeCommit,
    /// It sends PUBCOMP before the log has forgotten the identifier.
    ReleasedBeforeForgotten,
    /// It sends PUBREL before it is committed that the client has the message.
    ReleasedBeforeNoted,
    /// It sends PUBLISH of QoS 2 before the identifier is committed.
    SentBeforeBound,
    /// It does not read what may have come before its subscription was answered.
    SubscribedWithoutReading,
    /// It hands over what is sent while some of a session's messages may not be.
    FollowedTooSoon,
    /// It hands over a page from its end.
    PageBackwards,
    /// It says that it wants nothing by a filter while another session's subscription to it is not answered.
    LeftWhileSubscribing,
    /// It does not ask, on a new stream, whose its clients' ids are.
    TakeoversMissed,
    /// It gives commands that are not answered new numbers.
    AskedAnew,
    /// It claims client ids by a revision of credentials that it does not know.
    JudgedTooLate,
    /// It publishes messages of transient clients for another tenant.
    TenantsMixedUp,
    /// A replica answers that has not come as far as the reader must know.
    ReadTooEarly,
    /// A replica leaves out some rows.
    WriteSkipped,
    /// Once in a while messages are not deleted that nobody needs.
    DeletionForgotten,
    /// A leader's clock is two hours ahead.
    ClockAhead,
    /// A replica leads that lacks what earlier leaders committed.
    LeadsTooEarly,
    /// The leader takes every broker node for lost.
    LostTooSoon,
    /// The leader authorizes every will.
    WillsUnchecked,
}

impl Fault {
    /// All of them.
    pub(super) const ALL: [Fault; 20] = [
        Fault::TableWithoutLease,
        Fault::AcknowledgedBeforeCommit,
        Fault::ReleasedBeforeForgotten,
        Fault::ReleasedBeforeNoted,
        Fault::SentBeforeBound,
        Fault::SubscribedWithoutReading,
        Fault::FollowedTooSoon,
        Fault::PageBackwards,
        Fault::LeftWhileSubscribing,
        Fault::TakeoversMissed,
        Fault::AskedAnew,
        Fault::JudgedTooLate,
        Fault::TenantsMixedUp,
        Fault::ReadTooEarly,
        Fault::WriteSkipped,
        Fault::DeletionForgotten,
        Fault::ClockAhead,
        Fault::LeadsTooEarly,
        Fault::LostTooSoon,
        Fault::WillsUnchecked,
    ];
}
