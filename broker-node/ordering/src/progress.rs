//! Tracks which retained messages a persistent session has received.
//!
//! The log does not queue retained messages for a session. It stores a cursor for each subscription, so that
//! the next connection continues the snapshot. The cursor passes a message once the client has acknowledged
//! it, or once the log has a copy from which to resend it.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message::Delivery;
use revoq_message_log::Position;
use revoq_mqtt::{PacketId, QoS, Topic, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::DeliveryProgress;

/// Marks the [position](Delivery::position) of a retained message, which is not a position in the log.
const SYNTHETIC: u64 = 1 << 63;

/// How far a subscription has received its retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The topic filter.
    pub filter: TopicFilter,
    /// The topic after which the remaining messages start, or `None` if none remain.
    pub next: Option<Topic>,
}

/// The retained messages that were passed to a persistent session and are not covered by a checkpoint yet.
#[derive(Debug, Default)]
pub struct SnapshotProgress {
    last_position: u64,
    /// By synthetic position, which is delivery order.
    marks: BTreeMap<u64, Mark>,
    unfinished: usize,
}

#[derive(Debug)]
struct Mark {
    /// The checkpoint that is reached with this message. `None` if its snapshot was stopped.
    checkpoint: Option<Checkpoint>,
    state: MarkState,
}

#[derive(Debug)]
enum MarkState {
    Unfinished(Delivery),
    /// Unfinished, but the log has a copy under this packet identifier.
    Copied(PacketId),
    Finished,
}

impl SnapshotProgress {
    /// Creates the progress of the connection with this claim. Its positions differ from those of the
    /// session's earlier connections, whose messages may still be in flight.
    #[must_use]
    pub fn new(claim: Position) -> SnapshotProgress {
        let last_position = stable_hash(&claim.0.to_be_bytes()) >> 2;
        SnapshotProgress { last_position, ..SnapshotProgress::default() }
    }

    /// Whether a delivery position belongs to a retained message, which no queue holds.
    #[must_use]
    pub fn is_synthetic(position: u64) -> bool {
        position & SYNTHETIC != 0
    }

    pub(crate) fn unfinished(&self) -> usize {
        self.unfinished
    }

    /// Tracks a message that is passed to the session, and gives it a position unless it has QoS 0.
    pub(crate) fn track(&mut self, filter: &TopicFilter, delivery: Delivery) -> Delivery {
        let position = self.mark(filter, Some(delivery.message().topic().clone()));
        if delivery.qos() == QoS::AtMostOnce {
            self.merge_finished(position);
            return delivery;
        }
        let delivery = delivery.with_position(position);
        self.marks.entry(position).and_modify(|mark| mark.state = MarkState::Unfinished(delivery.clone()));
        self.unfinished += 1;
        delivery
    }

    /// Records that all messages of a filter have been passed to the session.
    pub(crate) fn track_end(&mut self, filter: &TopicFilter) {
        let position = self.mark(filter, None);
        self.merge_finished(position);
    }

    fn mark(&mut self, filter: &TopicFilter, next: Option<Topic>) -> u64 {
        self.last_position = (self.last_position + 1) | SYNTHETIC;
        debug_assert!(self.marks.range(self.last_position..).next().is_none(), "marks are in delivery order");
        let checkpoint = Some(Checkpoint { filter: filter.clone(), next });
        self.marks.insert(self.last_position, Mark { checkpoint, state: MarkState::Finished });
        self.last_position
    }

    /// Removes the finished marks around `position` that a later finished mark supersedes. The number of marks
    /// then depends on the number of unfinished messages, not on the size of the snapshot.
    fn merge_finished(&mut self, position: u64) {
        let before = self.marks.range(..position).next_back().map(|(before, _)| *before);
        for earlier in before.into_iter().chain([position]) {
            let mut pair = self.marks.range(earlier..).map(|(_, mark)| mark);
            let (Some(first), second) = (pair.next(), pair.next()) else { continue };
            let is_superseded = first.filter().is_none()
                || second.is_some_and(|second| second.is_finished() && second.filter() == first.filter());
            if first.is_finished() && is_superseded {
                self.marks.remove(&earlier);
            }
        }
    }

    /// Reports no more checkpoints for the messages that these filters have delivered so far.
    pub(crate) fn forget(&mut self, filters: &BTreeSet<&TopicFilter>) {
        self.marks.retain(|_, mark| {
            mark.checkpoint.take_if(|checkpoint| filters.contains(&checkpoint.filter));
            mark.checkpoint.is_some() || !mark.is_finished()
        });
    }

    /// Returns an unfinished message of which the log has no copy.
    #[must_use]
    pub fn uncopied(&self, position: u64) -> Option<&Delivery> {
        match &self.marks.get(&position)?.state {
            MarkState::Unfinished(delivery) => Some(delivery),
            MarkState::Copied(_) | MarkState::Finished => None,
        }
    }

    /// Records that the log is about to store a copy of a message, under this packet identifier.
    pub fn mark_copied(&mut self, packet_id: PacketId, position: u64) {
        if let Some(mark) = self.marks.get_mut(&position).filter(|mark| !mark.is_finished()) {
            mark.state = MarkState::Copied(packet_id);
        }
    }

    /// Handles the session's progress, and removes from it what the log must not record.
    pub fn handle_progress(&mut self, progress: &mut DeliveryProgress) {
        debug_assert!(self.unfinished <= self.marks.len(), "every unfinished message keeps its mark");
        if self.marks.is_empty() {
            return;
        }
        progress.finished.retain(|position| {
            let Some(mark) = self.marks.get_mut(position).filter(|mark| !mark.is_finished()) else {
                return true;
            };
            let is_copied =
                matches!(std::mem::replace(&mut mark.state, MarkState::Finished), MarkState::Copied(_));
            self.unfinished -= 1;
            self.merge_finished(*position);
            is_copied
        });
        // A session that ends releases the identifiers of unsent QoS 2 messages. The cursor has passed these
        // messages, so the next connection must send them from their copies.
        if !progress.completed.is_empty() {
            let copied: BTreeSet<PacketId> = self.marks.values().filter_map(Mark::copied).collect();
            progress.completed.retain(|completed| !copied.contains(completed));
        }
    }

    /// Whether [`SnapshotProgress::take_checkpoints`] has anything to return.
    #[inline]
    #[must_use]
    pub fn has_checkpoints(&self) -> bool {
        self.marks.first_key_value().is_some_and(|(_, mark)| mark.is_finished())
    }

    /// Takes the checkpoints up to the first unfinished message.
    pub fn take_checkpoints(&mut self) -> Vec<Checkpoint> {
        let mut checkpoints = Vec::new();
        while let Some(first) = self.marks.first_entry().filter(|first| first.get().is_finished()) {
            checkpoints.extend(first.remove().checkpoint);
        }
        checkpoints
    }

    /// Returns the checkpoints that are valid once the log has stored the copies.
    #[must_use]
    pub fn checkpoints_with_copies(&self) -> Vec<&Checkpoint> {
        let reached = self.marks.values().take_while(|mark| !matches!(mark.state, MarkState::Unfinished(_)));
        let mut checkpoints: Vec<&Checkpoint> = Vec::new();
        for checkpoint in reached.filter_map(|mark| mark.checkpoint.as_ref()) {
            checkpoints.pop_if(|earlier| earlier.filter == checkpoint.filter);
            checkpoints.push(checkpoint);
        }
        checkpoints
    }
}

impl Mark {
    fn is_finished(&self) -> bool {
        matches!(self.state, MarkState::Finished)
    }

    fn copied(&self) -> Option<PacketId> {
        if let MarkState::Copied(packet_id) = self.state { Some(packet_id) } else { None }
    }

    fn filter(&self) -> Option<&TopicFilter> {
        self.checkpoint.as_ref().map(|checkpoint| &checkpoint.filter)
    }
}
