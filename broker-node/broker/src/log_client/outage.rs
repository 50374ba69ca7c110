//! Tells clients and the operator when the message log does not serve this node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use revoq_lease::LeaseState;
use tokio::time::{Instant, sleep};

use super::LogClient;
use crate::clock;

/// Clean sessions stop waiting for the log once an outage has lasted for the lease divided by this value.
pub(super) const OUTAGE_TOLERANCE_DIVISOR: u32 = 10;
/// The corresponding divisor for a slow response, when no outage has been detected.
const DELAY_TOLERANCE_DIVISOR: u32 = 2;
const EFFECT: &str = "QoS 1 and 2 publishes are not acknowledged, and persistent sessions cannot connect";

/// The time from a failed stream until the next lease.
pub(crate) struct LogOutage {
    since: Instant,
    /// The latest failure.
    cause: String,
    is_reported: bool,
}

impl LogClient {
    /// Describes the outage, if the log is in use and this node has no stream or no lease from its leader.
    pub(crate) fn outage(&self) -> Option<String> {
        let is_leased = self.freshness.state(clock::now()) == LeaseState::Fresh;
        if !self.is_enabled() || (is_leased && self.state.lock().is_open()) {
            return None;
        }
        let outage = self.outage.lock();
        let cause = outage.as_ref().map_or("its leader has not granted a lease", |outage| &outage.cause);
        Some(format!("the message log is unavailable ({cause}): {EFFECT}"))
    }

    /// Resolves when a client that can do without the log should stop waiting for it.
    pub(crate) async fn until_unavailable(self: Arc<LogClient>) {
        self.until_stalled(|_| false).await;
    }

    /// Like [`LogClient::until_unavailable`], for a read of retained messages. A log that serves the reads of
    /// other clients, or sends a large page, is only slow.
    pub(crate) async fn until_reads_stall(self: Arc<LogClient>) {
        let pages = || self.retained_pages.load(Ordering::Relaxed);
        let mut seen = pages();
        self.until_stalled(|period| {
            std::mem::replace(&mut seen, pages()) != seen || self.retained_bytes.is_transferring(period)
        })
        .await;
    }

    /// Resolves when the log is unavailable, or has made no progress for too long. `has_progressed` is given the
    /// time since its last call.
    async fn until_stalled(&self, mut has_progressed: impl FnMut(Duration) -> bool) {
        let lease = self.view.load().settings().lease;
        let mut since = Instant::now();
        while since.elapsed() < lease / DELAY_TOLERANCE_DIVISOR && !self.is_unavailable() {
            let checked = Instant::now();
            sleep(lease / OUTAGE_TOLERANCE_DIVISOR / 2).await;
            if has_progressed(checked.elapsed()) {
                since = Instant::now();
            }
        }
    }

    /// Whether an outage has lasted for longer than clients tolerate.
    pub(super) fn is_unavailable(&self) -> bool {
        let tolerance = self.view.load().settings().lease / OUTAGE_TOLERANCE_DIVISOR;
        self.outage.lock().as_ref().is_some_and(|outage| outage.since.elapsed() >= tolerance)
    }

    /// Records that a stream has ended or could not be opened. An outage is logged once, after it has lasted
    /// for a lease, which is longer than an election.
    pub(super) fn record_failure(&self, replica: &str, reason: &str) {
        let mut outage = self.outage.lock();
        let outage = outage.get_or_insert_with(|| LogOutage {
            since: Instant::now(),
            cause: String::new(),
            is_reported: false,
        });
        outage.cause = format!("replica {replica}: {reason}");
        if !outage.is_reported
            && outage.since.elapsed() > self.view.load().settings().lease
            && self.is_enabled()
        {
            outage.is_reported = true;
            tracing::warn!(
                cause = outage.cause,
                "the message log is unavailable: {EFFECT}; check that a majority of the replicas is running"
            );
        }
    }

    /// Records that the leader has granted a lease.
    pub(super) fn record_lease(&self) {
        let ended = self.outage.lock().take();
        if let Some(outage) = ended.filter(|outage| outage.is_reported) {
            tracing::info!(after = ?outage.since.elapsed(), "the message log is available again");
        }
    }
}
