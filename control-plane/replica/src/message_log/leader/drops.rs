//! The rate-limited log of dropped messages.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_message_log::query::DropCounts;
use tokio::time::Instant;
use tracing::warn;

/// The minimum time between two log lines about one tenant.
const INTERVAL: Duration = Duration::from_secs(10);

/// The drops that have not been logged yet, by tenant.
#[derive(Default)]
pub(super) struct DroppedMessageLogger {
    unlogged: BTreeMap<String, DropCounts>,
    logged_at: Option<Instant>,
}

impl DroppedMessageLogger {
    pub(super) fn add(&mut self, tenant: &str, drops: DropCounts) {
        let sum = self.unlogged.entry(tenant.to_owned()).or_default();
        *sum = DropCounts { evicted: sum.evicted + drops.evicted, rejected: sum.rejected + drops.rejected };
    }

    /// Logs the accumulated drops, at most once per [`INTERVAL`].
    pub(super) fn flush_if_due(&mut self) {
        if !self.unlogged.is_empty() && self.logged_at.is_none_or(|then| then.elapsed() >= INTERVAL) {
            self.flush();
        }
    }

    fn flush(&mut self) {
        self.logged_at = Some(Instant::now());
        for (tenant, DropCounts { evicted, rejected }) in std::mem::take(&mut self.unlogged) {
            warn!(
                tenant,
                evicted,
                rejected,
                "messages were dropped because of a quota, low disk space or too many shared subscriptions; \
                 `revoqctl session queues` lists the queues"
            );
        }
    }
}

impl Drop for DroppedMessageLogger {
    fn drop(&mut self) {
        self.flush();
    }
}
