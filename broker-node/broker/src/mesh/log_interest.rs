//! The interest of persistent sessions whose messages are queued in the message log. It shares the interest
//! table with other nodes, as if the log were one more node.

use std::sync::atomic::Ordering;

use revoq_message::Message;
use revoq_message_log::Position;
use revoq_mqtt::TopicFilter;
use revoq_routing::{FilterKey, InterestNotice, QosClasses, SharedGroupMemberCounts, stable_hash};

use super::{HashedTenantName, Mesh};

/// The message log's slot in the interest table.
pub(super) const LOG_SLOT: u8 = u8::MAX;
/// Filters with more levels than this share a table entry if they have the same prefix. Removing one such
/// filter must not remove the entry, because other filters may still use it.
const LEVELS_MAX: usize = 30;
/// QoS 0 messages are never stored for a session.
const STORED: QosClasses = QosClasses { qos_0: false, qos_1_2: true };

/// Builds an update for the interest table. Returns `None` if the entry should stay unchanged.
pub(crate) fn log_filter_notice(tenant: &str, filter: &str, is_wanted: bool) -> Option<InterestNotice> {
    let filter: TopicFilter = filter.parse().ok()?;
    if !is_wanted && filter.levels().count() > LEVELS_MAX {
        return None;
    }
    let key = FilterKey::new(stable_hash(tenant.as_bytes()), &filter);
    let (was, wants) = if is_wanted { (QosClasses::NOTHING, STORED) } else { (STORED, QosClasses::NOTHING) };
    Some(InterestNotice::Filter { key, was, wants })
}

/// Builds an update for the log as an owner of a shared subscription, counting only connected members. While
/// there are none, the log is tried last.
pub(crate) fn log_group_notice(
    tenant: &str,
    filter: &str,
    members: u32,
    present: u32,
) -> Option<InterestNotice> {
    let filter: TopicFilter = filter.parse().ok()?;
    let key = FilterKey::new(stable_hash(tenant.as_bytes()), &filter.inner()?);
    let all = u16::try_from(present).unwrap_or(u16::MAX);
    // The log is never offered QoS 0 messages, so this count only marks that offline members exist.
    let members = SharedGroupMemberCounts { all, qos_0: u16::from(members > 0 && present == 0) };
    Some(InterestNotice::Group {
        key,
        group: stable_hash(filter.as_bytes()),
        was: 0,
        members: members.into(),
    })
}

impl Mesh {
    /// Called before the log announces the interest of persistent sessions. Until the announcement is
    /// complete (see [`Mesh::complete_log_interest`]), they are assumed to want every message.
    pub(crate) fn begin_log_interest(&self) {
        self.is_log_announcing.store(true, Ordering::Relaxed);
        self.others.write().begin_resync(LOG_SLOT);
    }

    /// Marks the log's announcement as complete.
    pub(crate) fn complete_log_interest(&self) {
        self.others.write().complete_resync(LOG_SLOT);
        self.is_log_announcing.store(false, Ordering::Relaxed);
    }

    /// Applies interest updates from the log.
    pub(crate) fn apply_log_interest(&self, notices: &[InterestNotice]) {
        let mut others = self.others.write();
        for notice in notices {
            others.apply(LOG_SLOT, notice);
        }
    }

    /// Records the log position of a retained message that is about to be delivered to local clients.
    pub(crate) fn record_retained(&self, position: Position) {
        if position != Position::START {
            self.retained.fetch_max(position.0, Ordering::SeqCst);
        }
    }

    /// The highest position recorded by [`Mesh::record_retained`]. Later reads of retained messages must be
    /// at least this recent.
    pub(crate) fn last_retained(&self) -> Position {
        Position(self.retained.load(Ordering::SeqCst))
    }

    /// Lowers [`Mesh::last_retained`] from `noted`, which was a position in a log that has been replaced.
    pub(crate) fn rewind_retained(&self, noted: Position, to: Position) {
        // If the position has changed meanwhile, the caller checks it again with the next lease.
        let _ = self.retained.compare_exchange(noted.0, to.0, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Whether the log's announcement is complete.
    #[cfg(test)]
    pub(crate) fn is_log_interest_complete(&self) -> bool {
        !self.is_log_announcing.load(Ordering::Relaxed)
    }

    /// A checksum of the interest that this node announces to its peers.
    #[cfg(test)]
    pub(crate) fn interest_checksum(&self) -> u64 {
        self.own.lock().checksum()
    }

    /// Whether, according to the interest table, a persistent session wants this QoS 1 or 2 message.
    pub(crate) fn is_wanted_by_log(&self, tenant_key: &HashedTenantName, message: &Message) -> bool {
        let mut is_wanted = false;
        let others = self.others.read();
        others
            .each_node(tenant_key.key, message.topic(), message.qos(), |slot| is_wanted |= slot == LOG_SLOT);
        is_wanted
    }
}
