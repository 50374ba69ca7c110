//! Named figures, for benchmarks that need no table of their own.

use std::num::NonZeroUsize;

use anyhow::Result;
use serde::Serialize;

use super::print_runs;
use super::statistics::{LatencySummary, MedianAndRange};
use crate::system::machine::MachineInfo;

/// The named figures of one run.
#[derive(Default)]
pub(crate) struct Figures(pub(crate) Vec<(String, f64)>);

impl Figures {
    pub(crate) fn add(&mut self, phase: &str, name: &str, value: f64) {
        self.0.push((format!("{phase}.{name}"), value));
    }

    pub(crate) fn add_latency(&mut self, phase: &str, latency: LatencySummary) {
        self.add(phase, "samples", latency.count as f64);
        for (name, us) in [("p50_ms", latency.p50_us), ("p99_ms", latency.p99_us), ("max_ms", latency.max_us)]
        {
            self.add(phase, name, us / 1e3);
        }
    }

    /// Summarizes a figure that the runs must have.
    pub(crate) fn summarize(runs: &[Figures], name: &str) -> MedianAndRange {
        MedianAndRange::of(Figures::values(runs, name))
    }

    /// Returns a figure's value in each run that has it.
    pub(crate) fn values(runs: &[Figures], name: &str) -> impl Iterator<Item = f64> {
        let all = runs.iter().flat_map(|run| &run.0);
        all.filter(move |(other, _)| other == name).map(|(_, value)| *value)
    }
}

impl Serialize for Figures {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().cloned())
    }
}

/// Repeats a measurement, then prints a table and a line of JSON.
pub(crate) async fn repeat(
    bench: &str,
    parameters: &impl Serialize,
    count: NonZeroUsize,
    measure: impl AsyncFn() -> Result<Figures>,
) -> Result<Vec<Figures>> {
    let machine = MachineInfo::read();
    println!("{machine}\n{}", serde_json::to_string(parameters)?);
    let mut runs = Vec::new();
    for _ in 0..count.get() {
        runs.push(Box::pin(measure()).await?);
    }
    println!("medians of the runs [lowest – highest]");
    for (name, _) in &runs[0].0 {
        println!("{name:<40} {:.2}", Figures::summarize(&runs, name));
    }
    print_runs(bench, &machine, parameters, (), &runs)?;
    Ok(runs)
}
