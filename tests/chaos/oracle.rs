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
use revoq_credentials::Keeping;
use revoq_mqtt::{Packet, QoS};
use revoq_tests::oracle::{Fault, Faults, Length, Oracle, rounds};
use revoq_tests::{Device, Fleet, Host, Plan, until};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::support::{GRACE, LEASE};

const NODES: usize = 3;
/// Time limit for queued messages to arrive after a link heals.
const RECOVERS_WITHIN: Duration = Duration::from_secs(2);
/// Time limit for a node to serve again or be declared gone, even under heavy load.
const TURNS_WITHIN: Duration = Duration::from_secs(30);
/// The interval between messages that probe a link.
const TRIES_EVERY: Duration = Duration::from_millis(20);
const LOST: &str = "revoq_broker_mesh_lost_messages_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_faults_excuse_loss_duplication_or_reordering() -> Result<()> {
    let settings =
        [Plan::default().settings, vec![("client_certificate", "optional"), ("sessions", "node")]].concat();
    let also = vec![ListenerKind::Tcp];
    let fleet = Fleet::start(Plan { replicas: 1, brokers: NODES, settings, also, ..Plan::default() }).await?;
    let device = fleet.issue("oracle").await?;
    rounds(async |seed| play(&fleet, &device, seed).await).await
}

async fn play(fleet: &Fleet, device: &Device, seed: u64) -> Result<()> {
    messages_cross(fleet, device).await?;
    let mut oracle = Oracle::begin(fleet, device, Keeping::Node, seed).await?;
    let nemesis = Nemesis { fleet, device, faults: oracle.faults(), random: SmallRng::seed_from_u64(seed) };
    let over = CancellationToken::new();
    let faults = async {
        nemesis.run().await?;
        over.cancel();
        anyhow::Ok(())
    };
    tokio::try_join!(oracle.play(Length::Until(over.clone())), faults)?;
    eprintln!("{}", oracle.finish().await?);
    // Reaching a limit would permit losses, so no limit may have been reached.
    for n in 0..NODES {
        let refused = fleet.metric(n, "revoq_broker_limit_refusals_total", "").await?;
        ensure!(refused == 0.0, "{} reached a limit", Host::Broker(n));
    }
    Ok(())
}

/// Waits until messages are forwarded from every node to every other.
async fn messages_cross(fleet: &Fleet, device: &Device) -> Result<()> {
    let ways =
        (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))).filter(|(from, to)| from != to);
    try_join_all(ways.map(|(from, to)| crosses(fleet, device, from, to))).await?;
    Ok(())
}

async fn crosses(fleet: &Fleet, device: &Device, from: usize, to: usize) -> Result<()> {
    // The topic has a single level, so that no filter of the oracle's clients matches it.
    let topic = format!("from {from} to {to}");
    let mut subscriber = fleet.connect(to, device, &format!("{to} hears {from}")).await?;
    subscriber.subscribe_at(&topic, QoS::AtMostOnce).await?;
    let mut publisher = fleet.connect(from, device, &format!("{from} calls {to}")).await?;
    let begin = Instant::now();
    while begin.elapsed() < TURNS_WITHIN {
        publisher.publish_acknowledged(&topic, "").await?;
        if let Ok(packet) = timeout(TRIES_EVERY, subscriber.receive()).await {
            ensure!(matches!(packet?, Packet::Publish(_)), "PUBLISH expected");
            return Ok(());
        }
    }
    anyhow::bail!("no message is forwarded from {} to {}", Host::Broker(from), Host::Broker(to))
}

/// Injects each kind of fault once. The seed determines the order and the nodes.
struct Nemesis<'a> {
    fleet: &'a Fleet,
    device: &'a Device,
    faults: Faults,
    random: SmallRng,
}

#[derive(Clone, Copy)]
enum Kind {
    Cut,
    Stop,
    Kill,
}

impl Nemesis<'_> {
    async fn run(mut self) -> Result<()> {
        let mut kinds = [Kind::Cut, Kind::Stop, Kind::Kill];
        kinds.shuffle(&mut self.random);
        for kind in kinds {
            self.calm(500, 1_500).await;
            let node = self.random.random_range(0..NODES);
            match kind {
                Kind::Cut if self.fleet.hosts().kind() != "network namespaces" => {
                    eprintln!("skipped: cutting mesh links requires network namespaces");
                }
                Kind::Cut => self.cut(node, (node + 1) % NODES).await?,
                Kind::Stop => self.stop(node).await?,
                Kind::Kill => self.kill(node).await?,
            }
        }
        self.calm(500, 1_500).await;
        Ok(())
    }

    async fn calm(&mut self, least_ms: u64, most_ms: u64) {
        sleep(Duration::from_millis(self.random.random_range(least_ms..most_ms))).await;
    }

    async fn cut(&mut self, a: usize, b: usize) -> Result<()> {
        self.faults.begin(Fault::Cut(a, b));
        self.fleet.hosts().cut(Host::Broker(a), Host::Broker(b)).await?;
        let cut = Instant::now();
        self.calm(100, 4_000).await;
        self.fleet.hosts().heal().await?;
        let (cut, healed) = (cut.elapsed(), Instant::now());
        messages_cross(self.fleet, self.device).await?;
        self.faults.end();
        let took = healed.elapsed();
        eprintln!("link {a}-{b} was cut for {cut:?}; messages arrived {took:?} after healing");
        ensure!(took < RECOVERS_WITHIN, "messages arrived only {took:?} after the link healed");
        Ok(())
    }

    /// Pauses a node. Half of the time, the pause lasts until the other nodes give up on it.
    async fn stop(&mut self, node: usize) -> Result<()> {
        let before = self.lost_by_others(node).await?;
        self.faults.begin(Fault::Stopped(node));
        self.fleet.broker_process(node).pause().await?;
        let stopped = Instant::now();
        sleep(LEASE + GRACE).await;
        let given_up = if self.random.random() { Some(self.given_up(node).await?) } else { None };
        self.calm(100, 1_000).await;
        self.faults.disconnect();
        self.fleet.broker_process(node).resume().await?;
        let (stood, resumed) = (stopped.elapsed(), Instant::now());
        self.fleet.broker_ready(node, TURNS_WITHIN).await?;
        messages_cross(self.fleet, self.device).await?;
        if let Some(at) = given_up {
            let after = self.lost_by_others(node).await?;
            self.faults.give_up(at, [0, 1, 2].map(|qos| after[qos] - before[qos]));
        }
        self.faults.end();
        let how = if given_up.is_some() { " and declared gone" } else { "" };
        eprintln!("node {node} was paused for {stood:?}{how}; recovery took {:?}", resumed.elapsed());
        Ok(())
    }

    /// Waits until the other nodes give up on a paused node. Returns the last logical time at which they had
    /// not yet done so.
    async fn given_up(&self, node: usize) -> Result<u64> {
        let name = Host::Broker(node).to_string();
        let known = Cell::new(self.faults.now());
        until("the paused node is declared gone", TURNS_WITHIN, || async {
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
                *lost += self.fleet.metric(n, LOST, &format!("qos=\"{qos}\"")).await?;
            }
        }
        Ok(lost)
    }

    async fn kill(&mut self, node: usize) -> Result<()> {
        self.faults.begin(Fault::Killed(node));
        self.fleet.broker_process(node).kill().await?;
        self.faults.disconnect();
        self.calm(0, 1_000).await;
        self.fleet.start_broker(node).await?;
        self.fleet.broker_ready(node, TURNS_WITHIN).await?;
        let ready = Instant::now();
        messages_cross(self.fleet, self.device).await?;
        self.faults.end();
        eprintln!("node {node} was killed; messages arrived {:?} after it was ready again", ready.elapsed());
        // Shared subscriptions may choose the killed node until the others forget it.
        let name = Host::Broker(node).to_string();
        until("the other nodes forget the killed node", TURNS_WITHIN, || async {
            let status = self.fleet.status(0).await?;
            let places = status.nodes.iter().filter(|row| row.name == name && !row.address.is_empty());
            Ok((places.count() == 1).then_some(()))
        })
        .await?;
        messages_cross(self.fleet, self.device).await?;
        self.faults.forget();
        Ok(())
    }
}
