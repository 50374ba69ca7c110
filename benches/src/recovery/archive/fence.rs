//! Consecutive suspensions in two clusters, one with an archive and one without.
//!
//! The clusters take turns, so that both see the same noise. A turn spans several segments, and ends with
//! everything archived, so that the archive's work is not charged to the other cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use revoq_proto::v1::Transition;
use tonic::transport::Channel;

use super::ArchiveArguments;
use super::fixture::{BenchArchive, wait_until_archived};
use crate::report::Figures;
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, fenced, issue_certificate};
use crate::servers::{ClusterSize, ReleaseCluster, broker_binary};
use crate::system::clock::now_ns;

const TURN: Duration = Duration::from_secs(1);

pub(super) async fn measure(arguments: &ArchiveArguments, archive: &BenchArchive) -> Result<Figures> {
    let size = ClusterSize { replicas: arguments.replicas, nodes: 2 };
    let clusters =
        [archive.start_cluster(size).await?, ReleaseCluster::start(&broker_binary(None)?, size, None).await?];
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..=arguments.seconds.get() {
        for (cluster, samples) in clusters.iter().zip(&mut samples) {
            let times = take_turn(&cluster.channel, round).await?;
            wait_until_archived(&clusters[0].channel).await?;
            // The first round is the warm-up.
            if round > 0 {
                samples.extend(times);
            }
        }
    }
    for cluster in clusters {
        cluster.stop().await?;
    }
    let [with, without] = samples.map(LatencySummary::of);
    let mut figures = Figures::default();
    figures.add_latency("with_archive", with);
    figures.add_latency("without_archive", without);
    figures.add("ratio", "p50", with.p50_us / without.p50_us);
    figures.add("ratio", "p99", with.p99_us / without.p99_us);
    Ok(figures)
}

/// Returns the nanoseconds from each request until its fence.
async fn take_turn(channel: &Channel, round: u32) -> Result<Vec<u64>> {
    let issued = issue_certificate(channel.clone(), AUTHORITY, format!("probe-{round}")).await?;
    let change = |to| fenced(channel, to, issued.selector.clone());
    let end = Instant::now() + TURN;
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        let started = now_ns();
        change(Transition::Suspend).await?;
        times.push(now_ns() - started);
        change(Transition::Reactivate).await?;
    }
    Ok(times)
}
