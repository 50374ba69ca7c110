//! `revoq-bench node`: one broker node full of devices, which are listed, addressed, suspended and drained all at once.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use revoq_mqtt::{Packet, Publish, QoS};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use serde::Serialize;
use tokio::time::sleep;

use super::bystanders::Bystanders;
use crate::client::{MqttClient, message};
use crate::devices::{BROADCAST_TOPIC, Behavior, Credential, DevicePool, DeviceReport, Network, Pace};
use crate::report::progress::note;
use crate::report::{Figures, Thresholds, best_run, repeat};
use crate::servers::admin::{self, AUTHORITY, TENANT};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::http::metric;
use crate::system::machine::raise_file_limit;
use crate::system::usage::UsageMeter;

/// The authority of the devices. The bystanders have another.
const FLEET: &str = "fleet";
const BYSTANDERS: usize = 10;
const CONNECTS_IN_FLIGHT: usize = 256;
const REST: Duration = Duration::from_secs(5);
/// The pause after each step, which still counts for the bystanders.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PAGE_SIZE: u32 = 1_000;
/// The drain asks for this many disconnects a second, which is more than a node can carry out.
const DRAIN_RATE: u64 = 50_000;
const PING_MS_MAX: f64 = 500.0;
/// The target of `revoq-bench fleet` for bystanders in a storm.
const STORM_PING_MS_MAX: f64 = 1_000.0;
const PAGE_MS_MAX: f64 = 1_000.0;
const FENCE_MS_MAX: f64 = 1_000.0;

/// Options of `revoq-bench node`.
#[derive(Args, Debug, Serialize)]
pub(crate) struct NodeArguments {
    /// Devices, each with a certificate, a persistent session, a subscription and a will.
    #[arg(long, default_value = "150000")]
    devices: NonZeroUsize,
    /// `quic`, or `tls`, which needs a file descriptor for each device.
    #[arg(long, value_enum, default_value = "quic")]
    transport: Transport,
    /// The directory with `revoq-control` and `revoq-broker` [default: that of this binary].
    #[arg(long, value_name = "DIR")]
    binaries: Option<std::path::PathBuf>,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "1")]
    runs: NonZeroUsize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

pub(crate) async fn run(arguments: &NodeArguments) -> Result<()> {
    ensure!(arguments.transport != Transport::Tcp, "--transport must be quic or tls");
    if arguments.transport == Transport::Tls {
        raise_file_limit(arguments.devices.get(), "--devices")?;
    }
    let runs = repeat("node", arguments, arguments.runs, async || measure(arguments).await).await?;
    let limits = runs[0].0.iter().filter_map(|(name, _)| {
        let limit = match name.split_once('.')?.1 {
            "slowest_ping_ms" if name.contains("connect.") => STORM_PING_MS_MAX,
            "slowest_ping_ms" => PING_MS_MAX,
            "first_page_ms" => PAGE_MS_MAX,
            "fence_ms" => FENCE_MS_MAX,
            "kib_per_device" => super::IDLE_KIB_MAX,
            _ => return None,
        };
        best_run(name, [Figures::summarize(&runs, name).low], limit)
    });
    arguments.thresholds.check(&limits.collect::<Vec<_>>())
}

struct NodeRun {
    cluster: ReleaseCluster,
    count: usize,
    devices: DevicePool,
    bystanders: Bystanders,
    figures: Figures,
}

async fn measure(arguments: &NodeArguments) -> Result<Figures> {
    let count = arguments.devices.get();
    let size = ClusterSize { replicas: 3, nodes: 1 };
    let broker = broker_binary(arguments.binaries.as_deref())?;
    let cluster = ReleaseCluster::start_with(&broker, size, ClusterOptions::default()).await?;
    let network = Network {
        is_quic: arguments.transport == Transport::Quic,
        ..Network::local(cluster.addresses(arguments.transport))
    };
    admin::create_authority(&cluster.channel, FLEET).await?;
    let devices =
        DevicePool::start(&network, Behavior::Idle, 0, &issue(&cluster, FLEET, count).await?).await?;
    let others = network.connectors(count, issue(&cluster, AUTHORITY, BYSTANDERS + 1).await?)?;
    let mut run =
        NodeRun { cluster, count, devices, bystanders: Bystanders::default(), figures: Figures::default() };
    for connector in &others[1..] {
        run.bystanders.add(connector.open_clean(0).await?);
    }
    let empty_kib = run.cluster.nodes[0].memory_kib()?;
    run.connect("connect").await?;
    run.rest(empty_kib).await?;
    run.list().await?;
    run.broadcast(others[0].open_clean(0).await?).await?;
    run.suspend().await?;
    run.connect("reconnect").await?;
    run.bystanders.check()?;
    run.drain().await?;
    run.cluster.stop().await?;
    Ok(run.figures)
}

async fn issue(cluster: &ReleaseCluster, authority: &str, count: usize) -> Result<Vec<Credential>> {
    let issued = admin::issue_many(&cluster.channel, authority, count).await?;
    Ok(issued.into_iter().map(|one| Credential::Certificate(one.leaf)).collect())
}

impl NodeRun {
    async fn connect(&mut self, step: &str) -> Result<()> {
        let started = self.begin();
        self.devices.connect(Pace::InFlight(CONNECTS_IN_FLIGHT)).await?;
        let count = self.count;
        self.until_devices(|report| report.online == count).await?;
        self.end(step, started).await;
        Ok(())
    }

    async fn rest(&mut self, empty_kib: f64) -> Result<()> {
        let started = self.begin();
        let meter = UsageMeter::start(&self.cluster.node_processes())?;
        sleep(REST).await;
        let usage = meter.read()?;
        self.figures.add("rest", "node_cores", usage.cpu_us() / 1e6 / usage.seconds);
        let kib = self.cluster.nodes[0].memory_kib()? - empty_kib;
        self.figures.add("rest", "kib_per_device", kib / self.count as f64);
        self.end("rest", started).await;
        Ok(())
    }

    /// Lists the sessions, and then searches all devices for offline ones, as `revoqctl device list --offline` does.
    async fn list(&mut self) -> Result<()> {
        let started = self.begin();
        let channel = &self.cluster.channel;
        let mut sessions = v1::sessions_client::SessionsClient::new(channel.clone());
        let listed = sessions.list(v1::ListSessionsRequest::default()).await?.into_inner();
        ensure!(listed.total >= self.count as u64, "only {} sessions are listed", listed.total);
        self.figures.add("sessions", "first_page_ms", milliseconds(started));
        let mut diagnostics = v1::diagnostics_client::DiagnosticsClient::new(channel.clone());
        let mut request = v1::ListPresenceRequest {
            tenant: TENANT.into(),
            presence: "offline".into(),
            page_size: PAGE_SIZE,
            ..Default::default()
        };
        let asked = Instant::now();
        request.page_token = diagnostics.list_presence(request.clone()).await?.into_inner().next_page_token;
        self.figures.add("offline_devices", "first_page_ms", milliseconds(asked));
        while !request.page_token.is_empty() {
            request.page_token =
                diagnostics.list_presence(request.clone()).await?.into_inner().next_page_token;
        }
        self.end("list", started).await;
        Ok(())
    }

    /// Sends all devices one message at QoS 0, which the node routes, and one at QoS 1, which the message log stores.
    async fn broadcast(&mut self, mut publisher: MqttClient) -> Result<()> {
        let stored = message(BROADCAST_TOPIC.parse()?, vec![0; 100]);
        let count = self.count;
        let started = self.begin();
        publisher
            .send(&Packet::Publish(Publish { qos: QoS::AtMostOnce, packet_id: None, ..stored.clone() }))
            .await?;
        self.until_devices(|report| report.activity.received >= count).await?;
        self.end("broadcast_qos_0", started).await;
        let started = self.begin();
        publisher.publish(stored).await?;
        self.until_devices(|report| report.activity.received >= 2 * count).await?;
        self.end("broadcast_qos_1", started).await;
        Ok(())
    }

    async fn suspend(&mut self) -> Result<()> {
        let fleet = Selector::Authority(v1::AuthorityName { tenant: TENANT.into(), name: FLEET.into() });
        let started = self.begin();
        admin::fenced(&self.cluster.channel, Transition::Suspend, fleet.clone()).await?;
        self.figures.add("suspend", "fence_ms", milliseconds(started));
        self.until_closed().await?;
        self.end("suspend", started).await;
        admin::fenced(&self.cluster.channel, Transition::Reactivate, fleet).await.map(drop)
    }

    /// The bystanders are drained too, each at a random time.
    async fn drain(&mut self) -> Result<()> {
        let duration_ms = (self.count as u64 * 1_000).div_ceil(DRAIN_RATE);
        let started = self.begin();
        let mut nodes = v1::nodes_client::NodesClient::new(self.cluster.channel.clone());
        nodes.drain(v1::DrainNodeRequest { node: "broker-1".into(), duration_ms }).await?;
        self.until_closed().await?;
        self.end("drain", started).await;
        Ok(())
    }

    async fn until_devices(&mut self, is_done: impl FnMut(&DeviceReport) -> bool) -> Result<()> {
        let is_done = self.devices.until(STEP_TIMEOUT, is_done).await?;
        let DeviceReport { online, activity, .. } = &self.devices.report;
        ensure!(
            is_done,
            "{online} devices are online after {STEP_TIMEOUT:?}; failed: {:?}",
            activity.failed_attempts
        );
        Ok(())
    }

    /// Waits until the devices are offline, and the node has closed their connections.
    async fn until_closed(&mut self) -> Result<()> {
        self.until_devices(|report| report.online == 0).await?;
        let started = Instant::now();
        while metric(self.cluster.node_metrics()[0], "revoq_broker_connections ").await?
            > BYSTANDERS as f64 + 1.0
        {
            ensure!(
                started.elapsed() < STEP_TIMEOUT,
                "the node still has connections after {STEP_TIMEOUT:?}"
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn begin(&self) -> Instant {
        self.bystanders.take_slowest_ms();
        Instant::now()
    }

    async fn end(&mut self, step: &str, started: Instant) {
        let seconds = started.elapsed().as_secs_f64();
        sleep(SETTLE_TIME).await;
        let slowest_ms = self.bystanders.take_slowest_ms();
        note(format_args!("  {step}: {seconds:.1} s, slowest ping {slowest_ms:.0} ms"));
        self.figures.add(step, "seconds", seconds);
        self.figures.add(step, "slowest_ping_ms", slowest_ms);
    }
}

fn milliseconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
