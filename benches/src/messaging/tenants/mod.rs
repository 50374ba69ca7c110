//! `revoq-bench tenants`: what a quiet tenant notices while another keeps the servers busy.

mod busy;
mod isolation;
mod probes;
mod quota;
mod tenant;
mod workload;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum as _, value_parser};
use serde::Serialize;

use crate::report::progress::note;
use crate::report::{Figures, Thresholds, repeat};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, broker_binary};
use crate::system::machine::raise_file_limit;
use workload::Workload;

/// Options of `revoq-bench tenants`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct TenantsArguments {
    /// The workloads of the busy tenant [default: each in turn].
    #[arg(long, value_enum, value_delimiter = ',', hide_default_value = true)]
    #[arg(default_values_t = Workload::value_variants().to_vec())]
    workloads: Vec<Workload>,
    /// Multiplies the workloads' numbers of clients, filters, policies and retained messages, from 0.001 to 1.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// The `quota_message_rate` of every tenant in the workload `quota`.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1_000..))]
    quota: u32,
    /// Subscribers in the workloads `flood` and `quota`, spread over the broker nodes.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u16).range(1..))]
    fan_out: u16,
    /// Tenants in the workload `quota`. Beyond the first two, each has one client that publishes to itself once a second.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(2..=5_000))]
    tenants: u16,
    /// Broker nodes. Both tenants publish on the first, and the quiet one subscribes on the last.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u8).range(1..=8))]
    brokers: u8,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 1)]
    replicas: usize,
    /// Worker threads per broker node; by default one per CPU.
    #[arg(long)]
    worker_threads: Option<NonZeroUsize>,
    /// The directory with `revoq-control` and `revoq-broker` [default: that of this binary].
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// The duration of each workload, and of each phase of `quota`, from 0.01 to 120.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// An operation that takes this many seconds is abandoned, and counts as a failure.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    stall_s: u16,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

impl TenantsArguments {
    fn check(&self) -> Result<()> {
        ensure!((0.001..=1.0).contains(&self.scale), "--scale must be from 0.001 to 1");
        ensure!((0.01..=120.0).contains(&self.seconds), "--seconds must be from 0.01 to 120");
        ensure!([1, 3, 5].contains(&self.replicas), "--replicas must be 1, 3 or 5");
        for (n, workload) in self.workloads.iter().enumerate() {
            ensure!(!self.workloads[..n].contains(workload), "--workloads names {workload} twice");
        }
        let connections = self.scaled(workload::CONNECTIONS_MAX).max(self.fan_out.into());
        raise_file_limit(connections + usize::from(self.tenants), "--scale, --fan-out or --tenants")
    }

    /// Applies `--scale`. The result is at least 1.
    #[expect(clippy::cast_possible_truncation, reason = "the scale is at most 1")]
    fn scaled(&self, count: usize) -> usize {
        (count as f64 * self.scale).ceil() as usize
    }

    fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    fn stall_timeout(&self) -> Duration {
        Duration::from_secs(self.stall_s.into())
    }

    async fn start_cluster(&self) -> Result<ReleaseCluster> {
        let size = ClusterSize { replicas: self.replicas, nodes: self.brokers.into() };
        let worker_threads = self.worker_threads.map(NonZeroUsize::get);
        let options = ClusterOptions { worker_threads, ..Default::default() };
        ReleaseCluster::start_with(&broker_binary(self.binaries.as_deref())?, size, options).await
    }
}

/// Prints a table and a line of JSON.
pub(crate) async fn run(arguments: &TenantsArguments) -> Result<()> {
    arguments.check()?;
    let runs = repeat("tenants", arguments, arguments.runs, async || measure(arguments).await).await?;
    let mut limits = Vec::new();
    for workload in &arguments.workloads {
        limits.extend(match workload {
            Workload::Quota => quota::limits(&runs),
            _ => isolation::limits(*workload, &runs),
        });
        // Noise does not explain a failure, so those of every run count.
        let name = format!("{workload}.failures");
        let failures = Figures::values(&runs, &name).sum();
        limits.push((name, failures, 0.0));
    }
    arguments.thresholds.check(&limits)
}

/// Runs the workloads on one cluster, which is replaced whenever a workload could affect the next.
async fn measure(arguments: &TenantsArguments) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut reusable = None;
    for workload in &arguments.workloads {
        let cluster = match reusable.take() {
            Some(cluster) => cluster,
            None => arguments.start_cluster().await?,
        };
        note(format_args!("measuring {workload}"));
        let is_reusable = match workload {
            Workload::Quota => {
                quota::measure(&cluster, arguments, &mut figures);
                false
            }
            _ => isolation::measure(*workload, &cluster, arguments, &mut figures),
        };
        if is_reusable {
            reusable = Some(cluster);
        } else {
            cluster.stop().await?;
        }
    }
    if let Some(cluster) = reusable {
        cluster.stop().await?;
    }
    Ok(figures)
}
