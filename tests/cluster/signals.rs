//! SIGHUP never ends a server.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::process::{binary, python, run_with};
use revoq_tests::{FleetConfig, ProcessFleet, until};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_and_broker_nodes_survive_sighup() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { is_on_loopback: true, ..FleetConfig::sized(1, 1) }).await?;
    let replica = fleet.replica_process(0);
    let broker = fleet.broker_process(0);
    replica.hang_up().await?;
    broker.hang_up().await?;
    let device = fleet.issue("device").await?;
    fleet.connect(0, &device, "device").await?.ping().await?;
    for process in [broker, replica] {
        let status = process.terminate(TIMEOUT).await?;
        ensure!(status.success(), "{status}");
    }

    // Without a replica, the node cannot finish starting.
    fleet.start_broker(0).await?;
    until("the node tries to join", TIMEOUT, || async { Ok(fleet.readiness(0).await.ok()) }).await?;
    broker.hang_up().await?;
    fleet.start_replica(0).await?;
    fleet.broker_ready(0, TIMEOUT).await
}

#[tokio::test]
async fn a_local_cluster_survives_sighup_but_stops_with_its_terminal() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(python("2.1.0")?);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/terminal.py"));
    let done = run_with(command.args([binary("revoq-local")?, directory.path().join("data")])).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}
