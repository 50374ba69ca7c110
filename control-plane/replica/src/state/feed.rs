//! The ring of recent events, encoded once and shared by all watchers.
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use revoq_credentials::Event;
use revoq_lease::MonotonicTime;
use tokio::sync::watch;

/// The maximum encoded size of the ring.
pub const RING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum number of events in one message to a broker.
pub(crate) const BATCH_EVENTS_MAX: usize = 256;

/// The maximum encoded size of one message to a broker, unless a single event is larger.
pub(crate) const BATCH_BYTES_MAX: usize = 256 * 1024;

/// A larger event does not fit in a message, so a snapshot is sent instead.
pub(crate) const EVENT_BYTES_MAX: usize = 3 * 1024 * 1024;

/// An event as it is handed to all watchers.
#[derive(Debug)]
pub struct FeedEvent {
    /// The revision of the event.
    pub revision: u64,
    /// The event itself.
    pub event: Arc<Event>,
    /// A `revoq.v1.Event`; `None` if it is larger than `EVENT_BYTES_MAX`.
    pub wire: Option<Bytes>,
    /// When this replica began to apply the event, just after learning of the commit.
    pub applied: MonotonicTime,
    /// The event changed the node rows.
    pub nodes: bool,
}

impl FeedEvent {
    fn size(&self) -> usize {
        self.wire.as_ref().map_or(EVENT_BYTES_MAX, Bytes::len)
    }
}

/// The result of reading after a cursor.
#[derive(Debug)]
pub enum FeedReadResult {
    /// Events in order, and the cursor after them.
    Events {
        /// At least one event. Each has its `wire` form.
        events: Vec<Arc<FeedEvent>>,
        /// The cursor afterwards: the last event's revision, or a later revision if no further event follows.
        cursor: u64,
    },
    /// There are no events up to the new cursor.
    Idle {
        /// The applied revision.
        cursor: u64,
    },
    /// The next event does not fit in a message.
    Oversized,
    /// The ring does not reach back to the cursor.
    Behind {
        /// The ring holds every event after this revision.
        floor: u64,
    },
}

#[derive(Debug, Default)]
struct EventRing {
    events: VecDeque<Arc<FeedEvent>>,
    bytes: usize,
    /// Every event after this revision is in `events`.
    floor: u64,
    applied: u64,
}

/// How many events are scanned from the end before a binary search. Watchers usually lack only the last one.
const LINEAR_SCAN_MAX: usize = 8;

impl EventRing {
    /// Returns the index of the first event after `revision`.
    fn after(&self, revision: u64) -> usize {
        let later = self
            .events
            .iter()
            .rev()
            .take(LINEAR_SCAN_MAX)
            .take_while(|event| event.revision > revision)
            .count();
        match later {
            LINEAR_SCAN_MAX => self.events.partition_point(|event| event.revision <= revision),
            _ => self.events.len() - later,
        }
    }
}

/// Recent events. Readers keep their own cursors, so the feed has no per-reader state.
#[derive(Debug)]
pub struct EventFeed {
    ring: RwLock<EventRing>,
    applied: watch::Sender<u64>,
    events_max: usize,
    bytes_max: usize,
}

#[cfg(test)]
impl Default for EventFeed {
    fn default() -> EventFeed {
        EventFeed::new(16_384, RING_BYTES_MAX)
    }
}

impl EventFeed {
    /// Creates an empty ring with these limits.
    pub fn new(events_max: usize, bytes_max: usize) -> EventFeed {
        EventFeed { ring: RwLock::default(), applied: watch::Sender::new(0), events_max, bytes_max }
    }

    /// Appends the events up to the revision `applied`, and wakes all watchers.
    pub fn publish(&self, applied: u64, events: impl IntoIterator<Item = Arc<FeedEvent>>) {
        let mut ring = self.ring.write();
        for event in events {
            ring.bytes += event.size();
            ring.events.push_back(event);
        }
        ring.applied = ring.applied.max(applied);
        while ring.events.len() > self.events_max || ring.bytes > self.bytes_max {
            let Some(oldest) = ring.events.pop_front() else { break };
            ring.bytes -= oldest.size();
            ring.floor = oldest.revision;
        }
        drop(ring);
        self.applied.send_replace(applied);
    }

    /// Empties the ring after a snapshot has replaced the state, because the preceding events are unknown.
    pub fn restored(&self, applied: u64) {
        *self.ring.write() = EventRing { floor: applied, applied, ..EventRing::default() };
        self.applied.send_replace(applied);
    }

    /// Subscribes to the applied revision.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns the applied revision.
    pub fn revision(&self) -> u64 {
        self.ring.read().applied
    }

    /// The next events after `cursor`, as many as fit in one message.
    pub fn read(&self, cursor: u64) -> FeedReadResult {
        let ring = self.ring.read();
        if cursor < ring.floor {
            return FeedReadResult::Behind { floor: ring.floor };
        }
        let from = ring.after(cursor);
        let mut bytes = 0;
        let fits = |event: &&Arc<FeedEvent>| {
            let first = bytes == 0;
            bytes += event.size();
            event.wire.is_some() && (first || bytes <= BATCH_BYTES_MAX)
        };
        let events: Vec<_> =
            ring.events.range(from..).take(BATCH_EVENTS_MAX).take_while(fits).cloned().collect();
        match events.last() {
            None if from < ring.events.len() => FeedReadResult::Oversized,
            None => FeedReadResult::Idle { cursor: cursor.max(ring.applied) },
            Some(_) if from + events.len() == ring.events.len() => {
                FeedReadResult::Events { events, cursor: ring.applied }
            }
            Some(last) => FeedReadResult::Events { cursor: last.revision, events },
        }
    }

    /// Returns the last revision up to `revision` that has an event, bounded by the ring's floor. A broker
    /// that has reached the returned revision has every event up to `revision`.
    pub(crate) fn last_event(&self, revision: u64) -> u64 {
        let ring = self.ring.read();
        let next = ring.after(revision);
        let last = next.checked_sub(1).map_or(ring.floor, |last| ring.events[last].revision);
        last.min(revision)
    }

    /// When this replica applied `revision`, if the ring still has it.
    pub fn applied_at(&self, revision: u64) -> Option<MonotonicTime> {
        let ring = self.ring.read();
        let at = ring.events.binary_search_by_key(&revision, |event| event.revision).ok()?;
        Some(ring.events[at].applied)
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Millis, Revision};

    use super::*;

    fn event(revision: u64, size: usize) -> Arc<FeedEvent> {
        let event = Event {
            revision: Revision(revision),
            time: Millis(0),
            actor: String::new(),
            action: String::new(),
            changes: Vec::new(),
        };
        let wire = (size <= EVENT_BYTES_MAX).then(|| Bytes::from(vec![0; size]));
        let applied = MonotonicTime::from_millis(revision);
        Arc::new(FeedEvent { revision, event: Arc::new(event), wire, applied, nodes: false })
    }

    fn revisions(read: FeedReadResult) -> (Vec<u64>, u64) {
        match read {
            FeedReadResult::Events { events, cursor } => {
                (events.iter().map(|event| event.revision).collect(), cursor)
            }
            other => panic!("no events: {other:?}"),
        }
    }

    #[test]
    fn a_cursor_sees_each_event_once_and_skips_revisions_without_events() {
        let feed = EventFeed::new(10, 1_000);
        assert!(matches!(feed.read(0), FeedReadResult::Idle { cursor: 0 }));
        feed.publish(7, [event(2, 1), event(5, 1)]);
        assert_eq!(revisions(feed.read(0)), (vec![2, 5], 7));
        assert_eq!(revisions(feed.read(2)), (vec![5], 7));
        assert!(matches!(feed.read(7), FeedReadResult::Idle { cursor: 7 }));
        feed.publish(9, []);
        assert!(matches!(feed.read(7), FeedReadResult::Idle { cursor: 9 }));
        assert!(
            matches!(feed.read(20), FeedReadResult::Idle { cursor: 20 }),
            "a cursor ahead of the feed waits"
        );
    }

    #[test]
    fn the_ring_evicts_the_oldest_events_and_reports_its_floor() {
        let feed = EventFeed::new(3, 1_000);
        feed.publish(5, (1..=5).map(|revision| event(revision, 1)));
        assert!(matches!(feed.read(1), FeedReadResult::Behind { floor: 2 }));
        assert_eq!(revisions(feed.read(2)), (vec![3, 4, 5], 5));
        feed.publish(6, [event(6, 999)]);
        assert!(
            matches!(feed.read(4), FeedReadResult::Behind { floor: 4 })
                || matches!(feed.read(4), FeedReadResult::Events { .. })
        );
        assert_eq!(revisions(feed.read(5)), (vec![6], 6));
        feed.publish(7, [event(7, 1_001)]);
        assert!(matches!(feed.read(6), FeedReadResult::Behind { floor: 7 }), "too large for the ring");
    }

    #[test]
    fn a_batch_is_bounded_and_an_oversized_event_is_reported() {
        let feed = EventFeed::new(1_000, 64 * 1024 * 1024);
        feed.publish(600, (1..=600).map(|revision| event(revision, 1)));
        assert_eq!(revisions(feed.read(0)).1, u64::try_from(BATCH_EVENTS_MAX).expect("small"));
        feed.publish(602, [event(601, BATCH_BYTES_MAX * 2), event(602, 1)]);
        assert_eq!(revisions(feed.read(600)), (vec![601], 601), "a large event is sent alone");
        feed.publish(604, [event(603, EVENT_BYTES_MAX + 1), event(604, 1)]);
        assert_eq!(revisions(feed.read(601)), (vec![602], 602));
        assert!(matches!(feed.read(602), FeedReadResult::Oversized));
        assert_eq!(revisions(feed.read(603)), (vec![604], 604));
    }

    #[test]
    fn a_restore_empties_the_ring() {
        let feed = EventFeed::new(10, 1_000);
        feed.publish(3, [event(3, 1)]);
        feed.restored(50);
        assert!(matches!(feed.read(3), FeedReadResult::Behind { floor: 50 }));
        assert!(matches!(feed.read(50), FeedReadResult::Idle { cursor: 50 }));
    }

    #[test]
    fn last_event_finds_the_latest_event_up_to_a_revision() {
        let feed = EventFeed::new(10, 1_000);
        feed.restored(10);
        feed.publish(20, [event(12, 1), event(15, 1)]);
        let expected = [(9, 9), (10, 10), (11, 10), (12, 12), (14, 12), (15, 15), (20, 15)];
        for (revision, last) in expected {
            assert_eq!(feed.last_event(revision), last, "of {revision}");
        }
        assert_eq!(feed.applied_at(12), Some(MonotonicTime::from_millis(12)));
        assert_eq!(feed.applied_at(13), None);
    }

    #[test]
    fn publishing_wakes_watchers_immediately() {
        let feed = EventFeed::default();
        let mut applied = feed.applied();
        applied.mark_unchanged();
        feed.publish(1, [event(1, 1)]);
        assert!(applied.has_changed().expect("the feed is alive"));
    }
}
