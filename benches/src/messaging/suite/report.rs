//! The results of a suite, and their text form.

use anyhow::{Result, ensure};
use serde::Serialize;

use super::Suite;
use crate::load::{DeliveryCounts, DeliveryResults};
use crate::report::statistics::{LatencySummary, MedianAndRange};
use crate::report::{CPU_RATIO_MAX, Limit, best_run};
use crate::servers::{ByRole, ProcessRoles, WorkCounts};
use crate::system::usage::IntervalUsage;

/// The result of one workload on one server in one round.
#[derive(Debug, Serialize)]
pub(crate) struct WorkloadRun {
    pub(super) server: String,
    pub(super) workload: String,
    pub(super) round: usize,
    #[serde(flatten)]
    pub(super) cost: WorkloadCost,
}

/// The unit of work that costs are divided by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CostUnit {
    Delivery,
    Connect,
    Second,
}

/// CPU time, disk writes and network traffic per unit of work, for all server processes together.
#[derive(Debug, Serialize)]
pub(super) struct WorkloadCost {
    unit: CostUnit,
    per_s: f64,
    cpu_us: f64,
    cpu_us_by_role: Option<ByRole>,
    disk_bytes: f64,
    /// Includes the clients' traffic and packet headers.
    network_bytes: f64,
    /// Private resident memory at the end, not divided by the work.
    memory_mib: Option<ByRole>,
    /// If `true`, the split between the leader and the followers is wrong.
    pub(super) leader_changed: bool,
    /// One commit plus one gRPC round trip.
    pub(super) baseline: Option<LatencySummary>,
    /// Per delivery, connect or disconnect, including the warm-up.
    pub(super) work: Option<WorkCounts>,
    pub(super) delivered: Option<DeliveryResults>,
}

impl WorkloadCost {
    pub(super) fn new(
        unit: CostUnit,
        count: f64,
        usage: &IntervalUsage,
        roles: Option<ProcessRoles>,
    ) -> WorkloadCost {
        WorkloadCost {
            unit,
            per_s: count / usage.seconds,
            cpu_us: usage.cpu_us() / count,
            cpu_us_by_role: roles.map(|roles| roles.sum(usage, |process| process.cpu_us / count)),
            disk_bytes: usage.processes.iter().map(|process| process.disk_bytes).sum::<u64>() as f64 / count,
            network_bytes: usage.loopback_bytes as f64 / count,
            memory_mib: roles.map(|roles| roles.memory_mib(usage)),
            leader_changed: false,
            baseline: None,
            work: None,
            delivered: None,
        }
    }

    pub(super) fn of_deliveries(delivered: DeliveryResults, roles: Option<ProcessRoles>) -> WorkloadCost {
        let count = delivered.deliveries as f64;
        let cost = WorkloadCost::new(CostUnit::Delivery, count, &delivered.usage, roles);
        WorkloadCost { per_s: count / delivered.seconds, delivered: Some(delivered), ..cost }
    }

    /// Fails if the server broke a guarantee of QoS 1, which allows duplicates.
    pub(super) fn check(&self) -> Result<()> {
        let DeliveryCounts { lost, reordered, unacknowledged, .. } =
            self.delivered.as_ref().map_or_default(|delivered| delivered.counts);
        ensure!(
            lost + reordered + unacknowledged == 0,
            "{lost} messages were lost, {reordered} reordered and {unacknowledged} not acknowledged"
        );
        Ok(())
    }

    /// Converts CPU time for display: to thousandths of a core if the unit is a second.
    fn shown(&self, cpu_us: f64) -> f64 {
        if self.unit == CostUnit::Second { cpu_us / 1e3 } else { cpu_us }
    }

    fn cpu_unit(&self) -> &'static str {
        if self.unit == CostUnit::Second { "millicores" } else { "µs" }
    }

    fn latency(&self) -> Option<LatencySummary> {
        self.delivered.as_ref().map(|delivered| delivered.latency)
    }
}

/// A label, the number of decimal places, and the value if a result has one.
type Figure = (&'static str, usize, fn(&WorkloadCost) -> Option<f64>);

const FIGURES: [Figure; 11] = [
    ("CPU", 1, |cost| Some(cost.shown(cost.cpu_us))),
    ("brokers", 1, |cost| Some(cost.shown(cost.cpu_us_by_role?.brokers))),
    ("leader", 1, |cost| Some(cost.shown(cost.cpu_us_by_role?.leader))),
    ("followers", 1, |cost| Some(cost.shown(cost.cpu_us_by_role?.followers))),
    ("rate/s", 0, |cost| (cost.unit != CostUnit::Second).then_some(cost.per_s)),
    ("p50 ms", 2, |cost| Some(cost.latency()?.p50_us / 1e3)),
    ("p99 ms", 2, |cost| Some(cost.latency()?.p99_us / 1e3)),
    ("baseline (commit + round trip) ms", 2, |cost| Some(cost.baseline?.p50_us / 1e3)),
    ("p50/baseline", 2, |cost| Some(cost.latency()?.p50_us / cost.baseline?.p50_us)),
    ("disk B", 0, |cost| Some(cost.disk_bytes)),
    ("network B", 0, |cost| Some(cost.network_bytes)),
];

impl std::fmt::Display for WorkloadCost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&row(&[self]))
    }
}

/// Prints, for each workload, the medians of each server and the ratios between them.
pub(super) fn print_summary(suite: &Suite<'_>, runs: &[WorkloadRun]) {
    println!("medians of the runs [lowest – highest], and their ratios");
    for (workload, _) in &suite.workloads {
        println!("{workload}");
        let costs = |server| costs(runs, workload, server);
        for (server, _) in &suite.servers {
            println!("  {server:<20} {}", row(&costs(server)));
        }
        for (one, other) in &suite.ratios {
            let label = format!("{one} / {other}");
            let ratios = ratios(&costs(one), &costs(other));
            if !ratios.is_empty() {
                println!("  {label:<20} {ratios}");
            }
        }
    }
}

fn costs<'a>(runs: &'a [WorkloadRun], workload: &str, server: &str) -> Vec<&'a WorkloadCost> {
    runs.iter().filter(|run| run.workload == workload && run.server == server).map(|run| &run.cost).collect()
}

/// Limits the cost of the first server relative to the second, if both were measured.
pub(crate) fn limits(runs: &[WorkloadRun], workload: &str, servers: [&str; 2]) -> Vec<Limit> {
    let [one, other] = servers.map(|server| costs(runs, workload, server));
    let cpu = one.iter().zip(&other).map(|(one, other)| one.cpu_us / other.cpu_us);
    let work = one.iter().zip(&other).filter_map(|(one, other)| one.work.zip(other.work));
    let cpu = best_run(&format!("{workload}: CPU relative to --beside"), cpu, CPU_RATIO_MAX);
    cpu.into_iter().chain(WorkCounts::limit(workload, work)).collect()
}

/// Describes the runs of one workload on one server.
fn row(costs: &[&WorkloadCost]) -> String {
    let Some(first) = costs.first() else { return "not measured".to_owned() };
    let text = |figure: &Figure| {
        let (label, digits, _) = *figure;
        let range = median(costs, figure)?;
        Some(match costs.len() {
            1 => format!("{label} {:.digits$}", range.median),
            _ => format!("{label} {range:.digits$}"),
        })
    };
    let mut parts: Vec<String> = FIGURES.iter().filter_map(text).collect();
    parts[0] = format!("{} {}", parts[0], first.cpu_unit());
    if first.delivered.is_some() {
        let mut counts = DeliveryCounts::default();
        costs.iter().flat_map(|cost| &cost.delivered).for_each(|delivered| counts.add(delivered.counts));
        let DeliveryCounts { lost, duplicated, reordered, .. } = counts;
        parts.push(format!("lost {lost}, duplicated {duplicated}, reordered {reordered}"));
    }
    if costs.iter().any(|cost| cost.leader_changed) {
        parts.push("the leader changed during the measurement".to_owned());
    }
    parts.join(", ")
}

fn ratios(one: &[&WorkloadCost], other: &[&WorkloadCost]) -> String {
    let text = |figure: &Figure| {
        let ratio = median(one, figure)?.median / median(other, figure)?.median;
        ratio.is_finite().then(|| format!("{} × {ratio:.2}", figure.0))
    };
    FIGURES.iter().filter_map(text).collect::<Vec<_>>().join(", ")
}

fn median(costs: &[&WorkloadCost], (_, _, value): &Figure) -> Option<MedianAndRange> {
    MedianAndRange::of_any(costs.iter().copied().filter_map(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::usage::ProcessUsage;

    fn ten_connects(cpu_us: f64) -> WorkloadCost {
        let processes = vec![ProcessUsage { cpu_us, disk_bytes: 0, memory_bytes: 0 }; 2];
        let usage = IntervalUsage { processes, loopback_bytes: 500, seconds: 2.0 };
        WorkloadCost::new(CostUnit::Connect, 10.0, &usage, None)
    }

    #[test]
    fn rows_and_ratios_show_only_the_figures_that_exist() {
        let low = ten_connects(100.0);
        let high = ten_connects(400.0);
        assert_eq!(row(&[&low]), "CPU 20.0 µs, rate/s 5, disk B 0, network B 50");
        assert!(row(&[&low, &high]).starts_with("CPU 50.0 [20.0 – 80.0] µs"));
        assert_eq!(ratios(&[&low], &[&high]), "CPU × 0.25, rate/s × 1.00, network B × 1.00");
        assert_eq!(ratios(&[&low], &[]), "");
    }
}
