//! Lets a broker node continue where its previous stream ended, on any replica.
//!
//! Every replica keeps a [`ChangeHistory`]. The leader marks the points at which a node has been sent
//! everything with [`LeaderToNode::Checkpoint`], and the node opens its next stream with the last one
//! ([`StreamResumption`]). If that entry is in the history, the node is sent only the later changes.

use std::collections::VecDeque;

use crate::wire::{self, LeaderToNode, NodeToLeader, ResumePoint};
use crate::{Effect, Position};

/// The maximum size of a replica's history of changed filters and queues. A broker node that has missed more
/// receives all filters when it reconnects.
pub const HISTORY_BYTES_MAX: usize = 8 * 1024 * 1024; // limit: storage
/// This much of an entry includes its time, and the sender and number of its first command.
const IDENTIFYING_BYTES: usize = 256;

/// The filters, shared subscriptions and queues that the latest entries have changed.
#[derive(Debug, Default)]
pub struct ChangeHistory {
    entries: VecDeque<EntryChanges>,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct EntryChanges {
    point: ResumePoint,
    /// Encoded [`LeaderToNode::Interest`] and [`LeaderToNode::Members`] items.
    pub(crate) interest: Box<[u8]>,
    /// The queues that gained messages.
    pub(crate) queues: Box<[Position]>,
}

impl EntryChanges {
    fn bytes(&self) -> usize {
        // The deque may have twice the capacity that it needs.
        2 * size_of::<EntryChanges>() + self.interest.len() + size_of_val(&*self.queues)
    }
}

impl ChangeHistory {
    /// Records an applied entry. Every entry with effects must be recorded, in order, so a history must be
    /// discarded when a snapshot replaces the state.
    pub fn record(&mut self, index: u64, entry: &[u8], effects: &[Effect]) {
        if effects.is_empty() {
            return;
        }
        let mut interest = Vec::new();
        let mut queues = Vec::new();
        for effect in effects {
            if let Effect::Stored { filters, .. } = effect {
                queues.extend_from_slice(filters);
            } else if let Some(item) = LeaderToNode::interest_change(index, effect) {
                wire::put(&item, &mut interest);
            }
        }
        queues.dedup();
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let hash = entry.iter().take(IDENTIFYING_BYTES).fold(0xcbf2_9ce4_8422_2325, mix);
        let changes = EntryChanges {
            point: ResumePoint { index, hash },
            interest: interest.into(),
            queues: queues.into(),
        };
        self.bytes += changes.bytes();
        self.entries.push_back(changes);
        while let Some(oldest) = self.entries.pop_front_if(|_| self.bytes > HISTORY_BYTES_MAX) {
            self.bytes -= oldest.bytes();
        }
    }

    /// Returns the last entry up to the index `applied`.
    pub(crate) fn point_at(&self, applied: u64) -> Option<ResumePoint> {
        self.entries.iter().rev().map(|entry| entry.point).find(|point| point.index <= applied)
    }

    /// Returns the entries after `point` and up to the index `applied`, or `None` if the point is unknown.
    pub(crate) fn since(
        &self,
        point: ResumePoint,
        applied: u64,
    ) -> Option<impl Iterator<Item = &EntryChanges>> {
        let at = self.entries.binary_search_by_key(&point.index, |entry| entry.point.index).ok()?;
        let later = self.entries.range(at + 1..).take_while(move |entry| entry.point.index <= applied);
        (self.entries[at].point == point && point.index <= applied).then_some(later)
    }
}

/// A broker node's record of the point from which it can resume.
#[derive(Debug, Default)]
pub struct StreamResumption {
    /// Present while the node's interest table is exactly that of this entry.
    point: Option<ResumePoint>,
    /// Whether the current stream was resumed. Unknown until its first item.
    is_resumed: Option<bool>,
}

impl StreamResumption {
    /// Starts a stream, and returns the bytes with which its first frame must begin.
    pub fn begin_stream(&mut self) -> Vec<u8> {
        self.is_resumed = None;
        self.point.map_or_default(|point| NodeToLeader::Resume(point).to_frame())
    }

    /// Must see each item from the leader before the node handles it. Returns `true` if a full announcement
    /// begins, which replaces the node's interest table.
    #[inline]
    pub fn observe(&mut self, item: &LeaderToNode<'_>) -> bool {
        let is_first = self.is_resumed.is_none();
        let starts_over = !*self.is_resumed.get_or_insert(matches!(item, LeaderToNode::Resumed)) && is_first;
        if starts_over || matches!(item, LeaderToNode::Interest { .. } | LeaderToNode::Members { .. }) {
            self.point = None;
        } else if let LeaderToNode::Checkpoint(point) = item {
            self.point = Some(*point);
        }
        starts_over
    }

    /// Whether the current stream continues the previous one. If so, a session to which that stream pushed
    /// messages has missed only those in [`LeaderToNode::QueuesChanged`].
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.is_resumed == Some(true)
    }
}
