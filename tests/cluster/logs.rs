//! The default logs of real processes, from the first start to a clean stop with connected clients.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use revoq_tests::access::AUTHORITY;
use revoq_tests::{ClusterAccess, FleetConfig, NodeProcess, ProcessFleet};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::backup::resume;
use crate::local::RevoqLocalProcess;

const STOP_TIMEOUT: Duration = Duration::from_secs(120);

fn check(log: &str) -> Result<()> {
    ensure!(log.contains(" INFO "), "the log is empty: {log}");
    for unwanted in ["\x1b", " ERROR ", "openraft", "panicked"] {
        ensure!(!log.contains(unwanted), "{unwanted:?} in the log:\n{log}");
    }
    Ok(())
}

/// Connects a persistent subscriber, and a publisher that keeps publishing until it is disconnected.
async fn start_traffic(cluster: &ClusterAccess) -> Result<JoinSet<()>> {
    let mut subscriber = resume(cluster, &cluster.issue("subscriber").await?).await?;
    subscriber.subscribe("news").await?;
    let mut publisher = resume(cluster, &cluster.issue("publisher").await?).await?;
    publisher.publish_acknowledged("news", "first").await?;
    let mut clients = JoinSet::new();
    clients.spawn(async move { while subscriber.next_message().await.is_ok() {} });
    clients.spawn(async move { while publisher.publish_acknowledged("news", "more").await.is_ok() {} });
    Ok(clients)
}

async fn stop(process: &NodeProcess) -> Result<()> {
    let status = process.terminate(STOP_TIMEOUT).await?;
    ensure!(status.success(), "{status}");
    let log = process.log();
    ensure!(
        log.contains(concat!("version=\"", env!("CARGO_PKG_VERSION"))),
        "the release is not named:\n{log}"
    );
    check(&log)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_and_one_broker_node_stop_cleanly() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(1, 1) }).await?;
    let _clients = start_traffic(&fleet).await?;
    stop(fleet.replica_process(0)).await?;
    stop(fleet.broker_process(0)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_replicas_stop_cleanly() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(3, 1) }).await?;
    let _clients = start_traffic(&fleet).await?;
    stop(fleet.replica_process(fleet.leader().await?)).await?;
    stop(fleet.broker_process(0)).await?;
    let others = fleet.running_replicas().await?;
    try_join_all(others.into_iter().map(|n| stop(fleet.replica_process(n)))).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoq_local_stops_cleanly() -> Result<()> {
    for replicas in ["1", "3"] {
        let directory = TempDir::new()?;
        let local = RevoqLocalProcess::start(directory.path(), &["--replicas", replicas, "--brokers", "2"])?;
        let cluster = local.ready().await?;
        cluster.create_authority(AUTHORITY).await?;
        cluster.open_tenant("default").await?;
        let _clients = start_traffic(&cluster).await?;
        check(&local.stop().await?)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_that_names_openraft_enables_it() -> Result<()> {
    let replica_environment = vec![("REVOQ_CONTROL_LOG", "info,openraft=info")];
    let fleet = ProcessFleet::start(FleetConfig { replica_environment, ..FleetConfig::sized(1, 0) }).await?;
    ensure!(fleet.replica_process(0).log().contains("openraft"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_line_of_a_json_log_is_an_object_even_a_fatal_error() -> Result<()> {
    let replica_environment = vec![("REVOQ_CONTROL_LOG_FORMAT", "json")];
    let broker_environment = vec![("REVOQ_BROKER_LOG_FORMAT", "JSON")];
    let config = FleetConfig { replica_environment, broker_environment, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let mut without_name = tokio::process::Command::new(revoq_tests::process::binary("revoq-control")?);
    let failed = revoq_tests::process::run_with(without_name.env("REVOQ_CONTROL_LOG_FORMAT", "json")).await?;
    let mut logs = vec![failed.err];
    for (program, variable) in [("revoq-control", "REVOQ_CONTROL_LOG"), ("revoq-broker", "REVOQ_BROKER_LOG")]
    {
        let mut command = tokio::process::Command::new(revoq_tests::process::binary(program)?);
        command.env(variable, "a=b=[").env(format!("{variable}_FORMAT"), "json");
        let output = command.output().await?;
        let log = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(2) && log.contains(variable), "{}: {log}", output.status);
        logs.push(log);
    }
    for process in [fleet.broker_process(0), fleet.replica_process(0)] {
        process.terminate(Duration::from_secs(60)).await?;
        logs.push(process.log());
    }
    for log in logs {
        ensure!(!log.is_empty() && !log.contains("unknown environment variable"), "{log}");
        for line in log.lines() {
            let event: serde_json::Value =
                serde_json::from_str(line).map_err(|_| anyhow::anyhow!("not JSON: {line}"))?;
            ensure!(
                ["timestamp", "level", "target", "message"].iter().all(|key| event[key].is_string()),
                "{line}"
            );
        }
    }
    Ok(())
}
