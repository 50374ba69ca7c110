//! A broker node that is shutting down disconnects its clients gradually.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_tests::{FleetConfig, ProcessFleet, SessionEnd, until};
use tokio::task::JoinSet;
use tokio::time::sleep;

const DRAIN_DELAY: Duration = Duration::from_secs(1);
const DRAIN_DURATION: Duration = Duration::from_secs(3);
/// How long a node may take to exit after its drain, even on a busy machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

async fn fleet() -> Result<ProcessFleet> {
    let broker_environment = vec![("REVOQ_BROKER_DRAIN_DELAY", "1s"), ("REVOQ_BROKER_DRAIN_DURATION", "3s")];
    ProcessFleet::start(FleetConfig { replicas: 1, brokers: 1, broker_environment, ..FleetConfig::default() })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_disconnected_at_an_even_rate() -> Result<()> {
    let fleet = fleet().await?;
    let device = fleet.issue("device").await?;
    let clients = if std::env::var_os("REVOQ_LONG").is_some() { 5_000 } else { 60 };
    let mut connected = Vec::new();
    for n in 0..clients {
        connected.push(fleet.connect(0, &device, &n.to_string()).await?);
    }
    let mut ending = JoinSet::new();
    for client in connected {
        ending.spawn(async move { (client.ended().await, Instant::now()) });
    }
    let signalled_at = Instant::now();
    let ended = async { fleet.broker_process(0).terminate(EXIT_TIMEOUT).await };
    let meanwhile = async {
        until("the node reports that it is not ready", DRAIN_DELAY, || async {
            Ok(fleet.broker_ready(0, Duration::ZERO).await.is_err().then_some(()))
        })
        .await?;
        // Load balancers may still route new clients to the node.
        fleet.connect(0, &device, "late").await?.ping().await?;
        ensure!(
            signalled_at.elapsed() < DRAIN_DELAY,
            "inconclusive: the client connected after the drain delay"
        );
        let mut times = Vec::new();
        while let Some(end) = ending.join_next().await {
            let (end, at) = end?;
            ensure!(end? == SessionEnd::Disconnect(ReasonCode::ServerShuttingDown), "unexpected reason code");
            times.push(at - signalled_at);
        }
        Ok(times)
    };
    let (status, times) = tokio::try_join!(ended, meanwhile)?;
    ensure!(status.success(), "{status}");
    let within =
        |from: Duration| times.iter().filter(|at| (from..from + DRAIN_DURATION / 3).contains(*at)).count();
    let thirds = [0, 1, 2].map(|n| within(DRAIN_DELAY + DRAIN_DURATION / 3 * n));
    ensure!(
        times.iter().all(|at| *at >= DRAIN_DELAY),
        "a client was disconnected during the drain delay: {times:.2?}"
    );
    ensure!(thirds.iter().all(|count| *count < clients * 2 / 3), "uneven disconnects per third: {thirds:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_sigterm_skips_the_drain() -> Result<()> {
    let fleet = fleet().await?;
    let client = fleet.connect(0, &fleet.issue("device").await?, "device").await?;
    let signalled_at = Instant::now();
    let node = fleet.broker_process(0);
    let again = async {
        sleep(Duration::from_millis(300)).await;
        node.terminate(EXIT_TIMEOUT).await
    };
    let (first, second) = tokio::join!(node.terminate(EXIT_TIMEOUT), again);
    ensure!(first.or(second)?.success(), "the node did not exit cleanly");
    client.ended().await?;
    ensure!(
        signalled_at.elapsed() < DRAIN_DELAY + DRAIN_DURATION,
        "the shutdown took {:?}",
        signalled_at.elapsed()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fences_do_not_wait_for_an_exited_node_after_a_leader_change() -> Result<()> {
    let settings = vec![("lease", "1s"), ("stale_grace", "5m")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let device = fleet.issue("device").await?;
    // Followers refresh their list of broker nodes once a second.
    sleep(Duration::from_secs(2)).await;
    fleet.broker_process(0).terminate(EXIT_TIMEOUT).await?;
    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    fleet.leader().await?;
    let suspend = ["device", "suspend", &device.name, "--wait", "--wait-timeout", "30s"];
    fleet.revoqctl_ok(&suspend).await.map(drop)
}

/// An upgrade may replace replicas and broker nodes at the same time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_exits_while_no_replica_responds_is_no_longer_listed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { replicas: 1, ..FleetConfig::default() }).await?;
    fleet.replica_process(0).kill().await?;
    let back = async {
        sleep(Duration::from_secs(4)).await;
        fleet.start_replica(0).await
    };
    tokio::try_join!(fleet.broker_process(0).terminate(EXIT_TIMEOUT), back)?;
    let nodes = fleet.revoqctl_ok(&["cluster", "nodes"]).await?;
    ensure!(nodes.contains("broker-2") && !nodes.contains("broker-1"), "{nodes}");
    Ok(())
}
