//! Audits rejected calls at a limited rate, so that a rejected peer cannot fill the log.

use std::sync::Arc;

use parking_lot::Mutex;
use revoq_limits::{Rate, RateLimiter};
use revoq_replica::cluster::Cluster;
use revoq_state::Operation;
use tracing::debug;

/// The number of entries allowed in a burst, after which [`PER_SECOND`] applies.
const BURST: u64 = 50;
const PER_SECOND: u64 = 5;

/// Records rejected calls in the audit log.
#[derive(Default)]
pub(super) struct RejectionAuditor {
    limiter: Mutex<RateLimiter>,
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
        if !self.limiter.lock().try_take(now, Rate::per_second(PER_SECOND), BURST * 1_000 / PER_SECOND) {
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
