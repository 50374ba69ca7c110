//! The interest of persistent sessions whose messages are queued in the message log. It shares the interest
//! table with other nodes, as if the log were one more node.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_message_log::{GROUPS_MAX, Position};
use revoq_mqtt::{QoS, TopicFilter};
use revoq_routing::{Draw, FilterKey, Members, Notice, Wants, stable_hash};

use super::{Mesh, Offered, SpaceName};

/// The message log's slot in the interest table.
pub(super) const KEPT: u8 = u8::MAX;
/// Filters with more levels than this share a table entry if they have the same prefix. Removing one of them
/// must not remove the others.
const LEVELS_MAX: usize = 30;
/// QoS 0 messages are never stored for a session.
const STORED: Wants = Wants { qos_0: false, qos_1_2: true };

/// Builds an update for the interest table. Returns `None` if the entry should stay unchanged.
pub(crate) fn kept_notice(tenant: &str, filter: &str, is_wanted: bool) -> Option<Notice> {
    let filter: TopicFilter = filter.parse().ok()?;
    if !is_wanted && filter.levels().count() > LEVELS_MAX {
        return None;
    }
    let key = FilterKey::new(stable_hash(tenant.as_bytes()), &filter);
    let (was, wants) = if is_wanted { (Wants::NOTHING, STORED) } else { (STORED, Wants::NOTHING) };
    Some(Notice::Filter { key, was, wants })
}

/// Builds an update for the log as an owner of a shared subscription, counting only connected members. While
/// there are none, the log is tried last.
pub(crate) fn kept_group_notice(tenant: &str, filter: &str, members: u32, present: u32) -> Option<Notice> {
    let filter: TopicFilter = filter.parse().ok()?;
    let key = FilterKey::new(stable_hash(tenant.as_bytes()), &filter.inner()?);
    let all = u16::try_from(present).unwrap_or(u16::MAX);
    // The log is never offered QoS 0 messages, so this count only marks that offline members exist.
    let members = Members { all, qos_0: u16::from(members > 0 && present == 0) };
    Some(Notice::Group { key, group: stable_hash(filter.as_bytes()), was: 0, members: members.into() })
}

/// Accepts messages that no other owner of a shared subscription has accepted.
pub(crate) trait Keeper: Send + Sync {
    /// Stores a message for a member of `group` whose session is in the message log.
    fn share(&self, tenant: &TenantName, message: &Message, group: u64);
}

impl Mesh {
    /// Registers the client of the message log.
    pub(crate) fn set_keeper(&self, keeper: Weak<dyn Keeper>) {
        // It is set once for the life of the process.
        let _ = self.keeper.set(keeper);
    }

    /// Passes a message to the log, for a member of a shared subscription.
    pub(super) fn share_with_kept(&self, offered: &Offered) -> bool {
        let keeper = self.keeper.get().and_then(Weak::upgrade);
        keeper.is_some_and(|keeper| {
            keeper.share(&offered.tenant, &offered.message, offered.group);
            true
        })
    }

    /// Returns the shared subscriptions for which the log should store a message, either because it is the
    /// log's turn or because there is no other owner.
    pub(crate) fn kept_groups(&self, space: &SpaceName, message: &Message, draw: Draw) -> Vec<u64> {
        let (mut groups, others) = (Vec::new(), self.others.read());
        if message.qos() == QoS::AtMostOnce || !others.has_groups(KEPT) {
            return groups;
        }
        let asked = (message.topic(), message.qos());
        others.each_group(space.key, message.topic(), |group| {
            if groups.len() < GROUPS_MAX && self.owners(group, asked, draw).next() == Some(KEPT) {
                groups.push(group.id());
            }
        });
        groups
    }

    /// Called before the log announces the interest of persistent sessions. Until the announcement is
    /// complete (see [`Mesh::complete_log_interest`]), they are assumed to want every message.
    pub(crate) fn begin_kept(&self) {
        self.others.write().begin(KEPT);
    }

    /// Marks the log's announcement as complete.
    pub(crate) fn complete_kept(&self) {
        self.others.write().complete(KEPT);
    }

    /// Applies interest updates from the log.
    pub(crate) fn apply_kept(&self, notices: &[Notice]) {
        let mut others = self.others.write();
        for notice in notices {
            others.apply(KEPT, notice);
        }
    }

    /// Records the log position of a retained message that is about to be delivered to local clients.
    pub(crate) fn note_retained(&self, position: Position) {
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
        // If it has changed meanwhile, the caller checks it again with the next lease.
        let _ = self.retained.compare_exchange(noted.0, to.0, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// Whether the log's announcement is complete.
    #[cfg(test)]
    pub(crate) fn is_kept_known(&self) -> bool {
        let (mut is_known, topic) = (true, "no/body".parse().expect("a topic"));
        let others = self.others.read();
        others.each_node(0, &topic, QoS::AtLeastOnce, |place| is_known &= place != KEPT);
        is_known
    }

    /// A checksum of the interest that this node announces to its peers.
    #[cfg(test)]
    pub(crate) fn announced(&self) -> u64 {
        self.own.lock().sum()
    }

    /// Whether, according to the interest table, a persistent session wants this QoS 1 or 2 message.
    pub(crate) fn is_kept(&self, space: &SpaceName, message: &Message) -> bool {
        let mut is_kept = false;
        let others = self.others.read();
        others.each_node(space.key, message.topic(), message.qos(), |place| is_kept |= place == KEPT);
        is_kept
    }
}
