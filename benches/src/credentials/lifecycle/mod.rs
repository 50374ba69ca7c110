//! Benchmarks of large credential changes, and of suspensions while they run.

pub(crate) mod bulk;
pub(crate) mod crl;
mod fixture;
mod suspensions;

use std::num::NonZeroUsize;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::report::print_runs;
use crate::report::statistics::MedianAndRange;
use crate::system::machine::MachineInfo;

/// The options that these benchmarks share.
#[derive(Args, Clone, Copy, Debug, Serialize)]
struct CommonArguments {
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Broker nodes.
    #[arg(long, default_value = "3")]
    brokers: NonZeroUsize,
    /// Suspensions per second during each change.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    suspension_rate: u32,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
}

/// The named figures of one run.
#[derive(Default)]
struct Figures(Vec<(String, f64)>);

impl Figures {
    fn add(&mut self, phase: &str, name: &str, value: f64) {
        self.0.push((format!("{phase}.{name}"), value));
    }
}

impl Serialize for Figures {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().cloned())
    }
}

/// Repeats a measurement, then prints a table and a line of JSON.
async fn report(
    bench: &str,
    parameters: &impl Serialize,
    count: NonZeroUsize,
    measure: impl AsyncFn() -> Result<Figures>,
) -> Result<()> {
    let machine = MachineInfo::read();
    println!("{machine}\n{}", serde_json::to_string(parameters)?);
    let mut runs = Vec::new();
    for _ in 0..count.get() {
        runs.push(Box::pin(measure()).await?);
    }
    println!("medians of the runs [lowest – highest]");
    for (position, (name, _)) in runs[0].0.iter().enumerate() {
        println!("{name:<40} {:.2}", MedianAndRange::of(runs.iter().map(|run| run.0[position].1)));
    }
    print_runs(bench, &machine, parameters, (), &runs)
}
