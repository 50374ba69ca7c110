//! Reads the events after a cursor, from the ring or, if they have left it, from the change rows.
use std::sync::Arc;

use revoq_credentials::Event;

use crate::counts::ResyncReason;
use crate::state::feed::{BATCH_EVENTS_MAX, EventFeed, FeedEvent, FeedReadResult};

/// Revisions and their encoded events.
pub(crate) type ChangeRows = Vec<(u64, Vec<u8>)>;

/// Stored change rows.
pub trait ChangeRowSource: Send + Sync {
    /// Returns at most `limit` rows after the revision `after`, in order, or `None` if some are compacted.
    fn changes(&self, after: u64, limit: usize) -> Result<Option<ChangeRows>, crate::Error>;

    /// Encodes an event for watchers.
    fn encode(&self, revision: u64, event: Event) -> FeedEvent;
}

/// The result of reading after a cursor.
#[derive(Debug)]
pub(crate) enum ChangeRowReadResult {
    /// Events, and the cursor after them.
    Events { events: Vec<Arc<FeedEvent>>, cursor: u64 },
    /// There are no events up to this cursor.
    Idle { cursor: u64 },
    /// A snapshot is required, because rows are compacted or an event is too large.
    Resync(ResyncReason),
}

/// Returns at most one message's worth of events after `cursor`.
pub(crate) fn read_next(
    feed: &EventFeed,
    rows: &dyn ChangeRowSource,
    cursor: u64,
) -> Result<ChangeRowReadResult, crate::Error> {
    match feed.read(cursor) {
        FeedReadResult::Events { events, cursor } => Ok(ChangeRowReadResult::Events { events, cursor }),
        FeedReadResult::Idle { cursor } => Ok(ChangeRowReadResult::Idle { cursor }),
        FeedReadResult::Oversized => Ok(ChangeRowReadResult::Resync(ResyncReason::Oversized)),
        FeedReadResult::Behind { floor } => read_rows(rows, cursor, floor),
    }
}

fn read_rows(
    rows: &dyn ChangeRowSource,
    cursor: u64,
    floor: u64,
) -> Result<ChangeRowReadResult, crate::Error> {
    let Some(stored) = rows.changes(cursor, BATCH_EVENTS_MAX)? else {
        return Ok(ChangeRowReadResult::Resync(ResyncReason::Compacted));
    };
    let all = stored.len() < BATCH_EVENTS_MAX;
    let mut events = Vec::with_capacity(stored.len());
    let mut bytes = 0;
    for (revision, row) in stored {
        let event = Event::decode(&row).map_err(|error| crate::Error::corrupt("a change row", error))?;
        let event = rows.encode(revision, event);
        let Some(wire) = &event.wire else { return Ok(before_oversized(events)) };
        if bytes > 0 && bytes + wire.len() > crate::state::feed::BATCH_BYTES_MAX {
            return Ok(events_up_to_last(events));
        }
        bytes += wire.len();
        events.push(Arc::new(event));
    }
    // The rows were read after the floor, so they include every event up to it.
    let last = events.last().map_or(cursor, |event| event.revision);
    let cursor = if all { last.max(floor) } else { last };
    Ok(if events.is_empty() {
        ChangeRowReadResult::Idle { cursor }
    } else {
        ChangeRowReadResult::Events { events, cursor }
    })
}

fn before_oversized(events: Vec<Arc<FeedEvent>>) -> ChangeRowReadResult {
    if events.is_empty() {
        ChangeRowReadResult::Resync(ResyncReason::Oversized)
    } else {
        events_up_to_last(events)
    }
}

fn events_up_to_last(events: Vec<Arc<FeedEvent>>) -> ChangeRowReadResult {
    let cursor = events.last().map_or(0, |event| event.revision);
    ChangeRowReadResult::Events { events, cursor }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use revoq_credentials::{Millis, Revision};

    use super::*;
    use crate::state::feed::EVENT_BYTES_MAX;
    use revoq_lease::MonotonicTime;

    /// Rows from `floor + 1` on; the value is the encoded size.
    struct FakeChangeRows {
        floor: u64,
        rows: BTreeMap<u64, usize>,
    }

    impl ChangeRowSource for FakeChangeRows {
        fn changes(&self, after: u64, limit: usize) -> Result<Option<ChangeRows>, crate::Error> {
            if after < self.floor {
                return Ok(None);
            }
            let rows = self.rows.range(after + 1..).take(limit);
            Ok(Some(rows.map(|(&revision, _)| (revision, event(revision).encode())).collect()))
        }

        fn encode(&self, revision: u64, event: Event) -> FeedEvent {
            let size = self.rows[&revision];
            let wire = (size <= EVENT_BYTES_MAX).then(|| Bytes::from(vec![0; size]));
            FeedEvent { revision, event: Arc::new(event), wire, applied: MonotonicTime::ZERO, nodes: false }
        }
    }

    fn event(revision: u64) -> Event {
        Event {
            revision: Revision(revision),
            time: Millis(0),
            actor: String::new(),
            action: String::new(),
            changes: Vec::new(),
        }
    }

    fn walk(
        feed: &EventFeed,
        stored: &FakeChangeRows,
        mut cursor: u64,
    ) -> Result<(Vec<u64>, u64), crate::Error> {
        let mut seen = Vec::new();
        loop {
            match read_next(feed, stored, cursor)? {
                ChangeRowReadResult::Events { events, cursor: next } => {
                    seen.extend(events.iter().map(|event| event.revision));
                    cursor = next;
                }
                ChangeRowReadResult::Idle { cursor: next } if next > cursor => cursor = next,
                ChangeRowReadResult::Idle { .. } | ChangeRowReadResult::Resync(_) => {
                    return Ok((seen, cursor));
                }
            }
        }
    }

    #[test]
    fn resumes_from_rows_and_switches_to_the_ring() -> Result<(), crate::Error> {
        let rows: BTreeMap<u64, usize> = (1..=1_000).map(|revision| (revision * 2, 10)).collect();
        let stored = FakeChangeRows { floor: 100, rows };
        let feed = EventFeed::new(100, 1_000_000);
        let encoded = |revision: u64| Arc::new(stored.encode(revision, event(revision)));
        feed.publish(2_001, (1..=1_000).map(|revision| encoded(revision * 2)));
        let (seen, cursor) = walk(&feed, &stored, 100)?;
        assert_eq!(seen, (51..=1_000).map(|revision| revision * 2).collect::<Vec<_>>());
        assert_eq!(cursor, 2_001);
        assert!(matches!(
            read_next(&feed, &stored, 99)?,
            ChangeRowReadResult::Resync(ResyncReason::Compacted)
        ));
        Ok(())
    }

    #[test]
    fn rows_without_events_move_the_cursor_to_the_ring() -> Result<(), crate::Error> {
        let stored = FakeChangeRows { floor: 0, rows: BTreeMap::new() };
        let feed = EventFeed::new(10, 1_000);
        feed.restored(40);
        assert!(matches!(read_next(&feed, &stored, 5)?, ChangeRowReadResult::Idle { cursor: 40 }));
        Ok(())
    }

    #[test]
    fn an_oversized_row_requires_a_snapshot_after_the_earlier_events() -> Result<(), crate::Error> {
        let rows = BTreeMap::from([(1, 10), (2, EVENT_BYTES_MAX + 1), (3, 10)]);
        let stored = FakeChangeRows { floor: 0, rows };
        let feed = EventFeed::new(10, 1_000);
        feed.restored(3);
        assert_eq!(walk(&feed, &stored, 0)?, (vec![1], 1));
        assert_eq!(walk(&feed, &stored, 2)?, (vec![3], 3));
        Ok(())
    }
}
