//! Polling with a timeout, to avoid fixed sleeps.

use std::future::Future;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The wall clock, by which credentials expire, in milliseconds since the Unix epoch.
pub fn now_ms() -> Result<u64> {
    Ok(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

/// Calls `poll` until it returns a value, or fails with `what` after `limit`.
///
/// The interval grows with the time waited, because many polls cost a TLS handshake or a process.
pub async fn until<T, F, L>(what: &str, limit: Duration, mut poll: L) -> Result<T>
where
    F: Future<Output = Result<Option<T>>>,
    L: FnMut() -> F,
{
    let start = Instant::now();
    loop {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        if start.elapsed() > limit {
            bail!("timed out after {limit:?} waiting for: {what}");
        }
        tokio::time::sleep((start.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}
