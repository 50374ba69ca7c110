//! Idle processes do not poll, and so use almost no CPU time.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::{Fleet, Plan};
use tokio::time::sleep;

/// Time for startup activity to finish.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);
const WATCHED: Duration = Duration::from_secs(10);
/// The limit on voluntary context switches. A replica with both Raft groups has 30 to 35 per second.
/// Heartbeat timers without any peers would add about 70 per group.
const SLEEPS_A_SECOND_MAX: u64 = 60;

#[tokio::test]
async fn a_single_replica_and_an_idle_broker_rarely_wake_up() -> Result<()> {
    let fleet = Fleet::start(Plan::single("required", [])).await?;
    fleet.wait_ready().await?;
    sleep(SETTLES_WITHIN).await;
    for process in [fleet.replica_process(0), fleet.broker_process(0)] {
        let before = process.sleeps().await?;
        sleep(WATCHED).await;
        let a_second = (process.sleeps().await? - before) / WATCHED.as_secs();
        ensure!((1..=SLEEPS_A_SECOND_MAX).contains(&a_second), "{a_second} context switches per second");
    }
    Ok(())
}
