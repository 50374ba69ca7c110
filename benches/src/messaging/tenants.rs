//! `revoq-bench tenants`: one tenant's latency while another floods, with and without a rate quota.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_mqtt::{Packet, Publish, QoS};
use revoq_proto::v1;
use rustls::ClientConfig;
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::client::tls::ClientTlsCredentials;
use crate::client::{MqttClient, message};
use crate::report::statistics::LatencySummary;
use crate::report::{Figures, Thresholds, best_run, repeat};
use crate::servers::admin::{AUTHORITY, fence, issue_certificate_in, set};
use crate::servers::{ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::clock::{now_ns, within};

/// The limit on the median latency beside a tenant with a quota, relative to the quiet median.
const LATENCY_RATIO_MAX: f64 = 2.0;
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(300);
const CALLS_IN_FLIGHT: usize = 32;
const PAYLOAD: [u8; 100] = [b'x'; 100];

/// Options of `revoq-bench tenants`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct TenantsArguments {
    /// The `quota_message_rate` of every tenant.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1_000..))]
    quota: u32,
    /// Subscribers of the flood, spread over the broker nodes.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u16).range(1..))]
    fan_out: u16,
    /// Tenants with clients. Beyond the first two, each has one client that publishes to itself once a second.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(2..=5_000))]
    tenants: u16,
    /// Broker nodes. The measured tenant publishes on the first, as the flood does, and subscribes on the last.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u8).range(1..=8))]
    brokers: u8,
    /// The duration of each phase.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..=120))]
    seconds: u16,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// Prints a table and a line of JSON.
pub(crate) async fn run(arguments: &TenantsArguments) -> Result<()> {
    revoq_resources::open_files::raise_limit();
    let runs = repeat("tenants", arguments, arguments.runs, async || measure(arguments).await).await?;
    let ratios = runs.chunks(1).map(|run| Figures::summarize(run, "quota.p50_over_quiet").median);
    arguments
        .thresholds
        .check(best_run("latency beside a flood / quiet", ratios, LATENCY_RATIO_MAX).as_slice())
}

async fn measure(arguments: &TenantsArguments) -> Result<Figures> {
    let size = ClusterSize { replicas: 1, nodes: arguments.brokers.into() };
    let cluster = ReleaseCluster::start_with_message_log(&broker_binary(None)?, size).await?;
    let creations = stream::iter(0..arguments.tenants).map(|n| create_tenant(&cluster, n));
    let tenants: Vec<_> = creations.buffered(CALLS_IN_FLIGHT).try_collect().await?;
    set_quota(&cluster, &arguments.quota.to_string()).await?;
    let nodes = cluster.addresses(Transport::Tls);
    let mut probe = Probe::connect(&nodes, &tenants[0]).await?;
    let load = Load::new()?;
    load.connect(&nodes, &tenants[1..], arguments.fan_out).await?;
    let mut figures = Figures::default();
    let mut quiet_us = None;
    for phase in ["quiet", "quota", "unlimited"] {
        match phase {
            "quota" => load.flood(nodes[0], tenants[1].clone()),
            "unlimited" => set_quota(&cluster, "unlimited").await?,
            _ => {}
        }
        let before = load.delivered.load(Ordering::Relaxed);
        let started = Instant::now();
        let measured = probe.measure(Duration::from_secs(arguments.seconds.into()));
        let latency = within(PHASE_TIMEOUT, "measuring the latency", measured).await?;
        let delivered = load.delivered.load(Ordering::Relaxed) - before;
        figures.add_latency(phase, latency);
        figures.add(phase, "p50_over_quiet", latency.p50_us / *quiet_us.get_or_insert(latency.p50_us));
        figures.add(phase, "flood_deliveries_per_s", delivered as f64 / started.elapsed().as_secs_f64());
    }
    drop(load);
    cluster.stop().await?;
    Ok(figures)
}

async fn set_quota(cluster: &ReleaseCluster, value: &str) -> Result<()> {
    let revision = set(&cluster.channel, "quota_message_rate", value).await?;
    fence(&cluster.channel, revision).await.map(drop)
}

/// Returns the credentials of the new tenant's only device.
async fn create_tenant(cluster: &ReleaseCluster, number: u16) -> Result<Arc<ClientConfig>> {
    let tenant = format!("tenant-{number}");
    let request = v1::CreateTenantRequest { name: tenant.clone() };
    v1::tenants_client::TenantsClient::new(cluster.channel.clone()).create(request).await?;
    let request =
        v1::CreateAuthorityRequest { tenant: tenant.clone(), name: AUTHORITY.into(), ..Default::default() };
    v1::authorities_client::AuthoritiesClient::new(cluster.channel.clone()).create(request).await?;
    let issued =
        issue_certificate_in(cluster.channel.clone(), &tenant, AUTHORITY, "device".to_owned()).await?;
    ClientTlsCredentials { root: cluster.root.clone(), leaf: issued.leaf }.config(false)
}

fn unacknowledged(topic: &str) -> Result<Packet> {
    let publish = message(topic.parse()?, &PAYLOAD[..]);
    Ok(Packet::Publish(Publish { qos: QoS::AtMostOnce, packet_id: None, ..publish }))
}

/// The clients of the measured tenant.
struct Probe {
    publisher: MqttClient,
    subscriber: MqttClient,
}

impl Probe {
    async fn connect(nodes: &[SocketAddr], tls: &Arc<ClientConfig>) -> Result<Probe> {
        let publisher = MqttClient::connect(nodes[0], tls.clone(), "publisher").await?;
        let mut subscriber = MqttClient::connect(nodes[nodes.len() - 1], tls.clone(), "subscriber").await?;
        subscriber.subscribe("probe").await?;
        Ok(Probe { publisher, subscriber })
    }

    /// Times one message after another, from its publication until it arrives.
    async fn measure(&mut self, duration: Duration) -> Result<LatencySummary> {
        let packet = Packet::Publish(message("probe".parse()?, &PAYLOAD[..]));
        let end = Instant::now() + duration;
        let mut ticks = interval(PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut samples = Vec::new();
        while samples.is_empty() || Instant::now() < end {
            ticks.tick().await;
            let sent = now_ns();
            self.publisher.send(&packet).await?;
            self.subscriber.receive().await?;
            samples.push(now_ns() - sent);
            let response = self.publisher.read().await?;
            ensure!(matches!(response, Some(Packet::PubAck(_))), "expected PUBACK, got {response:?}");
        }
        Ok(LatencySummary::of(samples))
    }
}

/// The clients of the other tenants. They have their own thread, so that the probe does not queue behind them.
struct Load {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    /// Messages that the subscribers of the flood have received.
    delivered: Arc<AtomicU64>,
}

impl Load {
    fn new() -> Result<Load> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Load { runtime: Some(runtime), delivered: Arc::default() })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the load has not been dropped")
    }

    /// Connects the subscribers of the first tenant, and the client of each other tenant.
    async fn connect(&self, nodes: &[SocketAddr], tenants: &[Arc<ClientConfig>], fan_out: u16) -> Result<()> {
        let subscribers = (0..fan_out).map(|_| (&tenants[0], Some(self.delivered.clone())));
        let clients = subscribers.chain(tenants[1..].iter().map(|tls| (tls, None)));
        for (n, (tls, delivered)) in clients.enumerate() {
            let started = start_client(nodes[n % nodes.len()], tls.clone(), format!("client-{n}"), delivered);
            self.runtime().spawn(started).await?.context("connecting the other tenants")?;
        }
        Ok(())
    }

    /// Publishes as fast as the node reads.
    fn flood(&self, node: SocketAddr, tls: Arc<ClientConfig>) {
        let flood = async move {
            let mut client = MqttClient::connect(node, tls, "flood").await?;
            let packets = vec![unacknowledged("data")?; 16];
            while client.send_all(&packets).await.is_ok() {
                tokio::task::yield_now().await;
            }
            anyhow::Ok(())
        };
        self.runtime()
            .spawn(async { flood.await.inspect_err(|error| eprintln!("the flood failed: {error:#}")) });
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Starts a subscriber that counts its messages in `delivered`, or else publishes its own.
async fn start_client(
    node: SocketAddr,
    tls: Arc<ClientConfig>,
    client_id: String,
    delivered: Option<Arc<AtomicU64>>,
) -> Result<()> {
    let mut client = MqttClient::connect(node, tls, &client_id).await?;
    client.subscribe("data").await?;
    let packet = unacknowledged("data")?;
    tokio::spawn(async move {
        if let Some(delivered) = delivered {
            while let Ok(messages) = client.receive().await {
                delivered.fetch_add(messages.len() as u64, Ordering::Relaxed);
            }
        } else {
            while client.send(&packet).await.is_ok() && client.receive().await.is_ok() {
                sleep(Duration::from_millis(rand::random_range(500..1_500))).await;
            }
        }
    });
    Ok(())
}
