//! Prints the results as a table.

use std::fmt::Display;

use super::{LoadMode, TrafficCase, TrafficOptions, TrafficRun};
use crate::load::DeliveryCounts;
use crate::report::statistics::MedianAndRange;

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
    pub(crate) fn cpu_ratio(&self, cell: TrafficCase, one: S, other: S) -> Option<f64> {
        let median = |server| {
            let figures: Vec<f64> = self.of(cell, server).map(|run| run.cpu_us).collect();
            (!figures.is_empty()).then(|| MedianAndRange::of(figures).median)
        };
        Some(median(one)? / median(other)?)
    }
}
