//! Detects lease expiry, which no packet announces.

use std::sync::Arc;
use std::time::Duration;

use revoq_lease::Permitted;

use crate::access::{Access, Shut};
use crate::clock;

/// The minimum interval between checks. Packets are checked on arrival, so only idle sessions depend on this.
const INTERVAL: Duration = Duration::from_millis(50);
/// The maximum interval between checks. The lease may be replaced by a shorter one, and timers stop while the
/// machine is suspended.
const INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Logs changes in the lease state, and closes all sessions when the lease and grace period have expired.
/// Never returns.
pub(super) async fn watch(access: Arc<Access>) {
    let mut before = Permitted::Never;
    loop {
        let now = clock::now();
        let permitted = access.freshness.permitted(now);
        if permitted == before {
            let left = Duration::from_millis(access.freshness.left(now));
            tokio::time::sleep(left.clamp(INTERVAL, INTERVAL_MAX)).await;
            continue;
        }
        match permitted {
            Permitted::Never => {}
            Permitted::Fresh => {
                let revision = access.view.load().revision().0;
                tracing::info!(revision, "the view is fresh");
            }
            Permitted::Stale => tracing::warn!("the lease expired: not ready; the grace period begins"),
            Permitted::Lapsed => {
                let sessions = access.shut_all(Shut::Lapsed);
                tracing::error!(sessions, "the grace period expired: all sessions are closed");
            }
        }
        before = permitted;
    }
}
