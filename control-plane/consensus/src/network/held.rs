//! An append request that the leader holds back, and extends with the requests after it. Time is an argument.
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::types::{TypeConfig, encoded_bytes_hint};

/// A request of this size is sent at once, because a further entry would add little to its saving.
const HELD_BYTES_MAX: usize = 64 * 1024;

/// Returns how long held entries may wait for a commit, given [`crate::Config::replication_delay`].
pub(super) fn commit_timeout(delay: Duration) -> Duration {
    delay / 10
}

pub(super) struct HeldRequest {
    pub(super) request: AppendEntriesRequest<TypeConfig>,
    delay: Duration,
    held_at: Instant,
    /// Since when entries have waited without an advance of the commit index.
    uncommitted_at: Option<Instant>,
}

impl HeldRequest {
    pub(super) fn new(request: AppendEntriesRequest<TypeConfig>, delay: Duration, now: Instant) -> Self {
        let uncommitted_at = has_uncommitted(&request).then_some(now);
        Self { request, delay, held_at: now, uncommitted_at }
    }

    /// Adds the request that follows this one in its replication stream.
    pub(super) fn extend(&mut self, later: AppendEntriesRequest<TypeConfig>, now: Instant) {
        let has_advanced = later.leader_commit > self.request.leader_commit;
        self.request.leader_commit = later.leader_commit;
        self.request.entries.extend(later.entries);
        let since = self.uncommitted_at.filter(|_| !has_advanced).unwrap_or(now);
        self.uncommitted_at = has_uncommitted(&self.request).then_some(since);
    }

    pub(super) fn is_full(&self) -> bool {
        encoded_bytes_hint(&self.request.entries) >= HELD_BYTES_MAX
    }

    /// Returns when the request must be sent.
    pub(super) fn deadline(&self) -> Instant {
        let due = self.held_at + self.delay;
        self.late_at().map_or(due, |late| late.min(due))
    }

    /// Returns whether the other followers have failed to commit the entries in time.
    pub(super) fn is_commit_late(&self, now: Instant) -> bool {
        self.late_at().is_some_and(|late| late <= now)
    }

    fn late_at(&self) -> Option<Instant> {
        self.uncommitted_at.map(|since| since + commit_timeout(self.delay))
    }
}

fn has_uncommitted(request: &AppendEntriesRequest<TypeConfig>) -> bool {
    request.entries.last().is_some_and(|last| Some(last.log_id) > request.leader_commit)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::types::{LogEntry, LogId, OpaquePayload, Vote};

    const DELAY: Duration = Duration::from_millis(50);

    fn request(entries: std::ops::Range<u64>, commit: u64, bytes: usize) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new_term_index(1, index);
        let payload = EntryPayload::Normal(OpaquePayload(vec![0; bytes].into()));
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(entries.start - 1)),
            entries: entries.map(|index| LogEntry { log_id: id(index), payload: payload.clone() }).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    #[test]
    fn at_200_entries_a_second_a_standby_gets_a_request_for_every_ten() {
        let start = Instant::now();
        let mut held = None::<HeldRequest>;
        let mut sent = Vec::new();
        for index in 1..=1_000 {
            let entry = request(index..index + 1, index - 1, 200);
            let notice = request(index + 1..index + 1, index, 0);
            for (ms, next) in [(5 * index, entry), (5 * index + 1, notice)] {
                let now = start + Duration::from_millis(ms);
                sent.extend(held.take_if(|held| held.deadline() <= now || held.is_full()));
                match &mut held {
                    Some(held) => held.extend(next, now),
                    None => held = Some(HeldRequest::new(next, DELAY, now)),
                }
            }
        }
        sent.extend(held);
        assert_eq!(sent.len(), 100);
        let mut last = 0;
        for HeldRequest { request, .. } in sent {
            assert_eq!(request.prev_log_id.map(|id| id.index), Some(last));
            assert!(request.entries.iter().map(|entry| entry.log_id.index).eq(last + 1..=last + 10));
            last += 10;
            assert_eq!(request.leader_commit.map(|id| id.index), Some(last));
        }
    }

    #[test]
    fn entries_are_due_early_only_while_the_commit_index_stands_still() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut held = HeldRequest::new(request(2..2, 1, 0), DELAY, start);
        assert_eq!(held.deadline(), at(50));
        held.extend(request(2..3, 1, 10), at(1));
        held.extend(request(3..4, 1, 10), at(3));
        assert_eq!(held.deadline(), at(6));
        assert!(held.is_commit_late(at(6)) && !held.is_commit_late(at(5)));
        held.extend(request(4..4, 2, 0), at(4));
        assert_eq!(held.deadline(), at(9));
        held.extend(request(4..4, 3, 0), at(5));
        assert_eq!(held.deadline(), at(50));
        assert!(!held.is_commit_late(at(50)) && !held.is_full());
        held.extend(request(4..5, 3, HELD_BYTES_MAX), at(6));
        assert!(held.is_full());
    }
}
