use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use revoq_mqtt::{QoS, Topic};
use siphasher::sip::SipHasher13;

use crate::strategy::{MemberSelectionInput, SharedSubscriptionStrategy, scale};

/// The groups that share one topic filter, keyed by [`SharedGroup::id`].
pub(crate) type GroupsById = BTreeMap<u64, SharedGroup>;

/// A shared subscription and its *owners*: the broker nodes that have members of it.
///
/// The publisher's node selects an owner, and the owner selects one of its members.
pub struct SharedGroup {
    id: u64,
    /// Sorted by node, so that every publisher's node sees the same order.
    owners: Vec<SharedGroupOwnerNode>,
    /// Round-robin counter: the number of messages assigned so far.
    turn: AtomicU64,
}

struct SharedGroupOwnerNode {
    node: u8,
    /// Never [`SharedGroupMemberCounts::NONE`].
    members: SharedGroupMemberCounts,
    /// Set when the node starts a resync, and cleared when it announces the group again.
    is_stale: bool,
}

/// The number of members of a shared subscription on one node, as announced to peers. Counts saturate at
/// 65,535.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedGroupMemberCounts {
    /// Members that accept every QoS.
    pub all: u16,
    /// Members that accept only QoS 0 from peers. Their QoS 1 and 2 messages are queued in the message log.
    pub qos_0: u16,
}

impl SharedGroupMemberCounts {
    pub(crate) const NONE: SharedGroupMemberCounts = SharedGroupMemberCounts { all: 0, qos_0: 0 };

    fn accepting(self, qos: QoS) -> u32 {
        let qos_0 = if qos == QoS::AtMostOnce { self.qos_0 } else { 0 };
        u32::from(self.all) + u32::from(qos_0)
    }
}

/// The wire format, which must be the same on every node, like that of [`QosClasses`](super::QosClasses).
impl From<SharedGroupMemberCounts> for u32 {
    fn from(members: SharedGroupMemberCounts) -> u32 {
        u32::from(members.all) | u32::from(members.qos_0) << 16
    }
}

impl From<u32> for SharedGroupMemberCounts {
    fn from(bits: u32) -> SharedGroupMemberCounts {
        let [a, b, c, d] = bits.to_le_bytes();
        SharedGroupMemberCounts { all: u16::from_le_bytes([a, b]), qos_0: u16::from_le_bytes([c, d]) }
    }
}

/// 2^64 divided by the golden ratio. Its consecutive multiples are spread evenly modulo 2^64.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

impl SharedGroup {
    pub(crate) fn new(id: u64) -> SharedGroup {
        SharedGroup { id, owners: Vec::new(), turn: AtomicU64::new(0) }
    }

    /// Returns the [`stable_hash`](crate::stable_hash) of the full filter, including the share name.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the owners that have members for this QoS, in the order in which to offer them a message
    /// published on `local_node`.
    ///
    /// The strategy selects the first owner, and the others follow in cyclic order. `number` maps a local
    /// node index to a cluster-wide node number.
    ///
    /// - Round robin and random select each owner in proportion to its member count. Each node has its own
    ///   round-robin counter, so with several publishing nodes the distribution is even only on average.
    /// - [`SharedSubscriptionStrategy::LocalFirst`] selects the local node if it is an owner, and otherwise uses round robin.
    /// - [`SharedSubscriptionStrategy::Sticky`] selects the same owner on every node, as long as the set of owners does not
    ///   change.
    /// - The hash strategies select the same owner for the same key on every node. When members join or
    ///   leave, keys move only in proportion to the change in the owners' shares.
    pub fn order<'a, N: Fn(u8) -> u64>(
        &'a self,
        strategy: SharedSubscriptionStrategy,
        local_node: u8,
        topic: &Topic,
        qos: QoS,
        selection: MemberSelectionInput,
        number: N,
    ) -> impl Iterator<Item = u8> + Clone + use<'a, N> {
        let first = match strategy {
            SharedSubscriptionStrategy::RoundRobin => self.round_robin(qos),
            SharedSubscriptionStrategy::LocalFirst => {
                self.position(local_node).unwrap_or_else(|_| self.round_robin(qos))
            }
            SharedSubscriptionStrategy::Random => self.weighted(selection.random, qos),
            SharedSubscriptionStrategy::Sticky => self.nearest(self.id, number, |_| 1),
            SharedSubscriptionStrategy::HashClientId | SharedSubscriptionStrategy::HashTopic => {
                self.nearest(strategy.key(topic, selection), number, |owner| owner.members.accepting(qos))
            }
        };
        let (before, from) = self.owners.split_at(first);
        from.iter()
            .chain(before)
            .filter(move |owner| owner.members.accepting(qos) > 0)
            .map(|owner| owner.node)
    }

    fn round_robin(&self, qos: QoS) -> usize {
        self.weighted(self.turn.fetch_add(1, Ordering::Relaxed).wrapping_mul(GOLDEN), qos)
    }

    /// Maps `key` to one member of the group, on any node, and returns the index of that member's owner.
    fn weighted(&self, key: u64, qos: QoS) -> usize {
        let members = |owner: &SharedGroupOwnerNode| owner.members.accepting(qos) as usize;
        let mut member = scale(key, self.owners.iter().map(members).sum());
        let precedes_member = |owner: &&SharedGroupOwnerNode| match member.checked_sub(members(owner)) {
            Some(rest) => {
                member = rest;
                true
            }
            None => false,
        };
        self.owners.iter().take_while(precedes_member).count()
    }

    /// Weighted rendezvous hashing: returns the index of the owner nearest to `key`.
    ///
    /// A distance depends only on the key, the owner and its weight. Adding or removing an owner therefore
    /// affects only the keys for which that owner is the nearest.
    fn nearest(
        &self,
        key: u64,
        number: impl Fn(u8) -> u64,
        weight: impl Fn(&SharedGroupOwnerNode) -> u32,
    ) -> usize {
        let distance = |owner: &SharedGroupOwnerNode| {
            let hash = SipHasher13::new_with_keys(key, number(owner.node)).hash(&[]);
            // Uniformly distributed in (0, 1].
            let uniform = ((hash >> 11) + 1) as f64 / (1_u64 << 53) as f64;
            -uniform.ln() / f64::from(weight(owner))
        };
        let distances = self.owners.iter().map(distance).enumerate();
        distances.min_by(|(_, one), (_, other)| one.total_cmp(other)).map_or(0, |(index, _)| index)
    }

    /// Binary search for `node` among the owners.
    fn position(&self, node: u8) -> Result<usize, usize> {
        self.owners.binary_search_by_key(&node, |owner| owner.node)
    }

    /// Returns the owners that have members for this QoS.
    pub fn owners(&self, qos: QoS) -> impl Iterator<Item = u8> {
        self.owners.iter().filter(move |owner| owner.members.accepting(qos) > 0).map(|owner| owner.node)
    }

    /// Returns whether `node` is an owner, for any QoS.
    #[must_use]
    pub fn has(&self, node: u8) -> bool {
        self.position(node).is_ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    /// Sets the member count of `node`. With no members, the node is removed from the owners.
    pub(crate) fn set(&mut self, node: u8, members: SharedGroupMemberCounts) {
        let owner = SharedGroupOwnerNode { node, members, is_stale: false };
        match self.position(node) {
            Ok(index) if members == SharedGroupMemberCounts::NONE => _ = self.owners.remove(index),
            Ok(index) => self.owners[index] = owner,
            Err(_) if members == SharedGroupMemberCounts::NONE => {}
            Err(index) => self.owners.insert(index, owner),
        }
    }

    pub(crate) fn mark_stale(&mut self, node: u8) {
        if let Ok(index) = self.position(node) {
            self.owners[index].is_stale = true;
        }
    }

    /// Returns whether `node` was marked stale and has not been [set](SharedGroup::set) since.
    pub(crate) fn is_stale(&self, node: u8) -> bool {
        self.position(node).is_ok_and(|index| self.owners[index].is_stale)
    }
}
