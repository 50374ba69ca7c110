//! Measures the start of one replica and one broker.

use std::time::Instant;

use anyhow::{Context, Result};
use revoq_proto::v1;
use serde::Serialize;
use tokio::process::Child;
use tonic::transport::Channel;

use super::certificates::fingerprint;
use super::pages::{self, PageTiming};
use super::{StartArguments, directory};
use crate::report::statistics::LatencySummary;
use crate::servers::{ReleaseCluster, admin, broker_binary};
use crate::system::http::{metric, until_metric, until_ready};
use crate::system::process::terminate;
use crate::system::usage::{ResourceUsage, peak_memory};

const DENIED_METRIC: &str = "revoq_broker_denied_certificates";

/// The results of one run.
#[derive(Debug, Serialize)]
pub(super) struct StartRun {
    #[serde(flatten)]
    pub(super) broker: BrokerStart,
    /// From the leader's commit of a suspension until it receives this broker's ack.
    pub(super) commit_to_ack: LatencySummary,
    /// From the start of the replica's process until it serves reads.
    pub(super) replica_start_ms: f64,
    /// The replica's memory at the end of the run.
    pub(super) replica: ProcessMemory,
    pub(super) pages: Vec<PageTiming>,
}

/// The results for one broker.
#[derive(Debug, Serialize)]
pub(super) struct BrokerStart {
    /// From the start of the process until it has joined.
    pub(super) member_ms: f64,
    /// From the start of the process until `/readyz` returns 200.
    pub(super) ready_ms: f64,
    /// Denied certificates in the broker's view.
    pub(super) denied: f64,
    #[serde(flatten)]
    pub(super) memory: ProcessMemory,
}

/// The resident memory of a process.
#[derive(Debug, Serialize)]
pub(super) struct ProcessMemory {
    /// The current size, excluding file mappings.
    pub(super) memory_mib: f64,
    /// The kernel's high-water mark, which includes the mapped binary.
    pub(super) peak_mib: f64,
}

impl ProcessMemory {
    fn of(process: u32) -> Result<ProcessMemory> {
        let memory_mib = ResourceUsage::of(process)?.memory as f64 / 1_048_576.0;
        Ok(ProcessMemory { memory_mib, peak_mib: peak_memory(process)? as f64 / 1_048_576.0 })
    }
}

/// Restarts a replica, starts broker `n`, measures both, and stops the broker.
pub(super) async fn run(
    cluster: &mut ReleaseCluster,
    arguments: &StartArguments,
    n: usize,
) -> Result<StartRun> {
    cluster.terminate_replica(0).await?;
    let begun = Instant::now();
    cluster.spawn_replica(0)?;
    let channel = cluster.connect(0).await?;
    let replica_start_ms = begun.elapsed().as_secs_f64() * 1e3;
    cluster.channel = channel.clone();
    let (mut node, broker) = start_broker(cluster, n).await?;
    let pages = Box::pin(pages::measure(channel.clone(), arguments.certificates / 2)).await?;
    let commit_to_ack = suspend(&channel, arguments, n).await?;
    terminate(&mut node).await?;
    let replica = ProcessMemory::of(cluster.replica_processes()[0])?;
    Ok(StartRun { broker, commit_to_ack, replica_start_ms, replica, pages })
}

/// Measures a broker of an empty cluster.
pub(super) async fn baseline() -> Result<BrokerStart> {
    let cluster = directory::open(None, 1).await?;
    let (mut node, broker) = start_broker(&cluster, 0).await?;
    terminate(&mut node).await?;
    cluster.stop().await?;
    Ok(broker)
}

async fn start_broker(cluster: &ReleaseCluster, n: usize) -> Result<(Child, BrokerStart)> {
    let (mut command, [.., http]) =
        cluster.node_command(&broker_binary(None)?, &format!("broker-{n}"), None).await?;
    let begun = Instant::now();
    let node = command.spawn()?;
    // A node has metrics once it has joined.
    until_metric(http, DENIED_METRIC, 0.0).await?;
    let member_ms = begun.elapsed().as_secs_f64() * 1e3;
    until_ready(http).await?;
    let ready_ms = begun.elapsed().as_secs_f64() * 1e3;
    let denied = metric(http, DENIED_METRIC).await?;
    let memory = ProcessMemory::of(node.id().context("the broker node has exited")?)?;
    Ok((node, BrokerStart { member_ms, ready_ms, denied, memory }))
}

/// Suspends and reactivates otherwise active certificates, one at a time.
async fn suspend(channel: &Channel, arguments: &StartArguments, n: usize) -> Result<LatencySummary> {
    let mut times = Vec::new();
    // An interrupted run may have left a certificate suspended, so each run starts elsewhere.
    let size = arguments.size();
    let first = rand::random_range(0..arguments.certificates);
    let allowed = (first..size.certificates).chain(0..first).filter(|which| !size.is_denied(*which));
    for which in allowed.cycle().take(arguments.suspensions) {
        for transition in [v1::Transition::Suspend, v1::Transition::Reactivate] {
            let selector = v1::selector::Selector::Fingerprint(fingerprint(which).0.to_vec().into());
            let revision = admin::transition(channel, transition, selector).await?.revision;
            let nodes = admin::fence(channel, revision).await?.nodes;
            let this = nodes.iter().find(|node| node.name == format!("broker-{n}"));
            times.extend(this.map(|node| node.confirmed_micros * 1_000));
        }
    }
    Ok(LatencySummary::of(times))
}
