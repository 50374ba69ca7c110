//! The choice of the base backups to delete.

use std::time::Duration;

use revoq_credentials::Millis;

/// Retains the newest `keep` base backups, and enough older ones to span as much time as `keep` scheduled backups.
/// Unscheduled backups therefore never shorten the history.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// The minimum number of backups. The newest is retained even if this is 0.
    pub keep: usize,
    /// The interval between scheduled backups.
    pub every: Duration,
}

impl Retention {
    /// Retains `keep` backups, whatever their age.
    #[must_use]
    pub fn newest(keep: usize) -> Retention {
        Retention { keep, every: Duration::ZERO }
    }

    /// Given the times of all backups, oldest first, returns how many of the oldest have expired.
    #[must_use]
    pub fn expired(self, times: &[Millis]) -> usize {
        let Some(newest) = times.last() else { return 0 };
        let intervals = self.keep.saturating_sub(1);
        let span_ms = self.every.as_millis().saturating_mul(intervals as u128);
        let candidates = &times[..times.len().saturating_sub(intervals)];
        candidates
            .iter()
            .rposition(|time| u128::from(newest.0.saturating_sub(time.0)) >= span_ms)
            .unwrap_or(0)
    }
}
