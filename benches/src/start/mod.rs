//! `revoq-bench start`: the time from a broker's process start until it is ready, with many certificates.

mod run;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::machine::MachineInfo;
use crate::replica::{ChangeRetention, ReplicaCluster, StateGenerationRequest, StateGenerationTimings};
use crate::statistics::MedianAndRange;

/// Options of `revoq-bench start`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct StartArguments {
    /// Certificates that the control plane has issued.
    #[arg(long, default_value_t = 1_000_000)]
    certificates: usize,
    /// How many of the certificates are suspended.
    #[arg(long, default_value_t = 10_000)]
    denied: usize,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Sequential suspensions to measure once the broker is ready.
    #[arg(long, default_value_t = 200)]
    suspensions: usize,
    /// Brokers to start, one at a time.
    #[arg(long, default_value_t = 5)]
    runs: usize,
}

/// The JSON output.
#[derive(Serialize)]
struct StartJsonOutput<'a> {
    bench: &'static str,
    machine: &'a MachineInfo,
    parameters: &'a StartArguments,
    filled: StateGenerationTimings,
    runs: &'a [run::BrokerStartRun],
}

/// Generates the state once and starts each broker against it, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &StartArguments) -> Result<()> {
    anyhow::ensure!(arguments.runs > 0, "--runs must be at least 1");
    anyhow::ensure!(arguments.denied <= arguments.certificates, "--denied must not exceed --certificates");
    let machine = MachineInfo::read();
    println!("{machine}");
    println!(
        "{} replicas with fsync, each a process; {} certificates, {} of them suspended; \
         {} broker(s), each a separate process that joins with a token",
        arguments.replicas, arguments.certificates, arguments.denied, arguments.runs
    );
    let mut cluster = ReplicaCluster::start(arguments.replicas, ChangeRetention::default()).await?;
    let fill = StateGenerationRequest { certificates: arguments.certificates, denied: arguments.denied };
    let filled = cluster.leader_process().await?.fill(fill).await?;
    println!("added in {:.1} s, suspended in {:.1} s", filled.added_s, filled.denied_s);
    let mut runs = Vec::new();
    for n in 0..arguments.runs {
        runs.push(Box::pin(run::run(&mut cluster, arguments, n)).await?);
    }
    cluster.stop().await?;
    println!("medians of the runs [lowest – highest]");
    row("process started → joined, ms", &runs, |run| run.member_ms);
    row("process started → ready, ms", &runs, |run| run.ready_ms);
    row("certificates in the broker's denied set", &runs, |run| run.denied);
    row("memory of the broker, MiB", &runs, |run| run.memory_mib);
    row("commit → ack of a suspension, µs, p50", &runs, |run| run.commit_to_ack.p50_us);
    row("commit → ack of a suspension, µs, p99", &runs, |run| run.commit_to_ack.p99_us);
    let line =
        StartJsonOutput { bench: "start", machine: &machine, parameters: arguments, filled, runs: &runs };
    println!("{}", serde_json::to_string(&line)?);
    Ok(())
}

fn row(name: &str, runs: &[run::BrokerStartRun], figure: impl Fn(&run::BrokerStartRun) -> f64) {
    println!("{name:<60} {}", MedianAndRange::of(runs.iter().map(figure)));
}
