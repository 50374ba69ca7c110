//! Polling with a timeout, to avoid fixed sleeps.

use std::future::Future;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The wall clock, by which credentials expire, in milliseconds since the Unix epoch.
pub fn now_ms() -> Result<u64> {
    Ok(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

/// Calls `poll` until it returns a value, or fails with `what` after `limit`.
pub async fn until<T, F, L>(what: &str, limit: Duration, mut poll: L) -> Result<T>
where
    F: Future<Output = Result<Option<T>>>,
    L: FnMut() -> F,
{
    let end = Instant::now() + limit;
    loop {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        if Instant::now() > end {
            bail!("timed out after {limit:?} waiting for: {what}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
