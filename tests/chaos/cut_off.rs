//! A broker that is partitioned from the control plane, in one or both directions.
//!
//! The broker must stop serving in time, and the fence must complete without it. Once the partition heals,
//! the broker resumes its watch from its last revision.

use std::time::Instant;

use anyhow::{Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, FleetConfig, ProcessFleet, SessionEnd, TestClusterHost, until,
};
use tokio::task::JoinHandle;

use crate::support::{GRACE, LEASE, TIMEOUT, fence};

/// The partitioned broker.
const PARTITIONED: usize = 0;
/// The broker that stays connected.
const CONNECTED: usize = 1;

/// A cluster with two brokers, a device to suspend, and an unaffected device.
struct PartitionFixture {
    fleet: ProcessFleet,
    denied: DeviceWithCertificate,
    bystander: DeviceWithCertificate,
}

/// One direction of traffic: from the first host to the second.
type TrafficDirection = (TestClusterHost, TestClusterHost);
/// A task that returns how a session ended.
type SessionEndTask = JoinHandle<Result<SessionEnd>>;

impl PartitionFixture {
    async fn start(config: FleetConfig) -> Result<PartitionFixture> {
        let fleet = ProcessFleet::start(config).await?;
        let denied = fleet.issue("denied").await?;
        let bystander = fleet.issue("bystander").await?;
        Ok(PartitionFixture { fleet, denied, bystander })
    }

    /// Connects a device to a broker, and spawns a task that waits for the session to end.
    async fn session(&self, broker: usize, device: &DeviceWithCertificate) -> Result<SessionEndTask> {
        let client = self.fleet.connect(broker, device, &format!("{}-{broker}", device.name)).await?;
        Ok(tokio::spawn(client.ended()))
    }

    /// Checks that the partitioned broker reports all sessions closed, and rejects new clients.
    async fn expect_lapsed(&self) -> Result<()> {
        let (is_ready, text) = self.fleet.readiness(PARTITIONED).await?;
        ensure!(!is_ready && text.contains("all sessions are closed"), "{text}");
        let refused = self.fleet.try_connect(PARTITIONED, &self.bystander, "too late").await?.err();
        ensure!(matches!(refused, Some(ConnectRejection::ConnAck(_))), "{refused:?}");
        Ok(())
    }

    /// Heals the partition once the broker has given up on its watch stream, after offset `log` of its log.
    async fn heal(&self, log: usize) -> Result<()> {
        let broker = self.fleet.broker_process(PARTITIONED);
        until("the broker loses its watch stream", TIMEOUT, || async {
            Ok(broker.log_since(log).contains("lost the watch stream").then_some(()))
        })
        .await?;
        self.fleet.hosts().heal().await
    }

    /// Heals the partition, and checks that the broker catches up and that reactivation works.
    async fn heal_and_expect_recovery(&self, log: usize, revision: u64) -> Result<()> {
        let fleet = &self.fleet;
        self.heal(log).await?;
        let healed = Instant::now();
        fleet.broker_ready(PARTITIONED, TIMEOUT).await?;
        eprintln!("ready again {:?} after the cut was healed", healed.elapsed());
        let log = fleet.broker_process(PARTITIONED).log_since(log);
        ensure!(!log.contains("snapshot"), "no resumed watch:\n{log}");
        let view = fleet.metric(PARTITIONED, "revoq_broker_view_revision", "").await?;
        ensure!(view >= revision as f64, "the view is at {view}");
        let leader = fleet.leader().await?;
        for broker in [PARTITIONED, CONNECTED] {
            fleet.broker_ready(broker, TIMEOUT).await?;
            ensure!(fleet.try_connect(broker, &self.denied, "denied").await?.is_err(), "broker {broker}");
            fleet.connect(broker, &self.bystander, "bystander").await?.ping().await?;
        }
        let reactivated = fence(fleet, leader, Transition::Reactivate, &self.denied).await?;
        for broker in [PARTITIONED, CONNECTED] {
            reactivated.expect(broker, FenceState::Confirmed)?;
            fleet.connect(broker, &self.denied, "denied").await?.ping().await?;
        }
        Ok(())
    }

    /// Blocks the given directions, suspends a device through replica `through`, and checks that the broker
    /// is fenced. Returns the revision of the suspension.
    async fn partition_and_expect_fence(
        &self,
        directions: &[TrafficDirection],
        through: usize,
    ) -> Result<u64> {
        let fleet = &self.fleet;
        // If the broker can still receive, it may learn of the change and cut the device before its stream
        // stalls, but it cannot confirm.
        let can_receive = !directions.iter().any(|(_, to)| *to == TestClusterHost::Broker(PARTITIONED));
        let denied = self.session(PARTITIONED, &self.denied).await?;
        let bystander = self.session(PARTITIONED, &self.bystander).await?;
        let elsewhere = self.session(CONNECTED, &self.denied).await?;
        let mut survivor = fleet.connect(PARTITIONED, &self.bystander, "patient").await?;
        fleet.hosts().cut_directions(directions).await?;
        let fenced = fence(fleet, through, Transition::Suspend, &self.denied).await?;
        // A completed fence guarantees that no further packet is served.
        let served = survivor.publish_acknowledged("after", "the fence").await;
        ensure!(served.is_err(), "a packet was served after the fence");
        fenced.expect(PARTITIONED, FenceState::Fenced)?;
        fenced.expect(CONNECTED, FenceState::Confirmed)?;
        fenced.expect_bounded(PARTITIONED, GRACE)?;
        let denied = denied.await??;
        let bystander = bystander.await??;
        ensure!(bystander == SessionEnd::Disconnect(ReasonCode::UseAnotherServer), "{bystander:?}");
        let was_cut = can_receive && denied == SessionEnd::Disconnect(ReasonCode::AdministrativeAction);
        ensure!(was_cut || denied == bystander, "{denied:?}");
        let expected = if was_cut { 2.0 } else { 3.0 };
        fleet.wait_metric(PARTITIONED, "revoq_broker_gates_shut_total", "lapsed", expected).await?;
        let end = elsewhere.await??;
        ensure!(end == SessionEnd::Disconnect(ReasonCode::AdministrativeAction), "{end:?}");
        self.expect_lapsed().await?;
        Ok(fenced.update.revision)
    }
}

/// The directions from the partitioned broker to the replicas.
fn to_control(fleet: &ProcessFleet) -> Vec<TrafficDirection> {
    (0..fleet.replicas())
        .map(|n| (TestClusterHost::Broker(PARTITIONED), TestClusterHost::Replica(n)))
        .collect()
}

/// The directions from the replicas to the partitioned broker.
fn to_broker(fleet: &ProcessFleet) -> Vec<TrafficDirection> {
    to_control(fleet).into_iter().map(|(broker, replica)| (replica, broker)).collect()
}

async fn cut_off(choose: impl FnOnce(&ProcessFleet) -> Vec<TrafficDirection>) -> Result<()> {
    let fixture = PartitionFixture::start(FleetConfig::default()).await?;
    let log = fixture.fleet.broker_process(PARTITIONED).log_length();
    let through = fixture.fleet.leader().await?;
    let revision = fixture.partition_and_expect_fence(&choose(&fixture.fleet), through).await?;
    fixture.heal_and_expect_recovery(log, revision).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_broker_is_fenced_and_recovers() -> Result<()> {
    cut_off(|fleet| [to_control(fleet), to_broker(fleet)].concat()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_cannot_send_is_fenced_and_recovers() -> Result<()> {
    cut_off(to_control).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_cannot_receive_is_fenced_and_recovers() -> Result<()> {
    cut_off(to_broker).await
}

/// Forces the broker to watch replica `n`, and returns the traffic directions that connect the broker and
/// that replica to the other hosts.
async fn pin_to_replica(fleet: &ProcessFleet, n: usize) -> Result<Vec<TrafficDirection>> {
    let broker = TestClusterHost::Broker(PARTITIONED);
    let replica = TestClusterHost::Replica(n);
    let others: Vec<_> =
        (0..fleet.replicas()).filter(|other| *other != n).map(TestClusterHost::Replica).collect();
    fleet.hosts().partition(&[broker], &others).await?;
    // The other broker must not have to fail over while the fence waits for it.
    fleet.hosts().cut(TestClusterHost::Broker(CONNECTED), replica).await?;
    // Until then, the broker may be ready on a lease from another replica.
    tokio::time::sleep(LEASE).await;
    until("the replica serves the broker", TIMEOUT, || async {
        Ok((fleet.replica_metric(n, "revoq_control_watchers").await? >= 1.0).then_some(()))
    })
    .await?;
    fleet.broker_ready(PARTITIONED, TIMEOUT).await?;
    fleet.broker_ready(CONNECTED, TIMEOUT).await?;
    let outside = others.into_iter().chain([TestClusterHost::Broker(CONNECTED)]);
    Ok(outside.flat_map(|host| [(replica, host), (host, replica), (broker, host), (host, broker)]).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_partitioned_with_its_broker_does_not_extend_the_lease() -> Result<()> {
    let fixture = PartitionFixture::start(FleetConfig::default()).await?;
    let leader = fixture.fleet.leader().await?;
    let follower = (leader + 1) % fixture.fleet.replicas();
    let directions = pin_to_replica(&fixture.fleet, follower).await?;
    let log = fixture.fleet.broker_process(PARTITIONED).log_length();
    let revision = fixture.partition_and_expect_fence(&directions, leader).await?;
    fixture.heal_and_expect_recovery(log, revision).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_partitioned_with_its_broker_does_not_extend_the_lease() -> Result<()> {
    let fixture = PartitionFixture::start(FleetConfig::default()).await?;
    let fleet = &fixture.fleet;
    let leader = fleet.leader().await?;
    let directions = pin_to_replica(fleet, leader).await?;
    let log = fleet.broker_process(PARTITIONED).log_length();
    let session = fixture.session(PARTITIONED, &fixture.denied).await?;
    fleet.hosts().cut_directions(&directions).await?;
    let end = session.await??;
    ensure!(end == SessionEnd::Disconnect(ReasonCode::UseAnotherServer), "{end:?}");
    fixture.expect_lapsed().await?;
    // The majority elects a new leader, which cannot know when the broker last renewed its lease, or with
    // which settings. The new leader therefore waits at least as long as the broker may serve.
    let other = (leader + 1) % fleet.replicas();
    let revision = until("the majority commits", TIMEOUT, || async {
        let answer = fleet.transition(other, Transition::Suspend, fixture.denied.selector(), false).await;
        Ok(answer.ok().map(|answer| answer.revision))
    })
    .await?;
    let waiting = fleet.first_fence_update(other, revision).await?;
    let lost =
        waiting.nodes.iter().find(|node| node.name == TestClusterHost::Broker(PARTITIONED).to_string());
    let state = lost.map(revoq_proto::v1::FenceNode::state);
    ensure!(matches!(state, Some(FenceState::Waiting | FenceState::Fenced)), "{waiting:#?}");
    fixture.heal(log).await?;
    let update = fleet.fence(other, revision).await?;
    // The broker may reconnect before or after the new leader has stopped waiting for it.
    let final_states = [FenceState::Confirmed, FenceState::Fenced];
    ensure!(update.nodes.iter().all(|node| final_states.contains(&node.state())), "{update:#?}");
    fixture.heal_and_expect_recovery(log, revision).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_unlimited_grace_the_fence_lists_unconfirmed_brokers() -> Result<()> {
    let settings = vec![("lease", "3s"), ("stale_grace", "never")];
    let fixture = PartitionFixture::start(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let fleet = &fixture.fleet;
    let mut survivor = fleet.connect(PARTITIONED, &fixture.bystander, "patient").await?;
    let session = fixture.session(PARTITIONED, &fixture.denied).await?;
    fleet.hosts().isolate(TestClusterHost::Broker(PARTITIONED)).await?;
    let done = fleet.revoqctl(&["certificate", "suspend", "--device", "denied", "--wait"]).await?;
    ensure!(done.code == 7, "{done:?}");
    for (broker, state) in [(PARTITIONED, "unconfirmed"), (CONNECTED, "confirmed")] {
        let name = TestClusterHost::Broker(broker).to_string();
        let mut words = done.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        ensure!(words.any(|words| words.contains(&&*name) && words.contains(&state)), "{name}: {done:?}");
    }
    ensure!(done.err.contains("1 of 2 broker nodes have not confirmed it"), "{done:?}");
    // With `stale_grace = never`, existing sessions on the partitioned broker continue.
    ensure!(!session.is_finished());
    survivor.ping().await?;
    fleet.hosts().heal().await?;
    let end = session.await??;
    ensure!(end == SessionEnd::Disconnect(ReasonCode::AdministrativeAction), "{end:?}");
    let revision = done.err.split("revision ").nth(1).and_then(|rest| rest.split(' ').next());
    let revision = revision.unwrap_or_default().to_owned();
    until("the broker confirms", TIMEOUT, || async {
        Ok((fleet.revoqctl(&["cluster", "fence", &revision]).await?.code == 0).then_some(()))
    })
    .await?;
    survivor.ping().await
}
