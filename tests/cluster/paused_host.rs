//! A broker node whose machine was paused without the local clocks showing it.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::{InProcessTestCluster, until};

const TIMEOUT: Duration = Duration::from_secs(60);
const TEN_MINUTES_MS: i64 = 600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_is_detected_from_the_control_plane_clock_and_cuts_no_session() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let device = lab.issue("device").await?;
    let mut client = lab.connect(0, &device, "stays").await?;
    let pauses = || lab.metric(0, "revoq_broker_pauses_total", "");
    ensure!(pauses().await? == 0.0);
    // To a broker node that was paused, the control plane's clock appears to jump forward.
    lab.cluster.replica(0)?.clock().shift(TEN_MINUTES_MS);
    until("the pause is detected", TIMEOUT, || async { Ok((pauses().await? == 1.0).then_some(())) }).await?;
    until("the lease is renewed", TIMEOUT, || async { Ok(lab.readiness(0).await?.0.then_some(())) }).await?;
    client.ping().await?;
    lab.connect(0, &device, "new").await?.ping().await?;
    ensure!(pauses().await? == 1.0, "the pause was counted more than once");
    lab.cluster.shutdown().await;
    Ok(())
}
