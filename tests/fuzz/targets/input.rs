//! Reads arbitrary bytes as a series of decisions, and records the resulting events.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The unread part of an input.
pub(super) struct FuzzInputReader<'a>(&'a [u8]);

impl<'a> FuzzInputReader<'a> {
    pub(super) fn new(data: &'a [u8]) -> FuzzInputReader<'a> {
        FuzzInputReader(data)
    }

    /// Reads a byte. Returns `None` at the end of the input.
    pub(super) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// Reads a number below `count`. Returns `None` at the end of the input.
    pub(super) fn below(&mut self, count: u8) -> Option<u8> {
        self.byte().map(|byte| byte % count)
    }

    /// Reads a length byte and that many bytes, or as many as remain.
    pub(super) fn bytes(&mut self) -> &'a [u8] {
        let len = usize::from(self.byte().unwrap_or(0)).min(self.0.len());
        let (taken, rest) = self.0.split_at(len);
        self.0 = rest;
        taken
    }

    pub(super) fn rest(self) -> &'a [u8] {
        self.0
    }
}

/// The pairs of consecutive events that an input produced. An input with a new pair is worth keeping.
#[derive(Default)]
pub(crate) struct EventPairCoverage {
    pairs: HashSet<u64>,
    last: u64,
}

impl EventPairCoverage {
    pub(super) fn note(&mut self, event: impl Hash) {
        let mut hasher = DefaultHasher::new();
        event.hash(&mut hasher);
        let event = hasher.finish();
        self.pairs.insert(self.last.rotate_left(1) ^ event);
        self.last = event;
    }

    /// Returns hashes of the pairs, which are not stable across builds.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = u64> {
        self.pairs.iter().copied()
    }
}
