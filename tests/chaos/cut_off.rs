//! A broker that is partitioned from the control plane, in one or both directions.
//!
//! The broker must stop serving in time, and the fence must complete without it. Once the partition heals,
//! the broker resumes its watch from its last revision.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::{Client, Device, End, Fleet, Host, Plan, Refused, until};
use tokio::task::JoinHandle;

use crate::support::{Fenced, GRACE, LEASE, SLACK, bound, fence};

/// The partitioned broker.
const LOST: usize = 0;
/// The broker that stays connected.
const OTHER: usize = 1;
/// Time limit for a broker to reconnect. It must first detect the dead stream, and it backs off between
/// attempts.
const BACK_WITHIN: Duration = Duration::from_secs(20);

/// A cluster with two brokers, a device to suspend, and an unaffected device.
struct Scene {
    fleet: Fleet,
    denied: Device,
    bystander: Device,
}

/// One direction of traffic: from the first host to the second.
type Way = (Host, Host);
/// A task that returns when and how a session ended.
type Ending = JoinHandle<Result<(Instant, End)>>;

impl Scene {
    async fn start(plan: Plan) -> Result<Scene> {
        let fleet = Fleet::start(plan).await?;
        let (denied, bystander) = (fleet.issue("denied").await?, fleet.issue("bystander").await?);
        Ok(Scene { fleet, denied, bystander })
    }

    /// Connects a device to a broker, and spawns a task that waits for the session to end.
    async fn session(&self, broker: usize, device: &Device) -> Result<Ending> {
        let client = self.fleet.connect(broker, device, &format!("{}-{broker}", device.name)).await?;
        Ok(tokio::spawn(async move {
            let end = client.ended().await?;
            Ok((Instant::now(), end))
        }))
    }

    /// Waits until the partitioned broker reports that it is not ready, which starts the grace period.
    ///
    /// Returns that time, and a client that is still being served.
    async fn unready(&self) -> Result<(Instant, Client)> {
        let mut patient = self.fleet.connect(LOST, &self.bystander, "patient").await?;
        let unready = until("the broker becomes unready", LEASE + GRACE + SLACK, || async {
            let (is_ready, text) = self.fleet.readiness(LOST).await?;
            Ok((!is_ready && text.contains("grace period is running")).then(Instant::now))
        })
        .await?;
        patient.ping().await?;
        Ok((unready, patient))
    }

    /// Checks that the partitioned broker reports all sessions closed, and rejects new clients.
    async fn is_lapsed(&self) -> Result<()> {
        let (is_ready, text) = self.fleet.readiness(LOST).await?;
        ensure!(!is_ready && text.contains("all sessions are closed"), "{text}");
        let refused = self.fleet.try_connect(LOST, &self.bystander, "too late").await?.err();
        ensure!(matches!(refused, Some(Refused::ConnAck(_))), "{refused:?}");
        Ok(())
    }

    /// Heals the partition, and checks that the broker catches up and that reactivation works.
    async fn is_back(&self, log: usize, fenced: &Fenced) -> Result<()> {
        let fleet = &self.fleet;
        let healed = Instant::now();
        fleet.hosts().heal().await?;
        fleet.broker_ready(LOST, BACK_WITHIN).await?;
        eprintln!("ready again {:?} after the cut was healed", healed.elapsed());
        let log = fleet.broker_process(LOST).log_since(log);
        ensure!(
            log.contains("lost the watch stream") && !log.contains("snapshot"),
            "no resumed watch:\n{log}"
        );
        let view = fleet.metric(LOST, "revoq_broker_view_revision", "").await?;
        ensure!(view >= fenced.update.revision as f64, "the view is at {view}");
        let leader = fleet.leader().await?;
        for broker in [LOST, OTHER] {
            ensure!(fleet.try_connect(broker, &self.denied, "denied").await?.is_err(), "broker {broker}");
            fleet.connect(broker, &self.bystander, "bystander").await?.ping().await?;
        }
        let reactivated = fence(fleet, leader, Transition::Reactivate, &self.denied).await?;
        for broker in [LOST, OTHER] {
            reactivated.expect(broker, FenceState::Confirmed)?;
            fleet.connect(broker, &self.denied, "denied").await?.ping().await?;
        }
        Ok(())
    }

    /// Blocks the given directions, suspends a device through replica `through`, and checks that the broker
    /// is fenced.
    async fn is_fenced(&self, ways: &[Way], through: usize) -> Result<Fenced> {
        let fleet = &self.fleet;
        // If the broker can still receive, it learns of the change and cuts the device, but cannot confirm.
        let hears = !ways.iter().any(|(_, to)| *to == Host::Broker(LOST));
        let sessions = [self.session(LOST, &self.denied).await?, self.session(LOST, &self.bystander).await?];
        let elsewhere = self.session(OTHER, &self.denied).await?;
        let cut = Instant::now();
        fleet.hosts().cut_ways(ways).await?;
        let (fenced, (unready, mut patient)) =
            tokio::try_join!(fence(fleet, through, Transition::Suspend, &self.denied), self.unready())?;
        // A completed fence guarantees that no further packet is served.
        let served = patient.publish_acknowledged("after", "the fence").await;
        ensure!(served.is_err(), "a packet was served after the fence");
        fenced.expect(LOST, FenceState::Fenced)?;
        fenced.expect(OTHER, FenceState::Confirmed)?;
        let most = bound(LEASE, GRACE);
        ensure!(fenced.took <= most + SLACK, "the fence took {:?}, the bound is {most:?}", fenced.took);
        ensure!(unready - cut <= LEASE + SLACK, "unready only after {:?}", unready - cut);
        let denied = if hears { ReasonCode::AdministrativeAction } else { ReasonCode::UseAnotherServer };
        for (session, code) in sessions.into_iter().zip([denied, ReasonCode::UseAnotherServer]) {
            let (ended, end) = session.await??;
            ensure!(end == End::Disconnect(code), "{end:?}");
            // The client notices the cut slightly after its gate is shut.
            ensure!(ended <= fenced.at + SLACK, "a session ended {:?} after the fence", ended - fenced.at);
            eprintln!("unready {:?}, closed {:?} after the cut", unready - cut, ended - cut);
        }
        eprintln!("the fence took {:?}, the bound is {most:?}", fenced.took);
        let lapsed = fleet.metric(LOST, "revoq_broker_gates_shut_total", "lapsed").await?;
        ensure!(lapsed == if hears { 2.0 } else { 3.0 }, "{lapsed} sessions lapsed");
        let (_, end) = elsewhere.await??;
        ensure!(end == End::Disconnect(ReasonCode::AdministrativeAction), "{end:?}");
        self.is_lapsed().await?;
        Ok(fenced)
    }
}

/// The directions from the partitioned broker to the replicas.
fn to_control(fleet: &Fleet) -> Vec<Way> {
    (0..fleet.replicas()).map(|n| (Host::Broker(LOST), Host::Replica(n))).collect()
}

/// The directions from the replicas to the partitioned broker.
fn to_broker(fleet: &Fleet) -> Vec<Way> {
    to_control(fleet).into_iter().map(|(broker, replica)| (replica, broker)).collect()
}

async fn cut_off(choose: impl FnOnce(&Fleet) -> Vec<Way>) -> Result<()> {
    let scene = Scene::start(Plan::default()).await?;
    let log = scene.fleet.broker_process(LOST).log_length();
    let through = scene.fleet.leader().await?;
    let fenced = scene.is_fenced(&choose(&scene.fleet), through).await?;
    scene.is_back(log, &fenced).await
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

/// Forces the broker to watch replica `n`, and returns the directions between that pair and all other hosts.
async fn pair(fleet: &Fleet, n: usize) -> Result<Vec<Way>> {
    let (broker, replica) = (Host::Broker(LOST), Host::Replica(n));
    let others: Vec<_> = (0..fleet.replicas()).filter(|other| *other != n).map(Host::Replica).collect();
    fleet.hosts().split(&[broker], &others).await?;
    until("the replica serves the broker", BACK_WITHIN, || async {
        Ok((fleet.replica_metric(n, "revoq_control_watchers").await? >= 1.0).then_some(()))
    })
    .await?;
    fleet.broker_ready(LOST, BACK_WITHIN).await?;
    let outside = others.into_iter().chain([Host::Broker(OTHER)]);
    Ok(outside.flat_map(|host| [(replica, host), (host, replica), (broker, host), (host, broker)]).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_partitioned_with_its_broker_does_not_extend_the_lease() -> Result<()> {
    let scene = Scene::start(Plan::default()).await?;
    let leader = scene.fleet.leader().await?;
    let follower = (leader + 1) % scene.fleet.replicas();
    let ways = pair(&scene.fleet, follower).await?;
    let log = scene.fleet.broker_process(LOST).log_length();
    let fenced = scene.is_fenced(&ways, leader).await?;
    scene.is_back(log, &fenced).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_partitioned_with_its_broker_does_not_extend_the_lease() -> Result<()> {
    let scene = Scene::start(Plan::default()).await?;
    let fleet = &scene.fleet;
    let leader = fleet.leader().await?;
    let ways = pair(fleet, leader).await?;
    let log = fleet.broker_process(LOST).log_length();
    let session = scene.session(LOST, &scene.denied).await?;
    let cut = Instant::now();
    fleet.hosts().cut_ways(&ways).await?;
    let (unready, _) = scene.unready().await?;
    let (ended, end) = session.await??;
    ensure!(end == End::Disconnect(ReasonCode::UseAnotherServer), "{end:?}");
    eprintln!("unready {:?}, closed {:?} after the cut", unready - cut, ended - cut);
    ensure!(unready - cut <= LEASE + SLACK && ended - cut <= LEASE + GRACE + SLACK);
    scene.is_lapsed().await?;
    // The majority elects a new leader, which cannot know when the broker last renewed its lease, or with
    // which settings. It therefore waits at least as long as the broker may serve.
    let other = (leader + 1) % fleet.replicas();
    let revision = until("the majority commits", BACK_WITHIN, || async {
        let answer = fleet.transition(other, Transition::Suspend, scene.denied.selector(), false).await;
        Ok(answer.ok().map(|answer| answer.revision))
    })
    .await?;
    let waiting = fleet.first_fence_update(other, revision).await?;
    let lost = waiting.nodes.iter().find(|node| node.name == Host::Broker(LOST).to_string());
    let state = lost.map(revoq_proto::v1::FenceNode::state);
    ensure!(matches!(state, Some(FenceState::Waiting | FenceState::Fenced)), "{waiting:#?}");
    fleet.hosts().heal().await?;
    let update = fleet.fence(other, revision).await?;
    ensure!(update.nodes.iter().all(|node| node.state() == FenceState::Confirmed), "{update:#?}");
    scene.is_back(log, &Fenced { update, at: Instant::now(), took: cut.elapsed() }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_unlimited_grace_the_fence_lists_unconfirmed_brokers() -> Result<()> {
    let settings = vec![("lease", "1s"), ("stale_grace", "never")];
    let scene = Scene::start(Plan { settings, ..Plan::default() }).await?;
    let fleet = &scene.fleet;
    let mut patient = fleet.connect(LOST, &scene.bystander, "patient").await?;
    let session = scene.session(LOST, &scene.denied).await?;
    fleet.hosts().isolate(Host::Broker(LOST)).await?;
    let started = Instant::now();
    let done = fleet.revoqctl(&["certificate", "suspend", "--device", "denied", "--wait"]).await?;
    let (took, most) = (started.elapsed(), bound(LEASE, Duration::ZERO));
    ensure!(done.code == 7, "{done:?}");
    for (broker, state) in [(LOST, "unconfirmed"), (OTHER, "confirmed")] {
        let name = Host::Broker(broker).to_string();
        let mut words = done.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        ensure!(words.any(|words| words.contains(&&*name) && words.contains(&state)), "{name}: {done:?}");
    }
    ensure!(done.err.contains("1 of 2 broker nodes have not confirmed it"), "{done:?}");
    eprintln!("revoqctl exited after {took:?}, the lease expires after {most:?}");
    ensure!(took <= most + SLACK + SLACK, "took {took:?}, the bound is {most:?}");
    // With `stale_grace = never`, existing sessions on the partitioned broker continue.
    ensure!(!session.is_finished());
    patient.ping().await?;
    fleet.hosts().heal().await?;
    let (_, end) = session.await??;
    ensure!(end == End::Disconnect(ReasonCode::AdministrativeAction), "{end:?}");
    let revision = done.err.split("revision ").nth(1).and_then(|rest| rest.split(' ').next());
    let revision = revision.unwrap_or_default().to_owned();
    let done = fleet.revoqctl(&["cluster", "fence", &revision]).await?;
    ensure!(done.code == 0, "{done:?}");
    patient.ping().await
}
