use std::hash::Hash;

use revoq_mqtt::{Level, Topic, TopicFilter};

use crate::hash::{HashSeeds, SeededMap, shrink_if_sparse};
use crate::level::{LevelName, next_level};
use crate::targets::FilterTargets;

/// Subscriptions whose filters have wildcards, as a trie of topic levels.
///
/// Nodes are stored in one vector and refer to each other by index. Freed slots are reused, and the vector is
/// compacted when most slots are free.
#[derive(Clone)]
pub(crate) struct FilterTrie<T, O> {
    /// The first node is the root, which is never freed.
    nodes: Vec<TrieNode<T, O>>,
    /// Indexes of unused slots. Their nodes are empty.
    free: Vec<u32>,
    filters: usize,
    keys: HashSeeds,
}

const ROOT: u32 = 0;

/// The trie is not compacted while it has fewer slots than this.
const COMPACT_MIN: usize = 64;

#[derive(Clone)]
struct TrieNode<T, O> {
    named: TrieChildren,
    /// The child for `+`.
    single: Option<u32>,
    /// Targets of the filter that ends at this node.
    here: FilterTargets<T, O>,
    /// Targets of the filter that ends with `#` directly below this node.
    multi: FilterTargets<T, O>,
}

/// The children of a node for literal levels. Most nodes have only one such child.
#[derive(Clone, Default)]
enum TrieChildren {
    #[default]
    None,
    One(LevelName, u32),
    Many(Box<SeededMap<LevelName, u32>>),
}

/// An edge from a node to a child: a literal level or `+`.
#[derive(Clone, Copy)]
enum TrieEdge<'a> {
    Name(&'a [u8]),
    Single,
}

impl<T, O> FilterTrie<T, O> {
    pub(crate) fn new(keys: HashSeeds) -> FilterTrie<T, O> {
        FilterTrie { nodes: vec![TrieNode::default()], free: Vec::new(), filters: 0, keys }
    }
}

impl<T, O> Default for TrieNode<T, O> {
    fn default() -> TrieNode<T, O> {
        TrieNode {
            named: TrieChildren::None,
            single: None,
            here: FilterTargets::default(),
            multi: FilterTargets::default(),
        }
    }
}

impl<T: Copy + Eq + Hash, O> FilterTrie<T, O> {
    pub(crate) fn len(&self) -> usize {
        self.filters
    }

    pub(crate) fn insert(&mut self, filter: &TopicFilter, target: T, options: O) -> Option<O> {
        let (steps, multi) = steps(filter);
        let mut at = ROOT;
        for step in steps {
            at = match self.node(at).child(step) {
                Some(child) => child,
                None => self.add_child(at, step),
            };
        }
        let targets = self.nodes[at as usize].targets(multi);
        self.filters += usize::from(targets.is_empty());
        targets.insert(target, options)
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter, target: T) -> Option<O> {
        let (steps, multi) = steps(filter);
        let mut path = Vec::new();
        let mut at = ROOT;
        for step in steps {
            path.push((at, step));
            at = self.node(at).child(step)?;
        }
        let targets = self.nodes[at as usize].targets(multi);
        let (_, options) = targets.remove(target)?;
        self.filters -= usize::from(targets.is_empty());
        while self.node(at).is_empty() {
            let Some((parent, step)) = path.pop() else { break };
            self.nodes[parent as usize].unlink(step);
            debug_assert_ne!(at, ROOT, "the root is never freed");
            self.free.push(at);
            at = parent;
        }
        debug_assert!(self.filters > 0 || self.free.len() + 1 == self.nodes.len(), "no node is leaked");
        self.compact();
        Some(options)
    }

    /// Visits every path that matches the topic, literal levels first. Unvisited `+` branches go on an
    /// explicit stack. Returns the number of nodes visited, or `None` as soon as `each` does.
    pub(crate) fn matches(
        &self,
        topic: &Topic,
        mut each: impl FnMut(&FilterTargets<T, O>) -> Option<()>,
    ) -> Option<usize> {
        let name = topic.as_bytes();
        let hidden = topic.is_reserved();
        let mut stack: Vec<(u32, Option<usize>)> = Vec::new();
        let mut current = Some((ROOT, Some(0)));
        let mut visited = 0;
        while let Some((at, level)) = current {
            visited += 1;
            let node = self.node(at);
            let wildcards_match = !(hidden && at == ROOT);
            if wildcards_match {
                each(&node.multi)?;
            }
            let Some(start) = level else {
                each(&node.here)?;
                current = stack.pop();
                continue;
            };
            let (name, rest) = next_level(name, start);
            let named = node.child(TrieEdge::Name(name)).map(|child| (child, rest));
            let single = node.single.filter(|_| wildcards_match).map(|child| (child, rest));
            current = match (named, single) {
                (Some(named), Some(single)) => {
                    stack.push(single);
                    Some(named)
                }
                (named, single) => named.or(single).or_else(|| stack.pop()),
            };
        }
        Some(visited)
    }

    fn node(&self, at: u32) -> &TrieNode<T, O> {
        &self.nodes[at as usize]
    }

    fn add_child(&mut self, parent: u32, step: TrieEdge<'_>) -> u32 {
        let child = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(TrieNode::default());
            u32::try_from(self.nodes.len() - 1).expect("memory runs out before 2^32 nodes")
        });
        debug_assert!(self.node(child).is_empty(), "a reused node has no subscribers or children");
        self.nodes[parent as usize].link(step, child, self.keys);
        child
    }

    /// Rebuilds the vector once three quarters of it are free, so at most one node is moved for every three
    /// nodes that were removed.
    fn compact(&mut self) {
        let used = self.nodes.len() - self.free.len();
        if self.nodes.len() < COMPACT_MIN || used * 4 > self.nodes.len() {
            return;
        }
        let mut free = vec![false; self.nodes.len()];
        self.free.iter().for_each(|&at| free[at as usize] = true);
        let mut new_indexes = Vec::with_capacity(self.nodes.len());
        let mut next = 0;
        for &free in &free {
            new_indexes.push(next);
            next += u32::from(!free);
        }
        let nodes = std::mem::take(&mut self.nodes).into_iter().zip(free);
        self.nodes = nodes.filter(|(_, free)| !free).map(|(node, _)| node.reindex(&new_indexes)).collect();
        debug_assert_eq!(self.nodes.len(), used, "no slot was freed twice");
        self.nodes.shrink_to(used * 2);
        self.free = Vec::new();
    }
}

impl<T: Copy + Eq + Hash, O> TrieNode<T, O> {
    fn is_empty(&self) -> bool {
        matches!(self.named, TrieChildren::None)
            && self.single.is_none()
            && self.here.is_empty()
            && self.multi.is_empty()
    }

    fn targets(&mut self, multi: bool) -> &mut FilterTargets<T, O> {
        if multi { &mut self.multi } else { &mut self.here }
    }

    fn child(&self, step: TrieEdge<'_>) -> Option<u32> {
        match (step, &self.named) {
            (TrieEdge::Single, _) => self.single,
            (TrieEdge::Name(_), TrieChildren::None) => None,
            (TrieEdge::Name(name), TrieChildren::One(only, child)) => {
                (only.as_slice() == name).then_some(*child)
            }
            (TrieEdge::Name(name), TrieChildren::Many(children)) => children.get(name).copied(),
        }
    }

    fn link(&mut self, step: TrieEdge<'_>, child: u32, keys: HashSeeds) {
        let TrieEdge::Name(name) = step else {
            self.single = Some(child);
            return;
        };
        self.named = match std::mem::take(&mut self.named) {
            TrieChildren::None => TrieChildren::One(name.into(), child),
            TrieChildren::One(other, at) => {
                let mut children = SeededMap::with_hasher(keys.hasher());
                children.extend([(other, at), (name.into(), child)]);
                TrieChildren::Many(Box::new(children))
            }
            TrieChildren::Many(mut children) => {
                children.insert(name.into(), child);
                TrieChildren::Many(children)
            }
        };
    }

    fn unlink(&mut self, step: TrieEdge<'_>) {
        let TrieEdge::Name(name) = step else {
            self.single = None;
            return;
        };
        self.named = match std::mem::take(&mut self.named) {
            TrieChildren::None | TrieChildren::One(..) => TrieChildren::None,
            TrieChildren::Many(mut children) => {
                children.remove(name);
                shrink_if_sparse(&mut children);
                match children.len() {
                    1 => children
                        .into_iter()
                        .next()
                        .map_or(TrieChildren::None, |(name, child)| TrieChildren::One(name, child)),
                    _ => TrieChildren::Many(children),
                }
            }
        };
    }

    /// Updates the child indexes after compaction. `new_indexes` is indexed by old index.
    fn reindex(mut self, new_indexes: &[u32]) -> TrieNode<T, O> {
        let move_to = |child: &mut u32| *child = new_indexes[*child as usize];
        self.single.iter_mut().for_each(move_to);
        match &mut self.named {
            TrieChildren::None => {}
            TrieChildren::One(_, child) => move_to(child),
            TrieChildren::Many(children) => children.values_mut().for_each(move_to),
        }
        self
    }
}

/// Returns the path of `filter` through the trie, and whether the filter ends with `#`.
fn steps(filter: &TopicFilter) -> (impl Iterator<Item = TrieEdge<'_>>, bool) {
    let steps = filter.levels().filter_map(|level| match level {
        Level::Name(name) => Some(TrieEdge::Name(name)),
        Level::Single => Some(TrieEdge::Single),
        Level::Multi => None,
    });
    (steps, filter.as_bytes().ends_with(b"#"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_filters_releases_memory() {
        let mut trie = FilterTrie::new(HashSeeds::from([1, 2, 3, 4]));
        let filters: Vec<TopicFilter> =
            (0..10_000).map(|n| format!("a/{}/{n}/+", n % 7).parse().expect("a filter")).collect();
        for filter in &filters {
            trie.insert(filter, 1, ());
        }
        assert!(trie.nodes.len() > 20_000);
        for filter in &filters[..9_990] {
            trie.remove(filter, 1);
        }
        assert!(trie.nodes.capacity() < 200 && trie.free.capacity() < 200, "{}", trie.nodes.capacity());
        for filter in &filters[9_990..] {
            trie.remove(filter, 1);
        }
        assert!(trie.nodes[0].is_empty());
        assert_eq!((trie.len(), trie.nodes.len() - trie.free.len()), (0, 1));
    }

    #[test]
    fn freed_slots_are_reused() {
        let mut trie = FilterTrie::new(HashSeeds::from([1, 2, 3, 4]));
        let filter: TopicFilter = "a/b/+".parse().expect("a filter");
        for _ in 0..100 {
            trie.insert(&filter, 1, ());
            trie.remove(&filter, 1);
        }
        assert_eq!(trie.nodes.len(), 4);
    }
}
