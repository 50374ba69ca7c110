//! `revoq-bench watch`: the time from a commit to the last ack of many brokers.
//!
//! Also measures their load on the replicas, and the effects of stalled brokers and of mass reconnects.

mod events;
mod fixture;
mod memory;
mod pool;
mod report;
mod run;
pub(crate) mod watchers;

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::report::{Thresholds, print_runs};
use crate::system::machine::MachineInfo;

/// Options of `revoq-bench watch`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct WatchArguments {
    /// Simulated brokers that watch the control plane.
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// How many of the brokers are slow: they stop reading for a while.
    #[arg(long, default_value_t = 100)]
    slow: usize,
    /// Processes for the brokers that are not slow.
    #[arg(long, default_value_t = 2)]
    processes: usize,
    /// Events at the steady rate, each a suspension or reactivation of one certificate, with its fence.
    #[arg(long, default_value_t = 1_000)]
    events: usize,
    /// Events per second.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Seconds for which the slow brokers stop reading.
    #[arg(long, default_value_t = 8)]
    slow_s: u64,
    /// Events to commit while the slow brokers stall long enough to be disconnected; use more than
    /// --changes-kept. 0 skips this phase.
    #[arg(long, default_value_t = 6_000)]
    burst: usize,
    /// The replicas' `limits.changes_kept`: how many changes are retained on disk for watchers.
    #[arg(long, default_value_t = 4_000)]
    changes_kept: u64,
    /// The replicas' `limits.changes_in_memory`: how many changes are retained in memory for watchers.
    #[arg(long, default_value_t = 2_000)]
    changes_in_memory: usize,
    /// Idle time before memory usage and CPU time are read, in milliseconds.
    #[arg(long, default_value_t = 3_000)]
    settle_ms: u64,
    /// Runs, each with a new cluster.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The directory with `revoq-control` and `revoq-broker` [default: that of this binary].
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Simulate broker nodes of release 0.6.0, which connect to only one replica.
    #[arg(long, requires = "binaries")]
    no_notices: bool,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// Runs the benchmark `--runs` times, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &WatchArguments) -> Result<()> {
    anyhow::ensure!(arguments.runs > 0, "--runs must be at least 1");
    anyhow::ensure!(arguments.slow < arguments.watchers, "--slow must be less than --watchers");
    let machine = MachineInfo::read();
    println!("{machine}");
    println!(
        "3 replicas with fsync, each a process; {} brokers that only watch, gRPC over mutual TLS 1.3, in {} processes on \
         the same machine; {} events at {}/s; {} run(s)",
        arguments.watchers,
        arguments.processes + usize::from(arguments.slow > 0),
        arguments.events,
        arguments.rate,
        arguments.runs
    );
    let mut runs = Vec::new();
    for _ in 0..arguments.runs {
        runs.push(Box::pin(run::run(arguments)).await?);
    }
    report::print(&runs);
    print_runs("watch", &machine, arguments, (), &runs)?;
    let phases = || runs.iter().flat_map(|run| run.beside_slow.iter().chain([&run.steady]));
    let lapsed: u64 = phases().map(|phase| phase.lapsed).sum();
    let faults: u64 = phases().map(|phase| phase.missed + phase.repeated + phase.failed).sum();
    arguments.thresholds.check(&[
        ("expired leases of brokers that are not slow", lapsed as f64, 0.0),
        ("events missed, repeated or failed", faults as f64, 0.0),
    ])
}
