//! The readiness of replicas.

use std::time::Duration;

use anyhow::Result;
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost, until};

const READINESS_TIMEOUT: Duration = Duration::from_secs(60);

/// A follower's last vote does not prove that the leader is alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_a_leader_is_not_ready() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 0, ..FleetConfig::default() }).await?;
    fleet.wait_ready().await?;
    let leader = fleet.leader().await?;
    let (last, other) = ((leader + 1) % 3, (leader + 2) % 3);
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
