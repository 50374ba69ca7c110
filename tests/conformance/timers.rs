//! Steps that must finish before one of the broker's timers fires.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::time::timeout;

const INTERVALS_S: [u16; 4] = [3, 6, 12, 24];

/// Runs `steps`, which start a timer of the given number of seconds and must finish while it runs. Returns
/// their result and the timer's interval.
///
/// Steps that take too long prove nothing, so they are repeated with a longer interval. Each attempt must use
/// its own topics and clients. A failure within the interval is final.
pub(crate) async fn before_expiry<T, F>(steps: impl Fn(u16) -> F) -> Result<(T, Duration)>
where
    F: Future<Output = Result<T>>,
{
    for interval_s in INTERVALS_S {
        // MQTT intervals have a resolution of one second.
        let start = Instant::now();
        let limit = Duration::from_secs(u64::from(interval_s) - 1);
        if let Ok(result) = timeout(limit, steps(interval_s)).await
            && start.elapsed() < limit
        {
            return Ok((result?, Duration::from_secs(interval_s.into())));
        }
    }
    bail!("the steps did not finish within any of {INTERVALS_S:?} seconds")
}
