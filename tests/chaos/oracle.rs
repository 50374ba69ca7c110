//! Runs the delivery oracle on three broker nodes, while a mesh link is cut, a node is paused for longer than
//! its lease, and a node is killed and restarted.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use revoq_broker::ListenerKind;
use revoq_credentials::SessionStorageMode;
use revoq_mqtt::{Packet, QoS};
use revoq_tests::oracle::{DeliveryOracle, FaultReporter, InjectedFault, RunLength, seeded_round};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, TestClusterHost, until};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::support::{GRACE, LEASE};

const NODES: usize = 3;
/// A node that serves again this soon after its lease and grace period cannot have been declared gone.
const GONE_AFTER_MIN: Duration = Duration::from_secs(1);
/// Time limit for a node to serve again or be declared gone, even under heavy load.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between messages that probe a link.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const LOST_MESSAGES_METRIC: &str = "revoq_broker_mesh_lost_messages_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_faults_excuse_loss_duplication_or_reordering() -> Result<()> {
    run(&[MeshFaultKind::Pause, MeshFaultKind::Kill]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_link_causes_no_loss_duplication_or_reordering_with_namespaces() -> Result<()> {
    run(&[MeshFaultKind::Cut]).await
}

async fn run(kinds: &[MeshFaultKind]) -> Result<()> {
    let settings =
        [FleetConfig::default().settings, vec![("client_certificate", "optional"), ("sessions", "node")]]
            .concat();
    let also = vec![ListenerKind::Tcp];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, other_listeners: also, ..FleetConfig::sized(1, NODES) })
            .await?;
    let device = fleet.issue("oracle").await?;
    seeded_round(async |seed| run_round(&fleet, &device, kinds, seed).await).await
}

async fn run_round(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    kinds: &[MeshFaultKind],
    seed: u64,
) -> Result<()> {
    wait_for_forwarding(fleet, device).await?;
    let mut oracle = DeliveryOracle::begin(fleet, device, SessionStorageMode::Node, seed).await?;
    let nemesis =
        MeshFaultInjector { fleet, device, faults: oracle.faults(), random: SmallRng::seed_from_u64(seed) };
    let over = CancellationToken::new();
    let faults = async {
        nemesis.run(kinds.to_vec()).await?;
        over.cancel();
        anyhow::Ok(())
    };
    tokio::try_join!(oracle.run(RunLength::Until(over.clone())), faults)?;
    eprintln!("{}", oracle.finish().await?);
    // Reaching a limit would permit losses, so no limit may have been reached.
    for n in 0..NODES {
        let refused = fleet.metric(n, "revoq_broker_limit_refusals_total", "").await?;
        ensure!(refused == 0.0, "{} reached a limit", TestClusterHost::Broker(n));
    }
    Ok(())
}

/// Waits until messages are forwarded from every node to every other.
async fn wait_for_forwarding(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    let ways =
        (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))).filter(|(from, to)| from != to);
    try_join_all(ways.map(|(from, to)| probe_link(fleet, device, from, to))).await?;
    Ok(())
}

async fn probe_link(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    from: usize,
    to: usize,
) -> Result<()> {
    // The topic has a single level, so that no filter of the oracle's clients matches it.
    let topic = format!("from {from} to {to}");
    let mut subscriber = fleet.connect(to, device, &format!("{to} hears {from}")).await?;
    subscriber.subscribe_at(&topic, QoS::AtMostOnce).await?;
    let mut publisher = fleet.connect(from, device, &format!("{from} calls {to}")).await?;
    let begin = Instant::now();
    while begin.elapsed() < NODE_TIMEOUT {
        publisher.publish_acknowledged(&topic, "").await?;
        if let Ok(packet) = timeout(PROBE_INTERVAL, subscriber.receive()).await {
            ensure!(matches!(packet?, Packet::Publish(_)), "PUBLISH expected");
            return Ok(());
        }
    }
    anyhow::bail!(
        "no message is forwarded from {} to {}",
        TestClusterHost::Broker(from),
        TestClusterHost::Broker(to)
    )
}

/// Injects each given kind of fault once. The seed determines the order and the nodes.
struct MeshFaultInjector<'a> {
    fleet: &'a ProcessFleet,
    device: &'a DeviceWithCertificate,
    faults: FaultReporter,
    random: SmallRng,
}

#[derive(Clone, Copy)]
enum MeshFaultKind {
    Cut,
    Pause,
    Kill,
}

impl MeshFaultInjector<'_> {
    async fn run(mut self, mut kinds: Vec<MeshFaultKind>) -> Result<()> {
        kinds.shuffle(&mut self.random);
        for kind in kinds {
            self.sleep_between(300, 1_000).await;
            let node = self.random.random_range(0..NODES);
            match kind {
                MeshFaultKind::Cut => self.cut(node, (node + 1) % NODES).await?,
                MeshFaultKind::Pause => self.pause(node).await?,
                MeshFaultKind::Kill => self.kill(node).await?,
            }
        }
        self.sleep_between(300, 1_000).await;
        Ok(())
    }

    async fn sleep_between(&mut self, least_ms: u64, most_ms: u64) {
        sleep(Duration::from_millis(self.random.random_range(least_ms..most_ms))).await;
    }

    async fn cut(&mut self, a: usize, b: usize) -> Result<()> {
        self.fleet.hosts().require_namespaces()?;
        self.faults.begin(InjectedFault::Cut(a, b));
        self.fleet.hosts().cut(TestClusterHost::Broker(a), TestClusterHost::Broker(b)).await?;
        let cut = Instant::now();
        self.sleep_between(100, 4_000).await;
        self.fleet.hosts().heal().await?;
        let cut = cut.elapsed();
        let healed = Instant::now();
        wait_for_forwarding(self.fleet, self.device).await?;
        self.faults.end();
        let took = healed.elapsed();
        eprintln!("link {a}-{b} was cut for {cut:?}; messages arrived {took:?} after healing");
        Ok(())
    }

    /// Pauses a node. Half of the time, the pause lasts until the other nodes give up on it.
    async fn pause(&mut self, node: usize) -> Result<()> {
        let before = self.lost_by_others(node).await?;
        self.faults.begin(InjectedFault::Stopped(node));
        let stopped = Instant::now();
        let began = self.faults.now();
        self.fleet.broker_process(node).pause().await?;
        sleep(LEASE + GRACE).await;
        let given_up = if self.random.random() { Some(self.wait_until_gone(node).await?) } else { None };
        self.sleep_between(100, 300).await;
        self.faults.disconnect();
        self.fleet.broker_process(node).resume().await?;
        let stood = stopped.elapsed();
        let resumed = Instant::now();
        self.fleet.broker_ready(node, NODE_TIMEOUT).await?;
        // On a busy machine, a pause can last longer than intended.
        let may_be_gone = stopped.elapsed() > LEASE + GRACE + GONE_AFTER_MIN;
        wait_for_forwarding(self.fleet, self.device).await?;
        if let Some(at) = given_up.or(may_be_gone.then_some(began)) {
            let after = self.lost_by_others(node).await?;
            self.faults.give_up(at, [0, 1, 2].map(|qos| after[qos] - before[qos]));
        }
        self.faults.end();
        let how = if given_up.is_some() { " and declared gone" } else { "" };
        eprintln!("node {node} was paused for {stood:?}{how}; recovery took {:?}", resumed.elapsed());
        Ok(())
    }

    /// Waits until the other nodes give up on a paused node. Returns the last logical time at which they had
    /// not yet given up.
    async fn wait_until_gone(&self, node: usize) -> Result<u64> {
        let name = TestClusterHost::Broker(node).to_string();
        let known = Cell::new(self.faults.now());
        until("the paused node is declared gone", NODE_TIMEOUT, || async {
            let now = self.faults.now();
            let status = self.fleet.status(0).await?;
            if status.nodes.iter().any(|row| row.name == name && !row.address.is_empty()) {
                known.set(now);
                return Ok(None);
            }
            Ok(Some(()))
        })
        .await?;
        Ok(known.get())
    }

    /// The number of messages that the other nodes count as lost, by QoS.
    async fn lost_by_others(&self, node: usize) -> Result<[f64; 3]> {
        let mut lost = [0.0; 3];
        for n in (0..NODES).filter(|n| *n != node) {
            for (qos, lost) in lost.iter_mut().enumerate() {
                *lost += self.fleet.metric(n, LOST_MESSAGES_METRIC, &format!("qos=\"{qos}\"")).await?;
            }
        }
        Ok(lost)
    }

    async fn kill(&mut self, node: usize) -> Result<()> {
        self.faults.begin(InjectedFault::Killed(node));
        self.fleet.broker_process(node).kill().await?;
        self.faults.disconnect();
        self.sleep_between(0, 1_000).await;
        self.fleet.start_broker(node).await?;
        self.fleet.broker_ready(node, NODE_TIMEOUT).await?;
        let ready = Instant::now();
        wait_for_forwarding(self.fleet, self.device).await?;
        self.faults.end();
        eprintln!("node {node} was killed; messages arrived {:?} after it was ready again", ready.elapsed());
        // Shared subscriptions may choose the killed node until the others forget it.
        let name = TestClusterHost::Broker(node).to_string();
        until("the other nodes forget the killed node", NODE_TIMEOUT, || async {
            let status = self.fleet.status(0).await?;
            let places = status.nodes.iter().filter(|row| row.name == name && !row.address.is_empty());
            Ok((places.count() == 1).then_some(()))
        })
        .await?;
        wait_for_forwarding(self.fleet, self.device).await?;
        self.faults.forget();
        Ok(())
    }
}
