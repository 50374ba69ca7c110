//! One clock for all processes of a run, and timeouts.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};

/// Runs `work` for at most `limit`. Errors start with `action`, such as "starting the cluster".
pub(crate) async fn within<T>(
    limit: Duration,
    action: &'static str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let result = tokio::time::timeout(limit, Box::pin(work)).await;
    result.unwrap_or_else(|_| Err(anyhow!("timed out after {limit:?}"))).context(action)
}

/// Returns `CLOCK_BOOTTIME` in nanoseconds, which is comparable across processes.
pub(crate) fn now_ns() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(time.tv_sec).expect("uptime is positive") * 1_000_000_000
        + u64::try_from(time.tv_nsec).expect("nanoseconds are positive")
}
