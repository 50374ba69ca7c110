use std::collections::HashMap;
use std::ops::BitOrAssign;

use ahash::RandomState;

use super::notice::QosClasses;
use crate::hash::HashSeeds;

/// A bit set of broker nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct NodeSet([u64; 4]);

/// The nodes that need each QoS class, indexed by [`qos_class`](super::notice::qos_class).
pub(crate) type NodesByClass = [NodeSet; 2];

/// Interned node sets: each distinct set is stored once, however many filters refer to it.
///
/// Most filters are needed by one node or by all, so there are few distinct sets. A filter refers to its set
/// by a 4-byte id, regardless of the number of nodes.
pub(crate) struct NodeSetPool {
    /// Indexed by id. The first entry is the empty set, which is never freed.
    sets: Vec<InternedNodeSet>,
    ids: HashMap<NodesByClass, u32, RandomState>,
    /// Unused ids.
    free: Vec<u32>,
}

struct InternedNodeSet {
    nodes: NodesByClass,
    filters: usize,
    /// Whether another id has had the same nodes since [`NodeSetPool::remove_node`]. Such a set is not in
    /// `ids`.
    is_duplicate: bool,
}

/// The id of the empty set. It equals `u32::default()`.
pub(crate) const EMPTY: u32 = 0;

impl NodeSet {
    fn word_and_mask(node: u8) -> (usize, u64) {
        (usize::from(node / 64), 1 << (node % 64))
    }

    pub(crate) fn contains(self, node: u8) -> bool {
        let (word, bit) = NodeSet::word_and_mask(node);
        self.0[word] & bit != 0
    }

    pub(crate) fn set(&mut self, node: u8, is_in: bool) {
        let (word, bit) = NodeSet::word_and_mask(node);
        self.0[word] = if is_in { self.0[word] | bit } else { self.0[word] & !bit };
    }

    #[expect(clippy::cast_possible_truncation, reason = "a word has 64 bits")]
    pub(crate) fn for_each(self, mut each: impl FnMut(u8)) {
        for (mut word, first) in self.0.into_iter().zip([0, 64, 128, 192]) {
            while word != 0 {
                each(first + word.trailing_zeros() as u8);
                word &= word - 1;
            }
        }
    }
}

impl BitOrAssign for NodeSet {
    fn bitor_assign(&mut self, other: NodeSet) {
        self.0.iter_mut().zip(other.0).for_each(|(word, other)| *word |= other);
    }
}

impl NodeSetPool {
    pub(crate) fn new(keys: HashSeeds) -> NodeSetPool {
        let nodes = NodesByClass::default();
        let mut ids = HashMap::with_hasher(keys.hasher());
        ids.insert(nodes, EMPTY);
        NodeSetPool {
            sets: vec![InternedNodeSet { nodes, filters: 0, is_duplicate: false }],
            ids,
            free: Vec::new(),
        }
    }

    pub(crate) fn nodes(&self, set: u32) -> &NodesByClass {
        &self.sets[set as usize].nodes
    }

    /// Returns the QoS classes that `node` needs in this set.
    pub(crate) fn wants(&self, set: u32, node: u8) -> QosClasses {
        self.nodes(set).map(|nodes| nodes.contains(node)).into()
    }

    /// Moves one filter from `set` to the set in which `node` needs `wants` and all other nodes are
    /// unchanged.
    pub(crate) fn change(&mut self, set: &mut u32, node: u8, wants: QosClasses) {
        let next = self.with_wants(*set, node, wants);
        self.move_filter(*set, next);
        *set = next;
    }

    /// Removes `node` from all sets, which keep their ids. Returns whether a set now equals another, in which
    /// case [`NodeSetPool::deduplicate`] can free memory.
    pub(crate) fn remove_node(&mut self, node: u8) -> bool {
        let mut has_duplicates = false;
        for (id, set) in (0..).zip(&mut self.sets) {
            let before = set.nodes;
            set.nodes.iter_mut().for_each(|nodes| nodes.set(node, false));
            if set.nodes != before && !set.is_duplicate {
                self.ids.remove(&before);
                set.is_duplicate = *self.ids.entry(set.nodes).or_insert(id) != id;
                has_duplicates |= set.is_duplicate;
            }
        }
        has_duplicates
    }

    /// Moves one filter from a duplicate set to the interned set with the same nodes, which may be [`EMPTY`].
    pub(crate) fn deduplicate(&mut self, set: &mut u32) {
        if self.sets[*set as usize].is_duplicate {
            let next = self.intern(*self.nodes(*set));
            self.move_filter(*set, next);
            *set = next;
        }
    }

    /// Returns the id of the set that equals `set` except that `node` needs `wants`, creating it if
    /// necessary.
    fn with_wants(&mut self, set: u32, node: u8, wants: QosClasses) -> u32 {
        let mut nodes = *self.nodes(set);
        nodes.iter_mut().zip(wants.by_class()).for_each(|(nodes, wants)| nodes.set(node, wants));
        self.intern(nodes)
    }

    fn intern(&mut self, nodes: NodesByClass) -> u32 {
        if let Some(id) = self.ids.get(&nodes) {
            return *id;
        }
        let new = InternedNodeSet { nodes, filters: 0, is_duplicate: false };
        let id = match self.free.pop() {
            Some(id) => {
                self.sets[id as usize] = new;
                id
            }
            None => {
                self.sets.push(new);
                u32::try_from(self.sets.len() - 1).expect("memory runs out before 2^32 sets")
            }
        };
        self.ids.insert(nodes, id);
        id
    }

    /// Moves a filter reference between sets, and frees the old set if no filter refers to it any more.
    fn move_filter(&mut self, from: u32, to: u32) {
        if to != EMPTY {
            self.sets[to as usize].filters += 1;
        }
        if from == EMPTY {
            return;
        }
        let set = &mut self.sets[from as usize];
        set.filters -= 1;
        if set.filters == 0 {
            if !set.is_duplicate {
                self.ids.remove(&set.nodes);
            }
            set.nodes = NodesByClass::default();
            self.free.push(from);
        }
    }

    /// Returns the number of sets in use, excluding the empty set.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.ids.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_are_interned_and_freed() {
        let mut sets = NodeSetPool::new(HashSeeds::from([1, 2, 3, 4]));
        let mut filters = [EMPTY; 100];
        for node in [0, 63, 64, 255] {
            filters.iter_mut().for_each(|set| sets.change(set, node, QosClasses::EVERYTHING));
            assert_eq!((sets.len(), filters), (1, [filters[0]; 100]));
        }
        sets.change(&mut filters[0], 64, QosClasses::NOTHING);
        assert_eq!(sets.len(), 2);
        assert!(sets.remove_node(64));
        assert!(filters.iter().all(|set| sets.wants(*set, 64) == QosClasses::NOTHING));
        filters.iter_mut().for_each(|set| sets.deduplicate(set));
        assert_eq!((sets.len(), filters, sets.remove_node(64)), (1, [filters[0]; 100], false));
        let mut nodes = Vec::new();
        sets.nodes(filters[0])[0].for_each(|node| nodes.push(node));
        assert_eq!(nodes, [0, 63, 255]);
        for node in nodes {
            filters.iter_mut().for_each(|set| sets.change(set, node, QosClasses::NOTHING));
        }
        assert_eq!((sets.len(), filters), (0, [EMPTY; 100]));
        assert!(sets.sets.len() < 5, "ids are reused");
    }
}
