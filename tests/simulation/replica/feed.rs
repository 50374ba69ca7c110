//! The ring buffer of recent events, which watchers read with cursors. Models `state/feed.rs` and
//! `watch/source.rs` of control-plane/replica.

use std::collections::VecDeque;
use std::rc::Rc;

use revoq_credentials::Event;

use super::StateMachine;
use crate::clock::SimulatedTime;

/// The maximum number of events in one message to a broker.
const BATCH_EVENTS_MAX: usize = 8;

/// An event that all watchers share.
#[derive(Clone, Debug)]
pub(crate) struct FeedEvent {
    pub(crate) revision: u64,
    pub(crate) event: Rc<Event>,
    /// When this replica applied the event, in true time.
    pub(crate) applied: SimulatedTime,
}

/// The result of reading after a cursor.
#[derive(Debug)]
pub(crate) enum FeedReadResult {
    /// The next events and the new cursor.
    Events { events: Vec<Rc<Event>>, cursor: u64 },
    /// There are no events up to the new cursor.
    Idle { cursor: u64 },
    /// The events are no longer available, so the reader needs a snapshot.
    Resync,
}

/// Recent events. Readers keep their own cursors.
#[derive(Debug)]
pub(crate) struct EventFeed {
    events: VecDeque<FeedEvent>,
    events_max: usize,
    /// Every event after this revision is in `events`.
    floor: u64,
    applied: u64,
}

impl EventFeed {
    pub(crate) fn new(events_max: usize) -> EventFeed {
        EventFeed { events: VecDeque::new(), events_max, floor: 0, applied: 0 }
    }

    pub(crate) fn events_max(&self) -> usize {
        self.events_max
    }

    pub(crate) fn publish(&mut self, applied: u64, event: Option<FeedEvent>) {
        self.events.extend(event);
        self.applied = applied;
        if self.events.len() > self.events_max {
            self.floor = self.events.pop_front().map_or(self.floor, |oldest| oldest.revision);
        }
    }

    /// Resets the feed after the state was replaced, because the events that led to it are unknown.
    pub(crate) fn restored(&mut self, applied: u64) {
        self.events.clear();
        self.floor = applied;
        self.applied = applied;
    }

    pub(crate) fn revision(&self) -> u64 {
        self.applied
    }

    /// Returns the last revision up to `revision` that has an event, as far as the ring buffer can tell.
    pub(crate) fn last_event(&self, revision: u64) -> u64 {
        let next = self.events.partition_point(|event| event.revision <= revision);
        let last = next.checked_sub(1).map_or(self.floor, |last| self.events[last].revision);
        last.min(revision)
    }

    /// Returns when `revision` was applied, if its event is still in the ring buffer.
    pub(crate) fn applied_at(&self, revision: u64) -> Option<SimulatedTime> {
        let at = self.events.binary_search_by_key(&revision, |event| event.revision).ok()?;
        Some(self.events[at].applied)
    }

    fn floor(&self) -> u64 {
        self.floor
    }

    fn after(&self, cursor: u64) -> FeedReadResult {
        let from = self.events.partition_point(|event| event.revision <= cursor);
        let batch = self.events.range(from..).take(BATCH_EVENTS_MAX);
        let events: Vec<_> = batch.map(|event| Rc::clone(&event.event)).collect();
        match events.last() {
            None => FeedReadResult::Idle { cursor: cursor.max(self.applied) },
            Some(_) if from + events.len() == self.events.len() => {
                FeedReadResult::Events { events, cursor: self.applied }
            }
            Some(last) => FeedReadResult::Events { cursor: last.revision.0, events },
        }
    }
}

impl StateMachine {
    /// Reads the events after `cursor` from the ring buffer, or from the change rows if they are older.
    pub(crate) fn read_after(&self, cursor: u64) -> FeedReadResult {
        let floor = self.feed.floor();
        if cursor >= floor {
            return self.feed.after(cursor);
        }
        if self.skips_compacted_events() {
            return self.feed.after(floor);
        }
        let Some(changes) = self.changes(cursor) else { return FeedReadResult::Resync };
        let events: Vec<_> = changes.take(BATCH_EVENTS_MAX).collect();
        let all = events.len() < BATCH_EVENTS_MAX;
        let last = events.last().map_or(cursor, |event| event.revision.0);
        let cursor = if all { last.max(floor) } else { last };
        if events.is_empty() {
            FeedReadResult::Idle { cursor }
        } else {
            FeedReadResult::Events { events, cursor }
        }
    }
}
