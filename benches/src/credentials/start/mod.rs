//! `revoq-bench start`: start times, memory and the first page of lists, with many certificates.

mod certificates;
mod console;
mod directory;
mod fill;
mod pages;
mod run;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use crate::report::{Thresholds, best_run, print_runs, row};
use crate::system::machine::MachineInfo;
pub(crate) use certificates::{FleetSize, fingerprint};
pub(crate) use directory::prepare;
use run::{BrokerStart, StartRun};

const READY_MS_MAX: f64 = 5_000.0;
const PAGE_MS_MAX: f64 = 1_000.0;

/// Options of `revoq-bench start`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct StartArguments {
    /// Certificates that the control plane has issued. Generating a million needs about 1 GB of memory.
    #[arg(long, default_value_t = 1_000_000)]
    certificates: usize,
    /// How many of the certificates are suspended.
    #[arg(long, default_value_t = 10_000)]
    denied: usize,
    /// Revoke the denied certificates instead of suspending them.
    #[arg(long)]
    revoke: bool,
    /// Keep the cluster in this directory, and reuse it if it is already filled [default: a temporary one].
    #[arg(long)]
    data: Option<PathBuf>,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Sequential suspensions to measure once the broker is ready.
    #[arg(long, default_value_t = 200)]
    suspensions: usize,
    /// Brokers to start, one at a time, each after restarting a replica.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

impl StartArguments {
    fn size(&self) -> FleetSize {
        FleetSize { certificates: self.certificates, denied: self.denied, revoke: self.revoke }
    }
}

/// Generates the state once and measures each run against it, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &StartArguments) -> Result<()> {
    let StartArguments { certificates, denied, replicas, runs, .. } = *arguments;
    for (flag, value) in [("--runs", runs), ("--replicas", replicas), ("--certificates", certificates)] {
        ensure!(value > 0, "{flag} must be at least 1");
    }
    ensure!(denied <= certificates, "--denied must not exceed --certificates");
    let machine = MachineInfo::read();
    println!("{machine}");
    let state = if arguments.revoke { "revoked" } else { "suspended" };
    println!(
        "{replicas} replicas with fsync, each a process; {certificates} certificates, {denied} of them {state}; \
         {runs} broker(s), each a separate process that joins with a token"
    );
    let temporary = tempfile::tempdir()?;
    let directory = arguments.data.as_deref().unwrap_or(temporary.path());
    let filled = Box::pin(prepare(directory, arguments.size())).await;
    let filled = filled.with_context(|| format!("preparing the directory {}", directory.display()))?;
    println!("filled in {:.1} s: {}", filled.added_s + filled.denied_s, fill::METHOD);
    let baseline = Box::pin(run::baseline()).await?;
    let mut cluster = directory::open(Some(directory), replicas).await?;
    let mut results = Vec::new();
    for n in 0..runs {
        results.push(Box::pin(run::run(&mut cluster, arguments, n)).await?);
    }
    let files = cluster.replica_data(0).join("state/rocksdb").read_dir()?;
    // A compaction may delete a file after it is listed.
    let store_bytes: u64 = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum();
    for n in 0..replicas {
        cluster.terminate_replica(n).await?;
    }
    println!("credential store of one replica: {} MiB", store_bytes >> 20);
    print_table(&results, &baseline);
    let details = json!({"filled": filled, "fill_method": fill::METHOD, "store_bytes": store_bytes, "baseline": baseline});
    print_runs("start", &machine, arguments, details, &results)?;
    let slowest = results.iter().map(|run| run.broker.ready_ms).fold(0.0, f64::max);
    let slowest_page = |run: &StartRun| {
        let first_pages = run.pages.iter().filter(|page| !page.name.ends_with(pages::WHOLE_SCAN));
        first_pages.map(|page| page.ms).fold(0.0, f64::max)
    };
    let mut limits = vec![("slowest start of a broker node, ms".to_owned(), slowest, READY_MS_MAX)];
    limits.extend(best_run("slowest first page, ms", results.iter().map(slowest_page), PAGE_MS_MAX));
    arguments.thresholds.check(&limits)
}

fn print_table(runs: &[StartRun], baseline: &BrokerStart) {
    let empty = &baseline.memory;
    println!(
        "medians of the runs [lowest – highest]; restarts are graceful and keep the kernel's page cache"
    );
    row("replica: process started → serving, ms", runs, |run| run.replica_start_ms);
    row("replica: memory, MiB", runs, |run| run.replica.memory_mib);
    row("replica: peak memory, including the binary, MiB", runs, |run| run.replica.peak_mib);
    row("broker: process started → joined, ms", runs, |run| run.broker.member_ms);
    row("broker: process started → ready, ms", runs, |run| run.broker.ready_ms);
    row("broker: certificates in the denied set", runs, |run| run.broker.denied);
    row("broker: memory, MiB", runs, |run| run.broker.memory.memory_mib);
    row("broker: memory above a broker without denials, MiB", runs, |run| {
        run.broker.memory.memory_mib - empty.memory_mib
    });
    row("broker: peak above a broker without denials, MiB", runs, |run| {
        run.broker.memory.peak_mib - empty.peak_mib
    });
    row("commit → ack of a suspension, µs, p50", runs, |run| run.commit_to_ack.p50_us);
    row("commit → ack of a suspension, µs, p99", runs, |run| run.commit_to_ack.p99_us);
    println!(
        "first pages, ms: once after each restart, in this order; up to {} rows by gRPC",
        pages::PAGE_SIZE
    );
    for (at, page) in runs[0].pages.iter().enumerate() {
        row(&page.name, runs, |run| run.pages[at].ms);
    }
}
