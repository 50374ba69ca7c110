//! Prints the results as a table.

use std::fmt::Display;

use super::{LoadMode, TrafficCase, TrafficOptions, TrafficRun};
use crate::load::DeliveryCounts;
use crate::report::statistics::MedianAndRange;
use crate::report::{CPU_RATIO_MAX, Limit, best_run};
use crate::servers::Transport;

const BYTES_RATIO_MAX: f64 = 1.1;
/// The limit on CPU time per delivery over TLS, relative to another release.
const TLS_CPU_RATIO_MAX: f64 = 1.1;

/// The results for several servers.
pub(crate) struct TrafficReport<'a, S> {
    pub(crate) runs: &'a [TrafficRun<S>],
    /// The servers, in row order.
    pub(crate) servers: &'a [S],
    /// Returns the numerator and denominator of the CPU time ratio to print in a server's row, if any.
    pub(crate) compare: fn(S) -> Option<(S, S)>,
}

impl<S: Copy + PartialEq + Display> TrafficReport<'_, S> {
    /// Prints a row for each traffic case and server.
    pub(crate) fn print(&self, traffic: &TrafficOptions) {
        for cell in traffic.cases() {
            println!("{cell}");
            for server in self.servers {
                self.row(cell, *server);
            }
        }
    }

    fn row(&self, cell: TrafficCase, server: S) {
        let of_this: Vec<_> = self.of(cell, server).collect();
        if of_this.is_empty() {
            println!("  {server:<14} not measured");
            return;
        }
        let median =
            |figure: fn(&TrafficRun<S>) -> f64| MedianAndRange::of(of_this.iter().map(|run| figure(run)));
        let mut text = format!("  {server:<14} CPU µs {:.2}", median(|run| run.cpu_us));
        if let Some(multiple) =
            (self.compare)(server).and_then(|(one, other)| self.cpu_ratio(cell, one, other))
        {
            text += &format!(", × {multiple:.2}");
        }
        text += &format!(", {:.0}/s", median(|run| run.deliveries_per_s).median);
        if cell.pressure == LoadMode::Rate {
            let p50 = median(|run| run.delivered.latency.p50_us);
            let p99 = median(|run| run.delivered.latency.p99_us);
            text += &format!(", latency µs p50 {p50:.0}, p99 {p99:.0}");
        }
        let mut counts = DeliveryCounts::default();
        of_this.iter().for_each(|run| counts.add(run.delivered.counts));
        let DeliveryCounts { lost, duplicated, reordered, unacknowledged, .. } = counts;
        text += &format!("; lost {lost}, duplicated {duplicated}, reordered {reordered}");
        if unacknowledged > 0 {
            text += &format!(", unacknowledged {unacknowledged}");
        }
        println!("{text}");
    }

    fn of(&self, cell: TrafficCase, server: S) -> impl Iterator<Item = &TrafficRun<S>> {
        self.runs.iter().filter(move |run| run.cell == cell && run.server == server)
    }

    /// Returns the median CPU time of `one` divided by that of `other`.
    fn cpu_ratio(&self, cell: TrafficCase, one: S, other: S) -> Option<f64> {
        let cpu = |server| MedianAndRange::of_any(self.of(cell, server).map(|run| run.cpu_us));
        Some(cpu(one)?.median / cpu(other)?.median)
    }

    /// Limits the cost of `one` relative to `other`, if both were measured.
    pub(crate) fn limits(&self, cell: TrafficCase, one: S, other: S) -> Vec<Limit> {
        let limit = |name: &str, figure: fn(&TrafficRun<S>) -> f64, limit| {
            let runs = self.of(cell, one).zip(self.of(cell, other));
            let ratios = runs.map(|(one, other)| figure(one) / figure(other));
            best_run(&format!("{cell}: {name} relative to {other}"), ratios, limit)
        };
        let bytes =
            |run: &TrafficRun<S>| run.delivered.usage.loopback_bytes as f64 / run.delivered.deliveries as f64;
        let bytes = limit("network bytes", bytes, BYTES_RATIO_MAX);
        let cpu_max = if cell.transport == Transport::Tls { TLS_CPU_RATIO_MAX } else { CPU_RATIO_MAX };
        bytes.into_iter().chain(limit("CPU", |run| run.cpu_us, cpu_max)).collect()
    }
}
