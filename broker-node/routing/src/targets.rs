use std::collections::HashMap;
use std::hash::Hash;

/// Up to this many targets, a linear search is faster and much smaller than an index.
const LINEAR_MAX: usize = 16;

/// The targets of one filter, with their options. Their order is unspecified.
#[derive(Clone)]
pub(crate) enum FilterTargets<T, O> {
    /// Zero or one target. Most filters have a single target, and storing that target inline saves an
    /// allocation and a pointer dereference.
    Inline(Option<(T, O)>),
    /// Two or more targets.
    Many(Box<TargetList<T, O>>),
}

#[derive(Clone)]
pub(crate) struct TargetList<T, O> {
    entries: Vec<(T, O)>,
    /// The position of each target in `entries`. Built when there are more than [`LINEAR_MAX`] entries, and
    /// dropped by [`TargetList::shrink`].
    index: Option<HashMap<T, usize>>,
}

impl<T, O> Default for FilterTargets<T, O> {
    fn default() -> FilterTargets<T, O> {
        FilterTargets::Inline(None)
    }
}

impl<T: Copy + Eq + Hash, O> FilterTargets<T, O> {
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, FilterTargets::Inline(None))
    }

    pub(crate) fn as_slice(&self) -> &[(T, O)] {
        match self {
            FilterTargets::Inline(inline) => inline.as_slice(),
            FilterTargets::Many(many) => &many.entries,
        }
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, (T, O)> {
        self.as_slice().iter()
    }

    /// Inserts or updates `target`, and returns its previous options.
    pub(crate) fn insert(&mut self, target: T, options: O) -> Option<O> {
        match self {
            FilterTargets::Inline(Some((only, previous))) if *only == target => {
                Some(std::mem::replace(previous, options))
            }
            FilterTargets::Inline(inline) => {
                let new = Some((target, options));
                *self = match inline.take() {
                    None => FilterTargets::Inline(new),
                    first => {
                        let entries = first.into_iter().chain(new).collect();
                        FilterTargets::Many(Box::new(TargetList { entries, index: None }))
                    }
                };
                None
            }
            FilterTargets::Many(many) => many.insert(target, options),
        }
    }

    /// Removes `target`, and returns its position and options. The last target moves to that position.
    pub(crate) fn remove(&mut self, target: T) -> Option<(usize, O)> {
        match self {
            FilterTargets::Inline(inline) => {
                inline.take_if(|(only, _)| *only == target).map(|(_, options)| (0, options))
            }
            FilterTargets::Many(many) => {
                let removed = many.remove(target)?;
                if many.entries.len() == 1 {
                    *self = FilterTargets::Inline(many.entries.pop());
                }
                Some(removed)
            }
        }
    }
}

impl<T: Copy + Eq + Hash, O> TargetList<T, O> {
    fn insert(&mut self, target: T, options: O) -> Option<O> {
        if let Some(at) = self.position(target) {
            return Some(std::mem::replace(&mut self.entries[at].1, options));
        }
        if let Some(index) = &mut self.index {
            index.insert(target, self.entries.len());
        }
        self.entries.push((target, options));
        if self.index.is_none() && self.entries.len() > LINEAR_MAX {
            let positions = self.entries.iter().enumerate().map(|(at, (target, _))| (*target, at));
            self.index = Some(positions.collect());
        }
        None
    }

    fn remove(&mut self, target: T) -> Option<(usize, O)> {
        let at = self.position(target)?;
        let (_, options) = self.entries.swap_remove(at);
        if let Some(index) = &mut self.index {
            index.remove(&target);
            if let Some((moved, _)) = self.entries.get(at) {
                index.insert(*moved, at);
            }
        }
        self.shrink();
        Some((at, options))
    }

    fn position(&self, target: T) -> Option<usize> {
        match &self.index {
            Some(index) => index.get(&target).copied(),
            None => self.entries.iter().position(|(entry, _)| *entry == target),
        }
    }

    /// Releases memory. The thresholds are well below those for growing, so that repeatedly adding and
    /// removing one target does not reallocate.
    fn shrink(&mut self) {
        let len = self.entries.len();
        if len <= LINEAR_MAX / 2 {
            self.index = None;
        }
        if len * 4 <= self.entries.capacity() {
            self.entries.shrink_to(len * 2);
            if let Some(index) = &mut self.index {
                index.shrink_to(len * 2);
            }
        }
    }
}
