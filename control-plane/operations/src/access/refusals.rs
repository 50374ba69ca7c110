//! Audits rejected calls at a limited rate, so that a rejected peer cannot fill the log.

use std::sync::Arc;

use parking_lot::Mutex;
use revoq_replica::cluster::Cluster;
use revoq_state::Operation;
use tracing::debug;

/// The number of entries allowed in a burst, after which [`PER_SECOND`] applies.
const BURST: u64 = 50;
const PER_SECOND: u64 = 5;

/// Records rejected calls in the audit log.
#[derive(Default)]
pub(super) struct RejectionAuditor {
    bucket: Mutex<TokenBucket>,
}

struct TokenBucket {
    /// In thousandths of an entry.
    tokens: u64,
    /// The time of the last refill, in milliseconds since boot.
    filled: u64,
}

impl Default for TokenBucket {
    fn default() -> TokenBucket {
        TokenBucket { tokens: BURST * 1_000, filled: 0 }
    }
}

impl TokenBucket {
    fn take(&mut self, now: u64) -> bool {
        let gained = now.saturating_sub(self.filled).saturating_mul(PER_SECOND);
        self.tokens = self.tokens.saturating_add(gained).min(BURST * 1_000);
        self.filled = now;
        let full = self.tokens >= 1_000;
        if full {
            self.tokens -= 1_000;
        }
        full
    }
}

impl RejectionAuditor {
    /// Writes the entry in the background, so that the response does not wait for it.
    pub(super) fn record(
        &self,
        cluster: &Arc<Cluster>,
        now: u64,
        actor: String,
        action: &str,
        code: &str,
        detail: &str,
    ) {
        if !self.bucket.lock().take(now) {
            debug!(actor, action, "a rejected call was not audited: rate limit exceeded");
            return;
        }
        let operation = Operation::RecordRefusal {
            action: action.trim_start_matches("/revoq.v1.").to_owned(),
            subject: actor.clone(),
            target: None,
            code: code.to_owned(),
            detail: detail.to_owned(),
        };
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move {
            if let Err(error) = cluster.propose(&actor, operation).await {
                debug!(%error, "cannot audit a rejected call");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_allows_a_burst_and_then_a_steady_rate() {
        let mut bucket = TokenBucket::default();
        let taken = |bucket: &mut TokenBucket, now| (0..1_000).filter(|_| bucket.take(now)).count();
        assert_eq!(taken(&mut bucket, 1), 50);
        assert_eq!(taken(&mut bucket, 1_001), 5);
        assert_eq!(taken(&mut bucket, 1_101), 0, "half an entry");
        assert_eq!(taken(&mut bucket, 1_201), 1, "two halves");
        assert_eq!(taken(&mut bucket, 10_000_000), 50, "never more than the burst");
    }
}
