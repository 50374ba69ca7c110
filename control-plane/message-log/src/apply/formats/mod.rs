//! The behavior of earlier releases, which lasts until the log enables the [`UpgradeRule`] that replaces it. Replicas
//! must write the same rows as those releases until then, so none of it may change.

pub(super) mod limits;
pub(super) mod session_counts;
pub(super) mod wills;

use revoq_rows::ReadError;

use crate::transaction::LogEntryTransaction;
use crate::{LogCommand, UpgradeRule};

/// Defines predicates that hold until a rule is enabled.
macro_rules! earlier_behavior {
    ($($(#[$doc:meta])* $name:ident until $rule:ident;)*) => {$(
        $(#[$doc])*
        pub(super) fn $name(transaction: &LogEntryTransaction<'_>) -> Result<bool, ReadError> {
            Ok(!transaction.is_enabled(UpgradeRule::$rule)?)
        }
    )*};
}

earlier_behavior! {
    /// A will is authorized only at CONNECT, and is published as soon as it fires.
    skips_will_authorization until AuthorizeWills;
    /// The search for a member of a shared subscription ends after one page of former members.
    limits_member_search until SearchAllMembers;
    /// The log does not order a client's consecutive connections.
    lacks_handovers until Ordering;
    /// A fetch without messages is handled like any other, instead of only moving the cursor.
    lacks_cursor_updates until Ordering;
    /// Subscriptions and index entries are written even if they have not changed.
    rewrites_unchanged_rows until IncrementalMaintenance;
    /// The leader finds the queues to sweep by reading all of them.
    lacks_sweep_index until IncrementalMaintenance;
    /// A new session has no tally; see [`session_counts`].
    lacks_session_counts until IncrementalMaintenance;
    /// A message reaches only the first shared subscriptions that its command lists.
    truncates_groups until CompleteDelivery;
    /// A retained message that exceeds the quota still deletes its predecessor.
    loses_replaced_retained until CompleteDelivery;
    /// A QoS 1 exchange is forgotten when another exchange uses its packet identifier.
    drops_displaced_exchanges until CompleteDelivery;
    /// Recording an exchange again reads its message and cancels its expiry again.
    repeats_expiry_cancellation until CompleteDelivery;
    /// Presence events have no node or address.
    omits_origins until CompleteDelivery;
    /// The reason for a disconnect is not stored.
    forgets_disconnects until LastDisconnects;
    /// The queues of former members stay in the log unless at least two members remain, or one is connected.
    strands_former_members until FormerMembers;
    /// A session that expires with queued messages leaves no record.
    forgets_expired_sessions until DeviceOversight;
    /// Only broker nodes and the census enforce a device's limit on connections.
    ignores_connection_limits until DeviceOversight;
    /// The disk space of sessions and subscriptions is not counted.
    ignores_session_space until SessionSpace;
    /// A session that ends loses all its rows at once, and a step counts only its items, however many rows each has.
    has_unbounded_steps until BoundedSteps;
    /// Disconnects and findings are stored only as text.
    forgets_causes until StoredCauses;
}

/// Whether a command must be treated as unknown, because another replica may not know it.
pub(super) fn is_unknown(
    transaction: &LogEntryTransaction<'_>,
    command: &LogCommand<'_>,
) -> Result<bool, ReadError> {
    let rule = match command {
        LogCommand::SetQuotas(_) | LogCommand::SetTenantQuota { .. } => UpgradeRule::Quotas,
        LogCommand::CopyInFlight(_) | LogCommand::RemoveShared(_) => UpgradeRule::Ordering,
        LogCommand::PurgeCredentials(_)
        | LogCommand::SweepQueues(_)
        | LogCommand::SetPurgeCursor(_)
        | LogCommand::CountSessions => UpgradeRule::IncrementalMaintenance,
        LogCommand::ReplaceCredentials(_) => UpgradeRule::CompleteDelivery,
        LogCommand::StoreFindings(_) => UpgradeRule::DeviceOversight,
        _ => return Ok(false),
    };
    Ok(!transaction.is_enabled(rule)?)
}
