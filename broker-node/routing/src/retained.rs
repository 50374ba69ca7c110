//! The retained message store: a trie of topic levels with paginated lookup.

use std::collections::BTreeMap;
use std::ops::Bound;

use revoq_mqtt::{Level, Topic, TopicFilter};

/// Maximum number of levels in a retained topic. It bounds the recursion depth of trie traversals.
pub const RETAINED_LEVELS_MAX: usize = 256;

/// A map from topics to values that can be queried by topic filter.
#[derive(Debug)]
pub struct RetainedTrie<V> {
    root: RetainedNode<V>,
    len: usize,
}

#[derive(Debug)]
struct RetainedNode<V> {
    entry: Option<(Topic, V)>,
    children: BTreeMap<Box<[u8]>, RetainedNode<V>>,
}

/// The state of a traversal: the unmatched levels of the filter, and the remaining levels of the topic to
/// resume after. `after` is `None` once the traversal has passed that topic.
#[derive(Clone, Copy)]
struct TraversalCursor<'a> {
    filter: &'a [Level<'a>],
    after: Option<&'a [&'a [u8]]>,
}

/// The state that one traversal shares among all nodes.
struct Traversal<'a, F> {
    visit: F,
    steps: usize,
    /// The levels of the current node.
    path: Vec<&'a [u8]>,
    /// The node at which the steps were used up.
    stopped_at: Option<Topic>,
}

impl<V> Default for RetainedTrie<V> {
    fn default() -> RetainedTrie<V> {
        RetainedTrie { root: RetainedNode::default(), len: 0 }
    }
}

impl<V> Default for RetainedNode<V> {
    fn default() -> RetainedNode<V> {
        RetainedNode { entry: None, children: BTreeMap::new() }
    }
}

impl<V> RetainedTrie<V> {
    /// Returns the number of stored topics.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the store is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value stored for `topic`.
    #[must_use]
    pub fn get(&self, topic: &Topic) -> Option<&V> {
        let mut node = &self.root;
        for level in topic.levels() {
            node = node.children.get(level)?;
        }
        node.entry.as_ref().map(|(_, value)| value)
    }

    /// Stores a value and returns the previous one.
    ///
    /// A topic with more than [`RETAINED_LEVELS_MAX`] levels is rejected, and `value` is returned as the
    /// error.
    pub fn insert(&mut self, topic: &Topic, value: V) -> Result<Option<V>, V> {
        if topic.levels().nth(RETAINED_LEVELS_MAX).is_some() {
            return Err(value);
        }
        let mut node = &mut self.root;
        for level in topic.levels() {
            if !node.children.contains_key(level) {
                node.children.insert(level.into(), RetainedNode::default());
            }
            node = node.children.get_mut(level).expect("the child exists or was just inserted");
        }
        let previous = node.entry.replace((topic.detached(), value));
        self.len += usize::from(previous.is_none());
        Ok(previous.map(|(_, value)| value))
    }

    /// Removes and returns the value stored for `topic`.
    pub fn remove(&mut self, topic: &Topic) -> Option<V> {
        let levels: Vec<&[u8]> = topic.levels().take(RETAINED_LEVELS_MAX + 1).collect();
        let removed = self.root.remove(&levels)?;
        self.len -= 1;
        debug_assert!(self.len > 0 || self.root.children.is_empty(), "no node is leaked");
        Some(removed)
    }

    /// Calls `visit` for each topic that matches `filter` and sorts after `after`, until `visit` returns
    /// false. Each node of the trie takes one of `steps`, whether or not it matches. If they are used up, returns the
    /// value of `after` with which to continue.
    ///
    /// Topics are ordered level by level. Wildcards do not match a first level that starts with `$`
    /// ([MQTT-4.7.2-1]). A shared subscription prefix is not stripped from `filter`.
    pub fn matches<'a>(
        &'a self,
        filter: &TopicFilter,
        after: Option<&Topic>,
        steps: &mut usize,
        visit: impl FnMut(&'a Topic, &'a V) -> bool,
    ) -> Option<Topic> {
        let filter: Vec<Level<'_>> = filter.levels().collect();
        let after: Option<Vec<&[u8]>> = after.map(|topic| topic.levels().collect());
        let mut traversal = Traversal { visit, steps: *steps, path: Vec::new(), stopped_at: None };
        self.root.walk(TraversalCursor { filter: &filter, after: after.as_deref() }, &mut traversal);
        *steps = traversal.steps;
        traversal.stopped_at
    }
}

impl<V> RetainedNode<V> {
    fn remove(&mut self, levels: &[&[u8]]) -> Option<V> {
        let Some((level, rest)) = levels.split_first() else {
            return self.entry.take().map(|(_, value)| value);
        };
        let child = self.children.get_mut(*level)?;
        let removed = child.remove(rest);
        if child.entry.is_none() && child.children.is_empty() {
            self.children.remove(*level);
        }
        removed
    }

    /// Walks the descendants. Returns false once the traversal must stop.
    fn walk<'a>(
        &'a self,
        cursor: TraversalCursor<'_>,
        traversal: &mut Traversal<'a, impl FnMut(&'a Topic, &'a V) -> bool>,
    ) -> bool {
        let filter = match cursor.filter {
            [] => return true,
            [Level::Name(name), filter @ ..] => {
                let Some(after) = cursor.descend(name) else { return true };
                let Some((name, child)) = self.children.get_key_value(*name) else { return true };
                return child.enter(name, TraversalCursor { filter, after }, traversal);
            }
            [Level::Single, rest @ ..] => rest,
            // `#` also matches all descendants, so it stays in the filter.
            [Level::Multi, ..] => cursor.filter,
        };
        let from =
            cursor.after.and_then(<[_]>::first).map_or(Bound::Unbounded, |first| Bound::Included(*first));
        let mut children = self.children.range::<[u8], _>((from, Bound::Unbounded));
        while let Some((name, child)) = children.next() {
            if traversal.path.is_empty() && name.starts_with(b"$") {
                children = self.children.range::<[u8], _>((Bound::Included(&b"%"[..]), Bound::Unbounded));
            } else if let Some(after) = cursor.descend(name)
                && !child.enter(name, TraversalCursor { filter, after }, traversal)
            {
                return false;
            }
        }
        true
    }

    /// Visits this node, unless an earlier traversal has, and then walks its descendants.
    fn enter<'a>(
        &'a self,
        name: &'a [u8],
        cursor: TraversalCursor<'_>,
        traversal: &mut Traversal<'a, impl FnMut(&'a Topic, &'a V) -> bool>,
    ) -> bool {
        traversal.path.push(name);
        if cursor.after.is_none() {
            let entry = self.entry.as_ref().filter(|_| matches!(cursor.filter, [] | [Level::Multi]));
            if entry.is_some_and(|(topic, value)| !(traversal.visit)(topic, value)) || !traversal.take_step()
            {
                return false;
            }
        }
        let goes_on = self.walk(cursor, traversal);
        traversal.path.pop();
        goes_on
    }
}

impl<F> Traversal<'_, F> {
    /// Returns false if the traversal stops at the current node. It cannot stop at an empty first level, which is no topic.
    fn take_step(&mut self) -> bool {
        self.steps = self.steps.saturating_sub(1);
        if self.steps == 0 {
            self.stopped_at = str::from_utf8(&self.path.join(&b'/')).ok().and_then(|path| path.parse().ok());
        }
        self.stopped_at.is_none()
    }
}

impl<'a> TraversalCursor<'a> {
    /// Returns the value of `after` for the child called `name`, or `None` if that whole subtree sorts before
    /// the resume point.
    fn descend(&self, name: &[u8]) -> Option<Option<&'a [&'a [u8]]>> {
        match self.after.and_then(<[_]>::split_first) {
            None => Some(None),
            Some((first, rest)) if *first == name => Some(Some(rest)),
            Some((first, _)) => (name > *first).then_some(None),
        }
    }
}
