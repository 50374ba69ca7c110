//! The leader's send buffer for one broker node.

use std::collections::{BTreeSet, VecDeque};

use revoq_lease::MonotonicTime;

use crate::resumption::EntryChanges;
use crate::wire::{self, FRAME_BYTES, LeaderToNode};
use crate::{Position, Process, ResumePoint};

/// The backlog in bytes beyond which messages for a node are skipped. The node reads them once it has caught
/// up.
const BACKLOG_BYTES: usize = 8 * 1024 * 1024;
const LARGE_MESSAGE_BYTES: usize = FRAME_BYTES / 16;
/// The maximum number of queues in one [`LeaderToNode::QueuesChanged`].
const QUEUES_PER_ITEM_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct NodeStream {
    pub(super) process: Process,
    /// When the stream opened or last delivered a frame.
    pub(super) heard: MonotonicTime,
    /// Each frame holds whole items.
    frames: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Interest changes with their entry indexes, held until the initial announcement is complete.
    unannounced: Option<Vec<(u64, Vec<u8>)>>,
    /// Encoded wills and events, held likewise. The node needs the shared subscriptions to publish them.
    held_wills: Vec<Vec<u8>>,
    /// The index as of which the interest was announced. It may be ahead of the effects that were handled.
    announced_at: u64,
    /// Whether the node will learn of every message in its queues. On a stream that was not resumed, this
    /// holds from the node's first acknowledgement, which follows its requests for delivery.
    pub(super) is_delivering: bool,
    /// The last checkpoint that was sent.
    checkpoint: Option<ResumePoint>,
    /// Whether messages were skipped.
    has_missed: bool,
    /// Wills that the node was asked to publish and has not yet confirmed.
    pub(super) wills: BTreeSet<Position>,
    /// The sequence number of the last renewal, if it was rejected.
    pub(super) rejected_renewal: Option<u64>,
}

impl NodeStream {
    pub(super) fn new(process: Process, now: MonotonicTime) -> NodeStream {
        NodeStream {
            process,
            heard: now,
            frames: VecDeque::new(),
            bytes: 0,
            unannounced: Some(Vec::new()),
            held_wills: Vec::new(),
            announced_at: 0,
            is_delivering: false,
            checkpoint: None,
            has_missed: false,
            wills: BTreeSet::new(),
            rejected_renewal: None,
        }
    }

    pub(super) fn send(&mut self, item: &LeaderToNode<'_>) {
        self.append(|frame| wire::put(item, frame));
    }

    fn append(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        if self.frames.back().is_none_or(|frame| frame.len() >= FRAME_BYTES) {
            self.frames.push_back(Vec::new());
        }
        if let Some(frame) = self.frames.back_mut() {
            let before = frame.len();
            put(frame);
            self.bytes += frame.len() - before;
        }
    }

    /// Sends a message, unless the node has fallen too far behind.
    pub(super) fn deliver(&mut self, item: &LeaderToNode<'_>) {
        self.has_missed |= self.bytes > BACKLOG_BYTES;
        if self.has_missed {
            return;
        }
        self.append(|frame| {
            // Otherwise, the frame's messages would be copied whenever it grows.
            if let LeaderToNode::Message { message, .. } = item
                && message.len() >= LARGE_MESSAGE_BYTES
            {
                frame.reserve(FRAME_BYTES + message.len() - frame.len());
            }
            wire::put(item, frame);
        });
    }

    /// Asks the node to publish a will or an event, once the initial announcement is complete.
    pub(super) fn send_will(&mut self, tenant: &str, position: Position, message: &[u8]) {
        let will = LeaderToNode::Will { tenant, position, message };
        self.wills.insert(position);
        if self.is_announced() {
            self.send(&will);
        } else {
            self.held_wills.push(revoq_rows::encode(&will));
        }
    }

    /// Sends an encoded interest change, or holds it until the initial announcement is complete.
    pub(super) fn notify(&mut self, index: u64, item: &[u8]) {
        match &mut self.unannounced {
            Some(later) => later.push((index, item.to_vec())),
            None if index <= self.announced_at => {}
            None => self.append(|frame| frame.extend_from_slice(item)),
        }
    }

    /// Signals that all changes of the entry at `index` have been sent.
    pub(super) fn complete(&mut self, index: u64) {
        if self.is_announced() {
            self.send(&LeaderToNode::Announced(index));
        }
    }

    /// Whether the node has been sent the full interest of persistent sessions.
    pub(super) fn is_announced(&self) -> bool {
        self.unannounced.is_none()
    }

    /// Completes the initial announcement as of `index`, and sends the changes made since.
    pub(super) fn announced(&mut self, index: u64) {
        let Some(later) = self.unannounced.take() else { return };
        let later = later.into_iter().filter(|(of, _)| *of > index);
        self.announced_at = index;
        let mut last = index;
        for (index, item) in later {
            self.append(|frame| frame.extend_from_slice(&item));
            last = index;
        }
        self.send(&LeaderToNode::Announced(last));
        for will in std::mem::take(&mut self.held_wills) {
            self.append(|frame| frame.extend_from_slice(&will));
        }
    }

    /// Sends the changes up to the index `applied` in place of the initial announcement.
    pub(super) fn resume<'a>(&mut self, changes: impl Iterator<Item = &'a EntryChanges>, applied: u64) {
        self.send(&LeaderToNode::Resumed);
        let mut queues = Vec::new();
        for entry in changes {
            self.append(|frame| frame.extend_from_slice(&entry.interest));
            queues.extend_from_slice(&entry.queues);
        }
        queues.sort_unstable();
        queues.dedup();
        for part in queues.chunks(QUEUES_PER_ITEM_MAX) {
            self.send(&LeaderToNode::QueuesChanged {
                queues: part.to_vec(),
                until: Position::end_of(applied),
            });
        }
        self.is_delivering = true;
        self.announced(applied);
    }

    /// Sends the checkpoint for the index `applied`. Only the first one is worth a frame of its own.
    pub(super) fn checkpoint(&mut self, point: ResumePoint, applied: u64) {
        let is_current =
            self.is_announced() && self.announced_at <= applied && self.is_delivering && !self.has_missed;
        if is_current && self.checkpoint.is_none_or(|sent| sent != point && !self.frames.is_empty()) {
            self.checkpoint = Some(point);
            self.send(&LeaderToNode::Checkpoint(point));
        }
    }

    pub(super) fn has_frame(&self) -> bool {
        self.has_missed || !self.frames.is_empty()
    }

    /// Returns the next frame. If messages were skipped and the buffer has drained, tells the node the
    /// position from which delivery resumes.
    pub(super) fn take_frame(&mut self, applied: u64) -> Option<Vec<u8>> {
        if self.frames.is_empty() && std::mem::take(&mut self.has_missed) {
            self.send(&LeaderToNode::Missed(Position::end_of(applied)));
        }
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some(frame)
    }
}
