//! Lower bounds on the revision of a broker's view, derived from the guarantees.

use super::History;
use super::record::{Action, Outcome, Time};

/// A guarantee that from `since` on, no client is served from a view older than `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Floor {
    pub(super) since: Time,
    pub(super) revision: u64,
    /// The record that establishes the guarantee.
    pub(super) by: usize,
}

/// The guarantees of one kind for one broker, ascending in both time and revision.
#[derive(Debug, Default)]
pub(super) struct Floors(Vec<Floor>);

impl Floors {
    fn of(promises: impl Iterator<Item = Floor>) -> Floors {
        let mut floors: Vec<Floor> = promises.collect();
        floors.sort_by_key(|floor| floor.since);
        let mut highest = 0;
        floors.retain(|floor| {
            let higher = floor.revision > highest;
            highest = highest.max(floor.revision);
            higher
        });
        Floors(floors)
    }

    /// The floors that completed fences set for `broker`.
    pub(super) fn by_fences(history: &History, broker: u16) -> Floors {
        Floors::of(history.records.iter().enumerate().filter_map(|(by, record)| {
            match (record.action, record.outcome) {
                (Action::Fence { revision }, Outcome::Complete { unconfirmed, .. })
                    if !unconfirmed.contains(broker) =>
                {
                    Some(Floor { since: record.responded, revision, by })
                }
                _ => None,
            }
        }))
    }

    /// The floors that acknowledged changes set for every broker, `nanoseconds` after each response.
    pub(super) fn by_bound(history: &History, nanoseconds: Option<u64>) -> Floors {
        let Some(nanoseconds) = nanoseconds else { return Floors::default() };
        Floors::of(history.records.iter().enumerate().filter_map(|(by, record)| match record.outcome {
            Outcome::Done { revision } => {
                Some(Floor { since: record.responded.plus(nanoseconds), revision, by })
            }
            _ => None,
        }))
    }

    /// The floor that applies to an operation invoked at the given time.
    pub(super) fn at(&self, invoked: Time) -> Option<Floor> {
        let until = self.0.partition_point(|floor| floor.since < invoked);
        self.0[..until].last().copied()
    }
}
