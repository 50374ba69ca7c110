//! The CPU cost of `publisher_identity`.
//!
//! Publishers have a certificate and subscribers use MQTT 5.0, so every delivery carries the whole identity. The
//! setting is switched in one running cluster, and each ratio compares consecutive measurements.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::suite::value_name;
use crate::load::{DeliveryResults, LoadProcess, MessagesJob, ServerTarget, TrafficShape};
use crate::report::statistics::MedianAndRange;
use crate::report::{Limit, Thresholds, best_run, print_json};
use crate::servers::admin::{fence, set};
use crate::servers::{ClusterSize, ReleaseCluster, Transport, WorkCounts, broker_binary};
use crate::system::machine::MachineInfo;

const SIZE: ClusterSize = ClusterSize { replicas: 3, nodes: 2 };
const WARM: Duration = Duration::from_millis(100);
const ON_RATIO_MAX: f64 = 1.2;
const OFF_RATIO_MAX: f64 = 1.1;

/// The arguments of `publishers`.
#[derive(Args, Debug, Serialize)]
pub(crate) struct PublishersArguments {
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// The directory with the binaries of the baseline.
    #[arg(long, value_name = "DIR")]
    beside: Option<PathBuf>,
    /// The workloads.
    #[arg(long, value_delimiter = ',', default_value = "paced,local,mesh,persistent")]
    workloads: Vec<Workload>,
    /// The payload size in bytes.
    #[arg(long, default_value_t = 100)]
    payload: usize,
    /// Duration of each measurement, in milliseconds.
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u64).range(10..3_600_000))]
    measured_ms: u64,
    /// Measurements of each workload and setting.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// Unless stated otherwise, 16 publishers send at QoS 1 as fast as one subscriber on the other node receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Workload {
    /// 5,000 messages per second.
    Paced,
    /// QoS 0, within one node.
    Local,
    /// A subscriber with a clean session.
    Mesh,
    /// A subscriber with a persistent session.
    Persistent,
    /// One publisher and 16 subscribers.
    FanOut,
}

/// The CPU time of all servers per delivery, in microseconds, and the replicas' work.
#[derive(Serialize)]
struct Round {
    workload: Workload,
    baseline_us: Option<f64>,
    off_us: f64,
    on_us: f64,
    baseline_work: Option<WorkCounts>,
    off_work: WorkCounts,
    on_work: WorkCounts,
}

pub(crate) async fn run(arguments: &PublishersArguments) -> Result<()> {
    let machine = MachineInfo::read();
    println!("{machine}\nTLS, {} bytes; CPU time of all servers per delivery", arguments.payload);
    let cluster =
        ReleaseCluster::start_with_message_log(&broker_binary(arguments.binaries.as_deref())?, SIZE).await?;
    let mut baseline = None;
    if let Some(directory) = arguments.beside.as_deref() {
        baseline =
            Some(ReleaseCluster::start_with_message_log(&broker_binary(Some(directory))?, SIZE).await?);
    }
    let mut rounds = Vec::new();
    let mut figures = Vec::new();
    for &workload in &arguments.workloads {
        let first = rounds.len();
        for _ in 0..arguments.runs {
            let case = Case { arguments, workload, number: rounds.len() };
            rounds.push(case.round(&cluster, baseline.as_ref()).await?);
        }
        figures.extend(summarize(&value_name(&workload), &rounds[first..]));
    }
    let mut servers = vec![("revoq", cluster.version())];
    servers.extend(baseline.as_ref().map(|baseline| ("baseline", baseline.version())));
    print_json("publishers", &machine, arguments, &servers, &rounds)?;
    for running in baseline.into_iter().chain([cluster]) {
        running.stop().await?;
    }
    arguments.thresholds.check(&figures)
}

/// Prints the results of one workload, and returns their limits.
fn summarize(name: &str, rounds: &[Round]) -> Vec<Limit> {
    println!("{name}\n  {:<16} {:.2}", "off, µs", MedianAndRange::of(rounds.iter().map(|of| of.off_us)));
    let on: Vec<_> = rounds.iter().map(|of| of.on_us / of.off_us).collect();
    let off: Vec<_> = rounds.iter().filter_map(|of| Some(of.off_us / of.baseline_us?)).collect();
    let mut figures = Vec::new();
    for (title, ratios, limit) in [("on / off", on, ON_RATIO_MAX), ("off / baseline", off, OFF_RATIO_MAX)] {
        if let Some(ratio) = MedianAndRange::of_any(ratios.clone()) {
            println!("  {title:<16} {ratio:.2}");
        }
        figures.extend(best_run(&format!("{name}, {title}"), ratios, limit));
    }
    let on = rounds.iter().map(|of| (of.on_work, of.off_work));
    let off = rounds.iter().filter_map(|of| Some((of.off_work, of.baseline_work?)));
    figures.extend(WorkCounts::limit(&format!("{name}, on / off"), on));
    figures.extend(WorkCounts::limit(&format!("{name}, off / baseline"), off));
    figures
}

struct Case<'a> {
    arguments: &'a PublishersArguments,
    workload: Workload,
    number: usize,
}

impl Case<'_> {
    /// The order alternates, so that a drift favors neither setting.
    async fn round(&self, cluster: &ReleaseCluster, baseline: Option<&ReleaseCluster>) -> Result<Round> {
        let (baseline_us, baseline_work) = match baseline {
            Some(baseline) => Some(self.measure(baseline, 0).await?).unzip(),
            None => (None, None),
        };
        let mut costs = [Default::default(); 2];
        for step in [self.number % 2, 1 - self.number % 2] {
            let revision = set(&cluster.channel, "publisher_identity", ["off", "on"][step]).await?;
            fence(&cluster.channel, revision).await?;
            costs[step] = self.measure(cluster, step).await?;
        }
        let [(off_us, off_work), (on_us, on_work)] = costs;
        Ok(Round { workload: self.workload, baseline_us, off_us, on_us, baseline_work, off_work, on_work })
    }

    async fn measure(&self, cluster: &ReleaseCluster, step: usize) -> Result<(f64, WorkCounts)> {
        let nodes = cluster.targets(Transport::Tls);
        let is = |workload| self.workload == workload;
        let to = nodes[usize::from(!is(Workload::Local))].clone();
        let job = MessagesJob {
            from: vec![nodes[0].clone()],
            to: vec![ServerTarget { is_v5: true, is_kept: is(Workload::Persistent), ..to }],
            processes: cluster.processes(),
            name: format!("run-{}-{step}", self.number),
            shape: if is(Workload::FanOut) { TrafficShape::FanOut } else { TrafficShape::FanIn },
            shared: None,
            qos: u8::from(!is(Workload::Local)),
            clients: 16,
            payload: self.arguments.payload,
            window: 16,
            rate: is(Workload::Paced).then_some(5_000),
            warm: WARM,
            measured: Duration::from_millis(self.arguments.measured_ms),
            is_drained: true,
        };
        let before = WorkCounts::read(cluster).await?;
        let DeliveryResults { deliveries, counts, server_cpu_us, .. } = LoadProcess::messages(job).await?;
        ensure!(deliveries > 0 && counts.faults() == 0, "{:?}: {counts:?}", self.workload);
        Ok((server_cpu_us / deliveries as f64, before.per(counts.expected, cluster).await?))
    }
}
