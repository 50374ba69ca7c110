//! Batches the usage reports of brokers into at most one command per second and replica.
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use revoq_credentials::cluster_time::SKEW_TOLERANCE_MS;
use revoq_credentials::{Fingerprint, Millis, Operation};
use revoq_proto::v1::broker_message::Usage as Report;
use tokio::sync::Notify;

/// The maximum number of pending certificates. Further reports are dropped, and repeated at the next use.
const PENDING_MAX: usize = 100_000;

/// The maximum number of certificates in one command.
const COMMAND_MAX: usize = 1_000;

/// Usage reports that are not in the log yet.
#[derive(Debug, Default)]
pub struct UsageReportBatcher {
    pending: Mutex<HashMap<Fingerprint, Millis>>,
    dropped: AtomicU64,
    /// Notified while reports are pending.
    has_pending: Notify,
}

impl UsageReportBatcher {
    /// Records a report. The broker node's clock may be wrong, so the reported time is clamped to the skew
    /// tolerance before `now`.
    pub fn report(&self, report: &Report, now: Millis) {
        let time = Millis(report.time_ms).clamp(now.minus(SKEW_TOLERANCE_MS), now);
        let mut pending = self.pending.lock();
        for fingerprint in &report.fingerprints {
            let Ok(fingerprint) = <[u8; 32]>::try_from(fingerprint.as_ref()) else { continue };
            let fingerprint = Fingerprint(fingerprint);
            if pending.len() >= PENDING_MAX && !pending.contains_key(&fingerprint) {
                self.dropped.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let last = pending.entry(fingerprint).or_insert(time);
            *last = (*last).max(time);
        }
        self.notify_if_pending(&pending);
    }

    /// Waits until reports are pending.
    pub async fn reported(&self) {
        self.has_pending.notified().await;
    }

    fn notify_if_pending(&self, pending: &HashMap<Fingerprint, Millis>) {
        if !pending.is_empty() {
            self.has_pending.notify_one();
        }
    }

    /// Returns the next command, if reports are pending. It carries the latest time among its reports.
    pub fn command(&self) -> Option<Operation> {
        let mut pending = self.pending.lock();
        let mut used: Vec<Fingerprint> = pending.keys().take(COMMAND_MAX).copied().collect();
        used.sort_unstable();
        let times: Vec<Millis> = used.iter().filter_map(|fingerprint| pending.remove(fingerprint)).collect();
        self.notify_if_pending(&pending);
        times.into_iter().max().map(|time| Operation::RecordUsage { used, time })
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
        usage.report(&report(0..1_500, 10), Millis(100));
        usage.report(&report(0..1_500, 20), Millis(15));
        let mut sizes = Vec::new();
        while let Some(Operation::RecordUsage { used, time }) = usage.command() {
            assert_eq!(time, Millis(15), "clamped to the replica's clock");
            sizes.push(used.len());
        }
        assert_eq!(sizes, [1_000, 500]);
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
