//! The workload `quota`: the quiet tenant's latency without a flood, and beside one with and without a rate quota.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_mqtt::{Packet, Publish, QoS};
use rustls::ClientConfig;
use tokio::time::sleep;

use super::TenantsArguments;
use super::busy::Load;
use super::probes::{Probe, on_probe_thread};
use super::tenant::Tenant;
use super::workload::Workload;
use crate::client::{MqttClient, message};
use crate::report::progress::note;
use crate::report::{Figures, Limit, best_run};
use crate::servers::admin::{fence, set};
use crate::servers::{ReleaseCluster, Transport};
use crate::system::clock::within;

/// The limit on the median latency beside a tenant with a quota, relative to the quiet median.
const LATENCY_RATIO_MAX: f64 = 2.0;
const TIMEOUT: Duration = Duration::from_secs(900);
const CALLS_IN_FLIGHT: usize = 32;

pub(super) fn limits(runs: &[Figures]) -> Vec<Limit> {
    let ratios = Figures::values(runs, "quota.p50_over_quiet");
    Vec::from_iter(best_run("latency beside a flood / quiet", ratios, LATENCY_RATIO_MAX))
}

/// Adds the figures of each phase, and the number of failures.
pub(super) fn measure(cluster: &ReleaseCluster, arguments: &TenantsArguments, figures: &mut Figures) {
    let phases = within(TIMEOUT, "measuring the phases", measure_phases(cluster, arguments, figures));
    let measured = on_probe_thread(phases).inspect_err(|error| note(format_args!("  FAILED: {error:#}")));
    figures.add("quota", "failures", measured.is_err().into());
}

async fn measure_phases(
    cluster: &ReleaseCluster,
    arguments: &TenantsArguments,
    figures: &mut Figures,
) -> Result<()> {
    let quiet = Tenant::create(cluster, "quiet".into()).await?;
    let load = Load::new(Tenant::create(cluster, "busy".into()).await?, cluster, arguments)?;
    let creations =
        stream::iter(2..arguments.tenants).map(|n| Tenant::create(cluster, format!("tenant-{n}")));
    let others: Vec<_> = creations.buffered(CALLS_IN_FLIGHT).try_collect().await?;
    set_quota(cluster, &arguments.quota.to_string()).await?;
    let nodes = cluster.addresses(Transport::Tls);
    let mut probe = Probe::message(&quiet, &nodes).await?;
    load.run(Workload::Quota.prepare(load.busy.clone())).await?;
    for (other, node) in others.into_iter().zip(nodes.iter().cycle()) {
        load.run(start_echo(*node, other.tls)).await.context("connecting the other tenants")?;
    }
    let mut quiet_us = None;
    for phase in ["quiet", "quota", "unlimited"] {
        match phase {
            "quota" => load.busy.start(),
            "unlimited" => set_quota(cluster, "unlimited").await?,
            _ => {}
        }
        let before = load.busy.counts().deliveries;
        let started = Instant::now();
        let mut samples = probe.repeat(arguments.duration(), arguments.stall_timeout()).await;
        samples.failure.take().map_or(Ok(()), Err)?;
        let latency = samples.performed();
        let delivered = load.busy.counts().deliveries - before;
        figures.add_latency(phase, latency);
        figures.add(phase, "p50_over_quiet", latency.p50_us / *quiet_us.get_or_insert(latency.p50_us));
        figures.add(phase, "flood_deliveries_per_s", delivered as f64 / started.elapsed().as_secs_f64());
    }
    Ok(())
}

async fn set_quota(cluster: &ReleaseCluster, value: &str) -> Result<()> {
    let revision = set(&cluster.channel, "quota_message_rate", value).await?;
    fence(&cluster.channel, revision).await.map(drop)
}

/// Starts a client that publishes to itself about once a second.
async fn start_echo(node: SocketAddr, tls: Arc<ClientConfig>) -> Result<()> {
    let mut client = MqttClient::connect(node, tls, "echo").await?;
    client.subscribe("data").await?;
    let publish = message("data".parse()?, vec![b'x'; 100]);
    let packet = Packet::Publish(Publish { qos: QoS::AtMostOnce, packet_id: None, ..publish });
    tokio::spawn(async move {
        while client.send(&packet).await.is_ok() && client.receive().await.is_ok() {
            sleep(Duration::from_millis(rand::random_range(500..1_500))).await;
        }
    });
    Ok(())
}
