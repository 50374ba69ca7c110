//! The interest of persistent sessions whose messages are queued in the message log. It shares the interest
//! table with other nodes, as if the log were one more node.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_message_log::{GROUPS_MAX, Position};
use revoq_mqtt::{QoS, TopicFilter};
use revoq_routing::{
    FilterKey, InterestNotice, MemberSelectionInput, QosClasses, SharedGroupMemberCounts, stable_hash,
};

use super::{HashedTenantName, LOCAL_SLOT, Mesh, OfferedMessage};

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

/// Divides the shared subscriptions that match a message between the log and the other owners.
#[derive(Default)]
pub(crate) struct LogGroups {
    /// The known groups that the log serves.
    pub(crate) selected: Vec<u64>,
    /// Present if the interest table may lack groups. The log then serves all groups except these.
    pub(crate) routed: Option<Vec<u64>>,
}

impl LogGroups {
    /// Whether the log certainly serves no group.
    pub(crate) fn is_empty(&self) -> bool {
        self.selected.is_empty() && self.routed.is_none()
    }

    /// Whether the log serves a group.
    pub(crate) fn contains(&self, group: u64) -> bool {
        self.routed.as_ref().map_or_else(|| self.selected.contains(&group), |routed| !routed.contains(&group))
    }
}

/// Accepts messages that no other owner of a shared subscription has accepted.
pub(crate) trait SharedSubscriptionStore: Send + Sync {
    /// Stores a message for a member of `group` whose session is in the message log.
    fn store_for_group(&self, tenant: &TenantName, message: &Message, group: u64);
}

impl Mesh {
    /// Registers the client of the message log.
    pub(crate) fn set_group_store(&self, group_store: Weak<dyn SharedSubscriptionStore>) {
        // It is set once for the life of the process.
        let _ = self.group_store.set(group_store);
    }

    /// Passes a message to the log, for a member of a shared subscription.
    pub(super) fn offer_to_log(&self, offered: &OfferedMessage) -> bool {
        let group_store = self.group_store.get().and_then(Weak::upgrade);
        group_store.is_some_and(|group_store| {
            group_store.store_for_group(&offered.tenant, &offered.message, offered.group);
            true
        })
    }

    /// Returns the shared subscriptions for which the log should store a message, either because it is the
    /// log's turn or because there is no other owner.
    pub(crate) fn groups_for_log(
        &self,
        tenant_key: &HashedTenantName,
        message: &Message,
        draw: MemberSelectionInput,
        has_lease: impl FnOnce() -> bool,
    ) -> LogGroups {
        let mut groups = LogGroups::default();
        if message.qos() == QoS::AtMostOnce {
            return groups;
        }
        // The table must not change between the check of its lease and its use.
        let others = self.others.read();
        if self.is_log_announcing.load(Ordering::Relaxed) || !has_lease() {
            groups.routed = Some(Vec::new());
        } else if !others.has_groups(LOG_SLOT) {
            return groups;
        }
        let topic_and_qos = (message.topic(), message.qos());
        others.each_group(tenant_key.key, message.topic(), |group| {
            let mut owners = self.owners(group, topic_and_qos, draw);
            let Some(first) = owners.next() else { return };
            // Until its upgrade is complete, the log ignores further groups, so these prefer any other owner.
            let is_reachable = |slot| slot == LOCAL_SLOT || self.is_linked(slot);
            if first == LOG_SLOT && (groups.selected.len() < GROUPS_MAX || !owners.any(is_reachable)) {
                groups.selected.push(group.id());
            } else if let Some(routed) = &mut groups.routed {
                routed.push(group.id());
            }
        });
        groups
    }

    /// Whether this node has members of a shared subscription, and no linked node with a lower id has any.
    pub(crate) fn is_first_owner(&self, tenant: &TenantName, filter: &TopicFilter) -> bool {
        let Some(inner) = filter.inner() else { return false };
        let (key, others) =
            (FilterKey::new(stable_hash(tenant.as_str().as_bytes()), &inner), self.others.read());
        let Some(group) = others.group(key, stable_hash(filter.as_bytes())) else { return false };
        let owners =
            group.owners(QoS::AtLeastOnce).filter(|slot| *slot == LOCAL_SLOT || self.is_linked(*slot));
        owners.min_by_key(|slot| self.node_at(*slot)) == Some(LOCAL_SLOT)
    }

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
