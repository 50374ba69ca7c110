//! Holds the usage reports from watch streams until they are committed.
//!
//! Only broker nodes that are exiting report this way. The others call
//! `Lookups.RecordUsage`, and keep a report until that succeeds.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_credentials::{Fingerprint, Millis};
use revoq_proto::v1::broker_message::Usage as Report;
use tokio::sync::Notify;
use tracing::warn;

/// The maximum number of reports of credential use that a replica holds for broker nodes. Further ones are
/// dropped, logged and counted in `revoq_control_usage_dropped`.
const PENDING_MAX: usize = 100_000; // limit: lookups

/// The maximum number of certificates in one command.
const COMMAND_MAX: usize = 256;

/// Usage reports that are not in the log yet.
#[derive(Debug, Default)]
pub struct UsageReportBatcher {
    pending: Mutex<HashMap<Fingerprint, Millis>>,
    dropped: AtomicU64,
    /// Notified by each report.
    has_pending: Notify,
}

impl UsageReportBatcher {
    /// Records a report. The broker node's clock may be wrong, so the reported time is clamped to the skew
    /// tolerance before `now`.
    pub fn report(&self, report: &Report, now: Millis) {
        let time = Millis(report.time_ms).clamp(now.minus(SKEW_TOLERANCE_MS), now);
        let mut pending = self.pending.lock();
        let mut dropped = 0;
        for fingerprint in &report.fingerprints {
            let Ok(fingerprint) = <[u8; 32]>::try_from(fingerprint.as_ref()) else { continue };
            let fingerprint = Fingerprint(fingerprint);
            if pending.len() >= PENDING_MAX && !pending.contains_key(&fingerprint) {
                dropped += 1;
                continue;
            }
            let last = pending.entry(fingerprint).or_insert(time);
            *last = (*last).max(time);
        }
        drop(pending);
        self.has_pending.notify_one();
        if dropped > 0 {
            self.dropped.fetch_add(dropped, Ordering::Relaxed);
            warn!(
                dropped,
                "too many usage reports are pending: these credentials are recorded at a later use"
            );
        }
    }

    /// Waits until reports are pending.
    #[boxed]
    pub async fn reported(&self) {
        while self.pending.lock().is_empty() {
            self.has_pending.notified().await;
        }
    }

    /// Divides the pending reports among commands, each with the latest time among its reports.
    pub fn batches(&self) -> Vec<(Vec<Fingerprint>, Millis)> {
        let all: Vec<_> = self.pending.lock().iter().map(|(used, time)| (*used, *time)).collect();
        let batch = |reports: &[(Fingerprint, Millis)]| {
            let (used, times): (Vec<_>, Vec<_>) = reports.iter().copied().unzip();
            (used, times.into_iter().max().unwrap_or_default())
        };
        all.chunks(COMMAND_MAX).map(batch).collect()
    }

    /// Removes a committed batch, except for credentials that were used again.
    pub fn confirm(&self, used: &[Fingerprint], time: Millis) {
        let mut pending = self.pending.lock();
        for fingerprint in used {
            if pending.get(fingerprint).is_some_and(|last| *last <= time) {
                pending.remove(fingerprint);
            }
        }
    }

    /// Returns the number of reports dropped since startup.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(numbers: std::ops::Range<u32>, time_ms: u64) -> Report {
        let fingerprint = |number: u32| {
            let mut bytes = [0; 32];
            bytes[..4].copy_from_slice(&number.to_be_bytes());
            bytes.to_vec().into()
        };
        Report { fingerprints: numbers.map(fingerprint).collect(), time_ms }
    }

    #[test]
    fn reports_become_few_bounded_commands() {
        let usage = UsageReportBatcher::default();
        usage.report(&report(0..300, 10), Millis(100));
        usage.report(&report(0..300, 20), Millis(15));
        let mut sizes = Vec::new();
        assert_eq!(usage.batches().len(), 2, "reports stay until they are confirmed");
        for (used, time) in usage.batches() {
            usage.confirm(&used, time);
            assert_eq!(time, Millis(15), "clamped to the replica's clock");
            sizes.push(used.len());
        }
        assert_eq!(sizes, [256, 44]);
        assert!(usage.batches().is_empty());
    }

    #[test]
    fn a_flood_is_dropped_and_counted() {
        let usage = UsageReportBatcher::default();
        usage.report(&report(0..100_010, 1), Millis(1));
        assert_eq!(usage.dropped(), 10);
        let garbage = Report { fingerprints: vec![vec![1, 2, 3].into()], time_ms: 1 };
        usage.report(&garbage, Millis(1));
        assert_eq!(usage.dropped(), 10);
    }
}
