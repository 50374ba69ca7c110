//! The combined figures of one or more workers.

use std::collections::BTreeMap;
use std::fmt;

use revoq_admin::view::Timestamp;
use serde::Serialize;

use super::histogram::Latencies;
use super::ledger::MessageCounts;
use super::results::{Interval, Second, WorkerResult};

pub(super) const LATENCY_COLUMNS: [&str; 5] = ["samples", "p50", "p99", "p99.9", "max"];

#[derive(Default, Serialize)]
pub(super) struct Summary<'a> {
    #[serde(skip)]
    pub(super) workers: &'a [WorkerResult],
    #[serde(skip)]
    pub(super) histograms: BTreeMap<Interval, Latencies>,
    /// By seconds since the first worker started.
    #[serde(skip)]
    pub(super) timeline: BTreeMap<u64, Second>,
    started: Timestamp,
    messages: MessageCounts,
    /// `None` if the workers never all measured at the same time.
    deliveries_per_second: Option<Throughput>,
    pub(super) latencies: BTreeMap<Interval, Percentiles>,
    /// The reasons why the run failed.
    pub(super) failures: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// Covers only the seconds in which all workers were measuring.
#[derive(Debug, PartialEq, Serialize)]
struct Throughput {
    seconds: u64,
    mean: f64,
    low: u64,
    high: u64,
}

#[derive(Serialize)]
pub(super) struct Percentiles {
    count: u64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

impl<'a> Summary<'a> {
    /// There must be at least one worker, and all must have the same workload.
    pub(super) fn of(workers: &'a [WorkerResult]) -> Summary<'a> {
        let first_ms = workers.iter().map(|worker| worker.started_ms).min().expect("there is a worker");
        let mut summary = Summary { workers, started: first_ms.into(), ..Summary::default() };
        let mut last_offset = 0;
        for worker in workers {
            let offset = (worker.started_ms - first_ms).saturating_add(500) / 1_000;
            last_offset = last_offset.max(offset);
            summary.add(worker, offset);
        }
        let workload = workers[0].workload;
        let common = last_offset.saturating_add(workload.warm_up_seconds)..workload.length().as_secs();
        let seconds = summary.timeline.iter().filter(|(second, _)| common.contains(second));
        summary.deliveries_per_second =
            Throughput::of(&seconds.map(|(_, second)| second.delivered).collect::<Vec<_>>());
        if last_offset > 0 {
            summary.warnings.push(format!(
                "the workers started up to {last_offset} s apart, so the latencies include time under partial \
                 load: give all of them the same, later --start-at"
            ));
        }
        let histograms = summary.histograms.iter();
        summary.latencies =
            histograms.filter_map(|(kind, all)| Some((*kind, Percentiles::of(all)?))).collect();
        let failures = summary.messages.failures().into_iter().filter(|(_, count)| *count > 0);
        summary.failures.extend(failures.map(|(outcome, count)| format!("{outcome} messages: {count}")));
        summary
    }

    fn add(&mut self, worker: &WorkerResult, offset: u64) {
        let WorkerResult { tenant, measurements, .. } = worker;
        self.messages.merge(measurements.messages);
        for (interval, latencies) in &measurements.histograms {
            self.histograms.entry(*interval).or_default().merge(latencies);
        }
        for (index, second) in (offset..).zip(&measurements.timeline) {
            self.timeline.entry(index).or_default().merge(*second);
        }
        let errors = measurements.errors.iter();
        self.failures.extend(errors.map(|(error, count)| format!("{tenant}: {count} × {error}")));
    }

    /// The parameters and totals, as labelled lines of text.
    pub(super) fn overview(&self) -> Vec<(&'static str, String)> {
        let WorkerResult { cluster, nodes, workload, .. } = &self.workers[0];
        let MessageCounts { scheduled, delivered, duplicated, .. } = self.messages;
        let failures =
            self.messages.failures().map(|(outcome, count)| format!("{count} {outcome}")).join(", ");
        let offered = u64::from(workload.rate) * self.workers.len() as u64;
        let throughput = match &self.deliveries_per_second {
            Some(Throughput { seconds, mean, low, high }) => {
                format!("{mean:.0} [{low} – {high}] deliveries/s over {seconds} s, of {offered} offered")
            }
            None => "unknown, because the workers did not measure at the same time".to_owned(),
        };
        vec![
            ("cluster", format!("{cluster} ({})", nodes.join(", "))),
            ("started", self.started.to_string()),
            ("workers", self.workers.len().to_string()),
            ("each worker", workload.to_string()),
            ("throughput", throughput),
            (
                "messages",
                format!("{delivered} of {scheduled} delivered, {duplicated} duplicated, {failures}"),
            ),
        ]
    }
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (label, text) in self.overview() {
            writeln!(f, "{label:13}{text}")?;
        }
        writeln!(f, "\n{:28}{}", "milliseconds", LATENCY_COLUMNS.map(|name| format!("{name:>11}")).concat())?;
        for (interval, percentiles) in &self.latencies {
            writeln!(
                f,
                "{:28}{}",
                interval.label(),
                percentiles.cells().map(|cell| format!("{cell:>11}")).concat()
            )?;
        }
        writeln!(f)?;
        for WorkerResult { tenant, connects_per_second, cpu_cores, machine, .. } in self.workers {
            writeln!(f, "{tenant}: {connects_per_second:.0} connects/s; used {cpu_cores:.2} of {machine}")?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}

impl Throughput {
    fn of(deliveries: &[u64]) -> Option<Throughput> {
        let low = *deliveries.iter().min()?;
        let high = *deliveries.iter().max()?;
        let seconds = deliveries.len() as u64;
        Some(Throughput { seconds, mean: deliveries.iter().sum::<u64>() as f64 / seconds as f64, low, high })
    }
}

impl Percentiles {
    fn of(latencies: &Latencies) -> Option<Percentiles> {
        Some(Percentiles {
            count: latencies.count(),
            p50_ms: latencies.quantile_ms(0.5)?,
            p99_ms: latencies.quantile_ms(0.99)?,
            p999_ms: latencies.quantile_ms(0.999)?,
            max_ms: latencies.quantile_ms(1.0)?,
        })
    }

    /// One cell for each of [`LATENCY_COLUMNS`].
    pub(super) fn cells(&self) -> [String; 5] {
        let ms = |value: f64| format!("{value:.2}");
        [self.count.to_string(), ms(self.p50_ms), ms(self.p99_ms), ms(self.p999_ms), ms(self.max_ms)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::arguments::Workload;

    fn worker(started_ms: u64) -> WorkerResult {
        let workload = Workload { seconds: 3, warm_up_seconds: 1, ..Workload::default() };
        let mut worker = WorkerResult { started_ms, workload, ..WorkerResult::default() };
        worker.measurements.timeline =
            [1, 10, 20, 30, 2].map(|delivered| Second { delivered, ..Second::default() }).into();
        worker
    }

    #[test]
    fn throughput_covers_only_the_time_in_which_all_workers_measured() {
        for (second_start_ms, expected, warnings) in [
            (5_000, Some(Throughput { seconds: 3, mean: 40.0, low: 20, high: 60 }), 0),
            (6_100, Some(Throughput { seconds: 2, mean: 40.0, low: 30, high: 50 }), 1),
            (60_000, None, 1),
        ] {
            let workers = [worker(second_start_ms), worker(5_000)];
            let summary = Summary::of(&workers);
            assert_eq!((summary.deliveries_per_second, summary.warnings.len()), (expected, warnings));
        }
    }

    #[test]
    fn a_loss_or_an_error_of_any_worker_fails_the_run() {
        let mut workers = [worker(0), worker(0)];
        assert!(Summary::of(&workers).failures.is_empty());
        workers[0].measurements.record_error(&anyhow::anyhow!("disconnected"));
        workers[1].measurements.messages.lost = 1;
        assert_eq!(Summary::of(&workers).failures.len(), 2);
    }
}
