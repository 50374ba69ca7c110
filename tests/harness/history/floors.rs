//! Lower bounds on the revision of a broker's view, derived from the guarantees.

use super::OperationHistory;
use super::record::{HistoryTime, OperationOutcome, OperationRequest};

/// A guarantee that from `since` on, no client is served from a view older than `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionFloor {
    pub(super) since: HistoryTime,
    pub(super) revision: u64,
    /// The record that establishes the guarantee.
    pub(super) by: usize,
}

/// The guarantees of one kind for one broker, ascending in both time and revision.
#[derive(Debug, Default)]
pub(super) struct RevisionFloors(Vec<RevisionFloor>);

impl RevisionFloors {
    fn of(promises: impl Iterator<Item = RevisionFloor>) -> RevisionFloors {
        let mut floors: Vec<RevisionFloor> = promises.collect();
        floors.sort_by_key(|floor| floor.since);
        let mut highest = 0;
        floors.retain(|floor| {
            let higher = floor.revision > highest;
            highest = highest.max(floor.revision);
            higher
        });
        RevisionFloors(floors)
    }

    /// The floors that completed fences set for `broker`.
    pub(super) fn by_fences(history: &OperationHistory, broker: u16) -> RevisionFloors {
        RevisionFloors::of(history.records.iter().enumerate().filter_map(|(by, record)| {
            match (record.action, record.outcome) {
                (OperationRequest::Fence { revision }, OperationOutcome::Complete { unconfirmed, .. })
                    if !unconfirmed.contains(broker) =>
                {
                    Some(RevisionFloor { since: record.responded, revision, by })
                }
                _ => None,
            }
        }))
    }

    /// The floors that acknowledged changes set for every broker, `nanoseconds` after each response.
    pub(super) fn by_bound(history: &OperationHistory, nanoseconds: Option<u64>) -> RevisionFloors {
        let Some(nanoseconds) = nanoseconds else { return RevisionFloors::default() };
        RevisionFloors::of(history.records.iter().enumerate().filter_map(
            |(by, record)| match record.outcome {
                OperationOutcome::Done { revision } => {
                    Some(RevisionFloor { since: record.responded.plus(nanoseconds), revision, by })
                }
                _ => None,
            },
        ))
    }

    /// The floor that applies to an operation invoked at the given time.
    pub(super) fn at(&self, invoked: HistoryTime) -> Option<RevisionFloor> {
        let until = self.0.partition_point(|floor| floor.since < invoked);
        self.0[..until].last().copied()
    }
}
