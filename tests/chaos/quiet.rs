//! Idle processes do not poll, and so use almost no CPU time.

use std::time::{Duration, Instant};

use anyhow::Result;
use revoq_tests::{FleetConfig, NodeProcess, ProcessFleet, until};
use tokio::time::sleep;

use crate::support::TIMEOUT;

const MEASUREMENT_TIME: Duration = Duration::from_secs(3);
/// The limit on voluntary context switches. A replica with both Raft groups makes 30 to 35 switches per
/// second. Heartbeat timers without any peers would add about 70 per group.
const SWITCHES_PER_SECOND_MAX: f64 = 60.0;

#[tokio::test]
async fn a_single_replica_and_an_idle_broker_rarely_wake_up() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::single("required", [])).await?;
    tokio::try_join!(wait_until_idle(fleet.replica_process(0)), wait_until_idle(fleet.broker_process(0)))?;
    Ok(())
}

/// Repeats the measurement until startup activity has finished.
async fn wait_until_idle(process: &NodeProcess) -> Result<()> {
    until("the process rarely wakes up", TIMEOUT, || async {
        let start = Instant::now();
        let before = process.context_switches().await?;
        sleep(MEASUREMENT_TIME).await;
        // The sum falls when a thread exits.
        let switches = process.context_switches().await?.saturating_sub(before);
        let per_second = switches as f64 / start.elapsed().as_secs_f64();
        eprintln!("{per_second:.1} context switches per second");
        Ok((switches > 0 && per_second <= SWITCHES_PER_SECOND_MAX).then_some(()))
    })
    .await
}
