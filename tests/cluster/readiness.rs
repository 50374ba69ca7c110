//! The readiness and the shutdown of replicas.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost, until};

const READINESS_TIMEOUT: Duration = Duration::from_secs(60);

/// A follower's last vote does not prove that the leader is alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_a_leader_is_not_ready() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..FleetConfig::default() }).await?;
    fleet.wait_ready().await?;
    let leader = fleet.leader().await?;
    let last = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    // Kill both at once, to leave no time for an election.
    tokio::try_join!(fleet.replica_process(leader).kill(), fleet.replica_process(other).kill())?;
    until("the last replica is not ready", READINESS_TIMEOUT, || async {
        Ok((!fleet.replica_ready(last).await).then_some(()))
    })
    .await?;
    fleet.start_replica(leader).await?;
    until("readiness returns", READINESS_TIMEOUT, || async {
        Ok(fleet.replica_ready(last).await.then_some(()))
    })
    .await
}

/// This holds whether or not the replica still believes that it is the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_followers_is_not_ready() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..FleetConfig::default() }).await?;
    fleet.wait_ready().await?;
    let leader = fleet.leader().await?;
    let others: Vec<TestClusterHost> =
        (0..fleet.replicas()).filter(|n| *n != leader).map(TestClusterHost::Replica).collect();
    fleet.hosts().partition(&[TestClusterHost::Replica(leader)], &others).await?;
    let is = |n: usize, ready: bool| {
        let fleet = &fleet;
        move || async move { Ok((fleet.replica_ready(n).await == ready).then_some(())) }
    };
    until("the old leader is not ready", READINESS_TIMEOUT, is(leader, false)).await?;
    for n in (0..fleet.replicas()).filter(|n| *n != leader) {
        until("the other replicas are ready", READINESS_TIMEOUT, is(n, true)).await?;
    }
    fleet.hosts().heal().await?;
    until("readiness returns", READINESS_TIMEOUT, is(leader, true)).await
}

/// Kubernetes stops a replica even while another is down, and several at once when it scales down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_replica_serves_while_the_quorum_depends_on_it() -> Result<()> {
    let replica_environment = vec![("REVOQ_CONTROL_TIMINGS_QUORUM_WAIT", "1h")];
    let config = FleetConfig { has_static_peers: true, replica_environment, ..FleetConfig::sized(3, 0) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.wait_ready().await?;
    let terminate_needed = async |n: usize| -> Result<()> {
        let process = fleet.replica_process(n);
        let before = process.log_length();
        let stays =
            || async { Ok(process.log_since(before).contains("would lose its quorum").then_some(())) };
        tokio::select! {
            biased;
            status = process.terminate(READINESS_TIMEOUT) => bail!("replica {n} did not wait: {status:?}"),
            stays = until("the replica keeps serving", READINESS_TIMEOUT, stays) => stays,
        }
    };

    fleet.replica_process(1).kill().await?;
    terminate_needed(2).await?;
    fleet.revoqctl_ok(&["device", "create", "device"]).await?;
    fleet.start_replica(1).await?;
    let status = fleet.replica_process(2).wait_for_exit(READINESS_TIMEOUT).await?;
    ensure!(status.success(), "{status}");

    terminate_needed(1).await?;
    let first = format!("{}={}", TestClusterHost::Replica(0), fleet.replica(0));
    fleet.revoqctl_ok(&["cluster", "resize", &first]).await?;
    fleet.replica_process(1).wait_for_exit(READINESS_TIMEOUT).await?;
    fleet.revoqctl_ok(&["device", "suspend", "device"]).await?;
    ensure!(
        fleet.replica_process(0).terminate(READINESS_TIMEOUT).await?.success(),
        "the only replica failed"
    );

    // A rollback that changes no replica must not need a cluster.
    let resize = async |from: &str| {
        fleet.revoqctl(&["--timeout", "1s", "cluster", "resize", &first, "--from", from]).await
    };
    ensure!(resize(&first).await?.code == 0, "an unchanged list needs the cluster");
    ensure!(resize("other=127.0.0.1:1").await?.code != 0, "a failed resize is reported as a success");
    Ok(())
}
