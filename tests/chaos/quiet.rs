//! Idle processes do not poll, and so use almost no CPU time.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::{FleetConfig, ProcessFleet};
use tokio::time::sleep;

/// Time for startup activity to finish.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const MEASUREMENT_TIME: Duration = Duration::from_secs(10);
/// The limit on voluntary context switches. A replica with both Raft groups makes 30 to 35 switches per
/// second. Heartbeat timers without any peers would add about 70 per group.
const SWITCHES_PER_SECOND_MAX: u64 = 60;

#[tokio::test]
async fn a_single_replica_and_an_idle_broker_rarely_wake_up() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::single("required", [])).await?;
    fleet.wait_ready().await?;
    sleep(SETTLE_TIME).await;
    for process in [fleet.replica_process(0), fleet.broker_process(0)] {
        let before = process.context_switches().await?;
        sleep(MEASUREMENT_TIME).await;
        let per_second = (process.context_switches().await? - before) / MEASUREMENT_TIME.as_secs();
        ensure!(
            (1..=SWITCHES_PER_SECOND_MAX).contains(&per_second),
            "{per_second} context switches per second"
        );
    }
    Ok(())
}
