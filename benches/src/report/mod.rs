//! The output of a benchmark: progress, tables, plots, JSON and thresholds.

mod figures;
pub(crate) mod plot;
pub(crate) mod progress;
pub(crate) mod statistics;
mod thresholds;

use anyhow::Result;
use serde::Serialize;

use crate::system::machine::MachineInfo;
pub(crate) use figures::{Figures, repeat};
use statistics::MedianAndRange;
pub(crate) use thresholds::{CPU_RATIO_MAX, Limit, Thresholds, best_run};

#[derive(Serialize)]
struct JsonOutput<'a, P, D, R> {
    bench: &'a str,
    machine: &'a MachineInfo,
    parameters: &'a P,
    #[serde(flatten)]
    details: D,
    runs: &'a [R],
}

/// Prints the final JSON line of a benchmark. `details` is an object with further fields, or `()`.
pub(crate) fn print_runs(
    bench: &str,
    machine: &MachineInfo,
    parameters: &impl Serialize,
    details: impl Serialize,
    runs: &[impl Serialize],
) -> Result<()> {
    println!("{}", serde_json::to_string(&JsonOutput { bench, machine, parameters, details, runs })?);
    Ok(())
}

/// Prints the final JSON line of a benchmark, including each server's version.
pub(crate) fn print_json(
    bench: &str,
    machine: &MachineInfo,
    parameters: &impl Serialize,
    servers: &[(impl Serialize, &str)],
    runs: &[impl Serialize],
) -> Result<()> {
    print_runs(bench, machine, parameters, serde_json::json!({ "servers": servers }), runs)
}

/// Prints a table row with the median, minimum and maximum over the runs.
pub(crate) fn row<'a, R: 'a>(name: &str, runs: impl IntoIterator<Item = &'a R>, figure: impl Fn(&R) -> f64) {
    println!("  {name:<58} {}", MedianAndRange::of(runs.into_iter().map(figure)));
}
