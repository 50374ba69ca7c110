//! `revoq-bench consensus`: the cost of storing a message on the replicas.

mod load;
mod messages;
mod replicas;
mod run;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::report::{print_runs, row};
use crate::system::machine::MachineInfo;
use messages::MESSAGE_BYTES;
use run::{ConsensusRun, MESSAGES_MAX, ProposalLoadMode};

/// Options of `revoq-bench consensus`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct ConsensusArguments {
    /// Messages per log entry. Each value is measured in turn, at the highest rate that the replicas accept.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256, 1_024])]
    messages: Vec<usize>,
    /// Use a fixed rate in messages per second instead. Each entry holds the messages that have arrived.
    #[arg(long)]
    rate: Option<usize>,
    /// Minimum interval between two entries, in milliseconds.
    #[arg(long, default_value_t = 0)]
    gap_ms: u64,
    /// Maximum number of entries in flight.
    #[arg(long, default_value_t = 4)]
    in_flight: usize,
    /// Sessions that receive the messages in turn. Each reports its finished messages five times per second.
    #[arg(long, default_value_t = 1_000)]
    sessions: usize,
    /// Read rows before writing them, as a state machine that validates commands must.
    #[arg(long)]
    reads: bool,
    /// Threads per replica.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Warm-up time before each measurement, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    warm_ms: u64,
    /// Repetitions of each measurement.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Directory for the stores; by default the temporary directory. Use a disk, not an in-memory file
    /// system.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// Measures each entry size or the fixed rate, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &ConsensusArguments) -> Result<()> {
    for (name, value) in [
        ("runs", arguments.runs),
        ("sessions", arguments.sessions),
        ("in-flight", arguments.in_flight),
        ("threads", arguments.threads),
        ("rate", arguments.rate.unwrap_or(1)),
    ] {
        ensure!(value > 0, "--{name} must be at least 1");
    }
    ensure!(arguments.seconds > 0, "--seconds must be at least 1");
    let fits = |messages: &usize| (1..=MESSAGES_MAX).contains(messages);
    ensure!(arguments.messages.iter().all(fits), "--messages must be from 1 to {MESSAGES_MAX}");
    let machine = MachineInfo::read();
    println!("{machine}");
    println!(
        "three replicas in one process, each with its own store and fsync; \
         messages of {MESSAGE_BYTES} bytes, stored, finished and deleted; \
         {} sessions, {} entries in flight, {} run(s) of {} s",
        arguments.sessions, arguments.in_flight, arguments.runs, arguments.seconds
    );
    println!("medians of the runs [lowest – highest]");
    let paces: Vec<ProposalLoadMode> = match arguments.rate {
        Some(rate) => vec![ProposalLoadMode::Steady(rate)],
        None => arguments.messages.iter().copied().map(ProposalLoadMode::Full).collect(),
    };
    let folder = arguments.folder.clone().unwrap_or_else(std::env::temp_dir);
    let mut runs = Vec::new();
    for pace in paces {
        let first = runs.len();
        for _ in 0..arguments.runs {
            let stores = tempfile::tempdir_in(&folder)?;
            runs.push(Box::pin(run::run(arguments, pace, stores.path())).await?);
        }
        print(pace, &runs[first..]);
    }
    print_runs("consensus", &machine, arguments, (), &runs)
}

fn print(pace: ProposalLoadMode, runs: &[ConsensusRun]) {
    match pace {
        ProposalLoadMode::Full(messages) => println!("{messages} message(s) per entry"),
        ProposalLoadMode::Steady(rate) => println!("{rate} messages per second"),
    }

    row("messages per second", runs, |run| run.messages_per_s);
    row("entries per second", runs, |run| run.entries_per_s);
    row("CPU per message, µs", runs, |run| run.cpu_us);
    row("latency until applied, ms, p50", runs, |run| run.latency.p50_us / 1e3);
    row("latency until applied, ms, p99", runs, |run| run.latency.p99_us / 1e3);
}
