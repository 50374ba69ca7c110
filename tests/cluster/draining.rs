//! A broker node that is shutting down disconnects its clients gradually.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::ReasonCode;
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, is_long, until};
use tokio::time::sleep;

const DRAIN_DELAY: Duration = Duration::from_secs(1);
const DRAIN_DURATION: Duration = Duration::from_secs(3);
/// How long a node may take to exit after its drain, even on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn fleet(delay: &'static str) -> Result<ProcessFleet> {
    let broker_environment = vec![("REVOQ_BROKER_DRAIN_DELAY", delay), ("REVOQ_BROKER_DRAIN_DURATION", "3s")];
    ProcessFleet::start(FleetConfig { broker_environment, ..FleetConfig::sized(1, 1) }).await
}

/// Waits until all clients are disconnected with `reason`, in a drain of `duration` that starts no earlier
/// than `start`. Only lower bounds are checked here. The unit tests of `DrainPacer` check the exact rate.
pub(crate) async fn expect_gradual_disconnects(
    clients: Vec<MqttTestClient>,
    reason: ReasonCode,
    start: Instant,
    duration: Duration,
) -> Result<()> {
    let end_time = async |client: MqttTestClient| {
        client.disconnected(reason).await?;
        anyhow::Ok(Instant::now())
    };
    let mut times = try_join_all(clients.into_iter().map(end_time)).await?;
    times.sort_unstable();
    ensure!(times[0] >= start, "a client was disconnected before the drain");
    let median = times[times.len() / 2] - start;
    ensure!(median >= duration / 4, "half of the clients were disconnected after {median:?} of {duration:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_disconnected_gradually_after_the_delay() -> Result<()> {
    let fleet = fleet("1s").await?;
    let device = fleet.issue("device").await?;
    let clients = if is_long() { 5_000 } else { 60 };
    let mut connected = Vec::new();
    for n in 0..clients {
        connected.push(fleet.connect(0, &device, &n.to_string()).await?);
    }
    let start = Instant::now() + DRAIN_DELAY;
    let ends = expect_gradual_disconnects(connected, ReasonCode::ServerShuttingDown, start, DRAIN_DURATION);
    let (status, ()) = tokio::try_join!(fleet.broker_process(0).terminate(EXIT_TIMEOUT), ends)?;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_accepted_during_the_delay_and_a_second_sigterm_skips_it() -> Result<()> {
    let fleet = fleet("1h").await?;
    let device = fleet.issue("device").await?;
    let node = fleet.broker_process(0);
    let is_unready = || async { Ok((!fleet.readiness(0).await?.0).then_some(())) };
    tokio::select! {
        biased;
        status = node.terminate(EXIT_TIMEOUT) => bail!("the node did not start its delay: {status:?}"),
        unready = until("the node reports that it is not ready", EXIT_TIMEOUT, is_unready) => unready?,
    }
    ensure!(fleet.broker_page(0, "/readyz?ignore=shutdown").await?.0 == 200, "the shutdown is not ignored");
    // Load balancers may still route new clients to the node.
    let mut client = fleet.connect(0, &device, "late").await?;
    client.ping().await?;
    ensure!(node.terminate(EXIT_TIMEOUT).await?.success(), "the node did not exit cleanly");
    client.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fences_do_not_wait_for_an_exited_node_after_a_leader_change() -> Result<()> {
    let settings = vec![("stale_grace", "5m")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let device = fleet.issue("device").await?;
    // Followers refresh their list of broker nodes once a second.
    sleep(Duration::from_secs(2)).await;
    fleet.broker_process(0).terminate(EXIT_TIMEOUT).await?;
    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    fleet.leader().await?;
    let suspend = ["device", "suspend", &device.name, "--wait", "--wait-timeout", "60s"];
    fleet.revoqctl_ok(&suspend).await.map(drop)
}

/// An upgrade may replace replicas and broker nodes at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_exits_while_no_replica_responds_is_no_longer_listed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { replicas: 1, ..FleetConfig::default() }).await?;
    fleet.replica_process(0).kill().await?;
    let back = async {
        // The outage outlasts the node's first attempts to leave.
        sleep(Duration::from_secs(4)).await;
        fleet.start_replica(0).await
    };
    tokio::try_join!(fleet.broker_process(0).terminate(EXIT_TIMEOUT), back)?;
    let nodes = fleet.revoqctl_ok(&["cluster", "nodes"]).await?;
    ensure!(nodes.contains("broker-2") && !nodes.contains("broker-1"), "{nodes}");
    Ok(())
}
