//! Slow links, disks and processes. The cluster has default timings, and must work while each fault lasts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Version};
use revoq_proto::v1::Transition;
use revoq_tests::TestClusterHost::{Broker, Replica};
use revoq_tests::access::{AUTHORITY, TENANT, issue};
use revoq_tests::hosts::{LinkSpeed, SlowDisks};
use revoq_tests::mqtt::message;
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, NodeProcess, ProcessFleet, TestClusterHost,
};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::support::{TIMEOUT, fence, rounds};

const REPLICAS: [TestClusterHost; 3] = [Replica(0), Replica(1), Replica(2)];
/// Longer than the default lease, so that service depends on a renewal during the fault.
const FAULT_TIME_MIN: Duration = Duration::from_secs(6);
const SLOW_FSYNC: Duration = Duration::from_millis(400);
const HANGING_FSYNC: Duration = Duration::from_secs(3_600);
/// On [`NARROW_LINK`], a message of this size takes 12 s, which exceeds every timeout of a broker node.
const LARGE_BYTES: usize = 900_000;
const NARROW_LINK: Fault = Fault::BytesPerSecond(75_000);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    RoundTripMs(u64),
    BytesPerSecond(u32),
    IncomingLoss,
    OutgoingLoss,
    Fsync(Duration),
    StarvedCpu,
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Leader,
    Follower,
    BrokerNode,
}

#[tokio::test]
async fn a_leader_with_slow_links_keeps_serving() -> Result<()> {
    survives(Role::Leader, Fault::RoundTripMs(120)).await
}

#[tokio::test]
async fn a_leader_that_receives_nothing_is_replaced() -> Result<()> {
    survives(Role::Leader, Fault::IncomingLoss).await
}

#[tokio::test]
async fn a_starved_leader_does_not_stop_the_cluster() -> Result<()> {
    survives(Role::Leader, Fault::StarvedCpu).await
}

#[tokio::test]
async fn replicas_300_ms_apart_serve_and_elect() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let leader = cluster.fleet.leader().await?;
    for round_trip_ms in [300, 160, 110].into_iter().take(rounds(1, 3)).rev() {
        cluster.fleet.hosts().set_speed(&REPLICAS, &REPLICAS, round_trip(round_trip_ms))?;
        cluster.expect_service((leader + 1) % 3, 0).await?;
    }
    cluster.expect_failover().await
}

#[tokio::test]
async fn elections_succeed_when_every_fsync_takes_400_ms() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    for replica in REPLICAS {
        cluster.inject(replica, Fault::Fsync(SLOW_FSYNC)).await?;
    }
    cluster.expect_failover().await
}

#[tokio::test]
async fn a_leader_whose_fsync_hangs_yields_and_names_the_disk() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let fleet = &cluster.fleet;
    let hung = cluster.messages_leader().await?;
    let mut publisher = fleet.connect(0, &cluster.backend, "publisher").await?;
    cluster.inject(Replica(hung), Fault::Fsync(HANGING_FSYNC)).await?;
    // 3 MB/s. The long run writes more than RocksDB can buffer.
    let mut pace = interval(Duration::from_millis(100));
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..rounds(70, 400) {
        pace.tick().await;
        retain(&mut publisher, "bulk", &"x".repeat(300_000)).await?;
    }
    cluster.expect_service((hung + 1) % 3, 0).await?;

    let path = fleet.data(hung).display().to_string();
    eventually(async || {
        ensure!(fleet.leader().await? != hung && cluster.messages_leader().await? != hung, "it still leads");
        let (code, reason) = fleet.replica_page(hung, "/readyz").await?;
        ensure!(code == 503 && reason.contains("fsync") && reason.contains(&path), "{code}: {reason}");
        let metrics = fleet.replica_metrics(hung).await?;
        let disks = metrics.lines().filter(|line| line.starts_with("revoq_control_disk_stalled"));
        let stalled: Vec<_> = disks.filter(|line| line.contains(&path) && line.ends_with(" 1")).collect();
        ensure!(stalled.len() == 2, "both stores are stalled, not only {stalled:?}");
        Ok(())
    })
    .await?;

    cluster.inject(Replica(hung), Fault::Fsync(Duration::ZERO)).await?;
    fleet.wait_ready().await?;
    eventually(async || cluster.serve_device(hung, 0).await).await?;
    cluster.expect_delivery(0).await
}

#[tokio::test]
async fn an_entry_that_takes_seconds_to_transfer_is_committed() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let mut publisher = cluster.fleet.connect(0, &cluster.backend, "publisher").await?;
    let speed = LinkSpeed { bytes_per_second: Some(125_000), ..LinkSpeed::default() };
    cluster.fleet.hosts().set_speed(&REPLICAS, &REPLICAS, speed)?;
    retain(&mut publisher, "bulk", &"x".repeat(800_000)).await
}

#[tokio::test]
async fn a_large_message_reaches_the_log_over_a_narrow_link() -> Result<()> {
    let cluster = SlowCluster::with_replicas(1).await?;
    let mut publisher = cluster.fleet.connect(0, &cluster.backend, "publisher").await?;
    cluster.inject(Broker(0), NARROW_LINK).await?;
    let node = cluster.fleet.broker_process(0);
    let start = cluster.fleet.broker_process(0).log_length();
    retain(&mut publisher, "bulk", &"x".repeat(LARGE_BYTES)).await?;
    expect_same_log_stream(node, start)
}

#[tokio::test]
async fn a_large_message_is_pushed_over_a_narrow_link() -> Result<()> {
    let cluster = SlowCluster::with_replicas(1).await?;
    let mut backend = cluster.connect_backend(0).await?;
    let mut publisher = cluster.fleet.connect(1, &cluster.backend, "publisher").await?;
    cluster.inject(Broker(0), NARROW_LINK).await?;
    let node = cluster.fleet.broker_process(0);
    let start = cluster.fleet.broker_process(0).log_length();
    publisher.publish_acknowledged("telemetry", &"x".repeat(LARGE_BYTES)).await?;
    expect_message(&mut backend, LARGE_BYTES).await?;
    expect_same_log_stream(node, start)
}

#[tokio::test]
async fn a_large_message_is_read_over_a_narrow_link() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let mut publisher = cluster.fleet.connect(1, &cluster.backend, "publisher").await?;
    publisher.publish_acknowledged("telemetry", &"x".repeat(LARGE_BYTES)).await?;
    cluster.inject(Broker(0), NARROW_LINK).await?;
    expect_message(&mut cluster.connect_backend(0).await?, LARGE_BYTES).await
}

#[tokio::test]
async fn live_messages_wait_for_a_large_retained_message_on_a_narrow_link() -> Result<()> {
    let cluster = SlowCluster::with_replicas(1).await?;
    let mut publisher = cluster.fleet.connect(1, &cluster.backend, "publisher").await?;
    retain(&mut publisher, "bulk/picture", &"x".repeat(LARGE_BYTES)).await?;
    let mut reader = cluster.fleet.connect(0, &cluster.backend, "reader").await?;
    cluster.inject(Broker(0), NARROW_LINK).await?;
    reader.subscribe("bulk/#").await?;
    publisher.publish_acknowledged("bulk/live", "x").await?;
    ensure!(reader.next_message().await?.payload.len() == LARGE_BYTES, "the live message came first");
    let overtaken = "limit=\"retained_order\"";
    ensure!(cluster.fleet.metric(0, "revoq_broker_limit_refusals_total", overtaken).await? == 0.0);
    Ok(())
}

#[tokio::test]
async fn a_large_message_crosses_the_mesh_over_a_narrow_link() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let mut clients = MeshClients::connect(&cluster).await?;
    cluster.inject(Broker(0), NARROW_LINK).await?;
    clients.send(LARGE_BYTES).await?;
    clients.expect(LARGE_BYTES).await?;
    for node in 0..2 {
        let resent = cluster.fleet.metric(node, "revoq_broker_mesh_resent_items_total", "").await?;
        ensure!(resent == 0.0, "node {node} has resent {resent} items");
    }
    Ok(())
}

#[tokio::test]
async fn distant_nodes_link_again_after_one_way_loss() -> Result<()> {
    let cluster = SlowCluster::start().await?;
    let fleet = &cluster.fleet;
    let mut clients = MeshClients::connect(&cluster).await?;
    fleet.hosts().set_speed(&[Broker(0)], &[Broker(1)], round_trip(600))?;
    for (from, to) in [(0, 1), (1, 0)] {
        fleet.hosts().cut_oneway(Broker(from), Broker(to)).await?;
        clients.send(100 + from).await?;
        fleet.wait_metric(to, "revoq_broker_mesh_links", "", 0.0).await?;
        fleet.hosts().heal().await?;
        clients.expect(100 + from).await?;
        fleet.wait_linked().await?;
    }
    Ok(())
}

#[tokio::test]
async fn every_slow_fault_on_the_leader() -> Result<()> {
    survives_all(Role::Leader).await
}

#[tokio::test]
async fn every_slow_fault_on_a_follower() -> Result<()> {
    survives_all(Role::Follower).await
}

#[tokio::test]
async fn every_slow_fault_on_a_broker_node() -> Result<()> {
    survives_all(Role::BrokerNode).await
}

async fn survives_all(role: Role) -> Result<()> {
    for fault in [
        Fault::RoundTripMs(300),
        Fault::BytesPerSecond(125_000),
        Fault::IncomingLoss,
        Fault::OutgoingLoss,
        Fault::Fsync(SLOW_FSYNC),
        Fault::Fsync(HANGING_FSYNC),
        Fault::StarvedCpu,
    ] {
        survives(role, fault).await.with_context(|| format!("{fault:?} on the {role:?}"))?;
    }
    Ok(())
}

async fn survives(role: Role, fault: Fault) -> Result<()> {
    let cluster = SlowCluster::start().await?;
    // The first replica leads both groups of a new cluster.
    let leader = cluster.messages_leader().await?;
    let host = match role {
        Role::Leader => Replica(leader),
        Role::Follower => Replica((leader + 1) % 3),
        Role::BrokerNode => Broker(0),
    };
    // A slow broker node must serve, but one that is cut off cannot.
    let broker = usize::from(matches!(fault, Fault::IncomingLoss | Fault::OutgoingLoss));
    let mut mesh = match role {
        Role::BrokerNode if broker == 0 => Some(MeshClients::connect(&cluster).await?),
        _ => None,
    };
    let service = async {
        if let Some(mesh) = &mut mesh {
            mesh.send(LARGE_BYTES / 2).await?;
            mesh.expect(LARGE_BYTES / 2).await?;
        }
        cluster.expect_service((leader + 2) % 3, broker).await?;
        cluster.expect_delivery(broker).await
    };
    tokio::select! {
        biased;
        Err(error) = cluster.inject(host, fault) => Err(error),
        served = service => served,
    }
}

struct SlowCluster {
    fleet: ProcessFleet,
    disks: SlowDisks,
    /// The owner of an offline persistent session, which subscribes to the devices' messages.
    backend: DeviceWithCertificate,
    devices: Cell<usize>,
    acknowledged: RefCell<BTreeSet<Vec<u8>>>,
}

impl SlowCluster {
    async fn start() -> Result<SlowCluster> {
        SlowCluster::with_replicas(REPLICAS.len()).await
    }

    async fn with_replicas(replicas: usize) -> Result<SlowCluster> {
        let disks = SlowDisks::build().await?;
        let config = FleetConfig {
            replicas,
            has_relays: true,
            settings: vec![("sessions", "replicated"), ("stale_grace", "20s")],
            replica_environment: vec![disks.variable()],
            broker_environment: vec![disks.variable()],
            ..FleetConfig::default()
        };
        let fleet = ProcessFleet::start(config).await?;
        fleet.wait_message_log().await?;
        let backend = fleet.issue("backend").await?;
        let cluster =
            SlowCluster { fleet, disks, backend, devices: Cell::new(0), acknowledged: RefCell::default() };
        cluster.connect_backend(0).await?.subscribe("telemetry").await?;
        Ok(cluster)
    }

    async fn connect_backend(&self, broker: usize) -> Result<MqttTestClient> {
        let mut connect = Connect { clean_start: false, ..Connect::new(Version::V5, "backend".parse()?) };
        connect.properties.session_expiry_s = Some(3_600);
        let tls = self.fleet.tls(Some(&self.backend.leaf))?;
        let attempt = MqttTestClient::connect_with(self.fleet.broker(broker), tls, connect).await?;
        attempt.map_err(|rejection| anyhow!("the backend was rejected: {rejection:?}"))
    }

    async fn messages_leader(&self) -> Result<usize> {
        self.fleet.wait_messages_leader(TIMEOUT).await
    }

    /// Starts a fault. [`Fault::StarvedCpu`] lasts while the future is polled, and never completes.
    async fn inject(&self, host: TestClusterHost, fault: Fault) -> Result<()> {
        let hosts = self.fleet.hosts();
        let all = [Replica(0), Replica(1), Replica(2), Broker(0), Broker(1)];
        let process = match host {
            Replica(n) => self.fleet.replica_process(n),
            Broker(n) => self.fleet.broker_process(n),
            TestClusterHost::Test => unreachable!("the test has no faults"),
        };
        match fault {
            Fault::RoundTripMs(millis) => hosts.set_speed(&[host], &all, round_trip(millis)),
            Fault::BytesPerSecond(rate) => hosts.set_speed(
                &[host],
                &all,
                LinkSpeed { bytes_per_second: Some(rate), ..LinkSpeed::default() },
            ),
            Fault::IncomingLoss => hosts.cut_directions(&all.map(|other| (other, host))).await,
            Fault::OutgoingLoss => hosts.cut_directions(&all.map(|other| (host, other))).await,
            Fault::Fsync(delay) => self.disks.set_delay(process.id().await?, delay),
            Fault::StarvedCpu => starve(process).await,
        }
    }

    async fn expect_failover(&self) -> Result<()> {
        let leader = self.messages_leader().await?;
        self.fleet.replica_process(leader).kill().await?;
        self.expect_service((leader + 1) % 3, 0).await?;
        self.expect_delivery(0).await
    }

    /// Serves one device, and another after every earlier lease has expired.
    async fn expect_service(&self, replica: usize, broker: usize) -> Result<()> {
        let started = Instant::now();
        eventually(async || self.serve_device(replica, broker).await).await?;
        let first = started.elapsed();
        sleep(FAULT_TIME_MIN.saturating_sub(first)).await;
        eventually(async || self.serve_device(replica, broker).await).await?;
        let term = self.fleet.replica_metric(replica, "revoq_control_term").await?;
        eprintln!("served after {first:?} and {:?}, in term {term}", started.elapsed());
        Ok(())
    }

    /// A new device connects and publishes through the message log, and its revocation cuts it.
    async fn serve_device(&self, replica: usize, broker: usize) -> Result<()> {
        let name = format!("device-{}", self.devices.replace(self.devices.get() + 1));
        let device =
            issue(self.fleet.channel(replica)?, TENANT, AUTHORITY, &name).await.context("issuing")?;
        let mut client = self.fleet.connect(broker, &device, &name).await?;
        // The padding makes a limit on the bandwidth matter.
        let payload = format!("{name:50000}");
        retain(&mut client, "telemetry", &payload).await?;
        self.acknowledged.borrow_mut().insert(payload.into_bytes());
        fence(&self.fleet, replica, Transition::Revoke, &device).await.context("revoking")?;
        client.ended().await.map(drop)
    }

    async fn expect_delivery(&self, broker: usize) -> Result<()> {
        let mut backend = eventually(async || self.connect_backend(broker).await).await?;
        let mut missing = self.acknowledged.take();
        while !missing.is_empty() {
            let message = backend.next_message().await.context("an acknowledged message is missing")?;
            missing.remove(&message.payload[..]);
        }
        Ok(())
    }
}

/// A clean session on each broker node, which subscribes to the messages of the other.
struct MeshClients(Vec<MqttTestClient>);

impl MeshClients {
    async fn connect(cluster: &SlowCluster) -> Result<MeshClients> {
        cluster.fleet.wait_linked().await?;
        let mut clients = Vec::new();
        for node in 0..2 {
            let mut client = cluster.fleet.connect(node, &cluster.backend, &format!("mesh-{node}")).await?;
            client.subscribe(&format!("from/{}", 1 - node)).await?;
            clients.push(client);
        }
        Ok(MeshClients(clients))
    }

    async fn send(&mut self, bytes: usize) -> Result<()> {
        for (node, client) in self.0.iter_mut().enumerate() {
            client.publish(&format!("from/{node}"), &"x".repeat(bytes)).await?;
        }
        Ok(())
    }

    async fn expect(&mut self, bytes: usize) -> Result<()> {
        for client in &mut self.0 {
            expect_message(client, bytes).await.context("receiving through the mesh")?;
        }
        Ok(())
    }
}

async fn expect_message(client: &mut MqttTestClient, bytes: usize) -> Result<()> {
    let received = client.next_message().await?.payload.len();
    ensure!(received == bytes, "the message has {received} bytes, not {bytes}");
    Ok(())
}

/// Fails if a broker node has lost its stream since its log had the length `start`. The cluster must have one
/// replica, because an election also ends the stream.
fn expect_same_log_stream(node: &NodeProcess, start: usize) -> Result<()> {
    let log = node.log_since(start);
    ensure!(!log.contains("the stream to the message log ended"), "{log}");
    Ok(())
}

fn round_trip(millis: u64) -> LinkSpeed {
    LinkSpeed { delay: Duration::from_millis(millis / 2), ..LinkSpeed::default() }
}

/// Lets a process run for a fifth of the time, like a CPU quota.
async fn starve(process: &NodeProcess) -> Result<()> {
    loop {
        process.pause().await?;
        sleep(Duration::from_millis(200)).await;
        process.resume().await?;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Publishes a retained message, whose PUBACK waits for the message log.
async fn retain(client: &mut MqttTestClient, topic: &str, payload: &str) -> Result<()> {
    let mut packet = message(topic, payload, Some(PacketId::FIRST))?;
    if let Packet::Publish(publish) = &mut packet {
        publish.retain = true;
    }
    client.send(&packet).await?;
    client.expect_puback().await
}

/// Repeats `attempt` until it succeeds, as a client would.
async fn eventually<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match timeout(TIMEOUT, Box::pin(attempt())).await.context("an attempt hangs")? {
            Err(error) if started.elapsed() < TIMEOUT => eprintln!("{:?}: {error:#}", started.elapsed()),
            outcome => return outcome,
        }
        sleep(Duration::from_millis(500)).await;
    }
}
