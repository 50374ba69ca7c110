//! `revoq-bench storm`: kills a broker node whose clients have persistent sessions and wills.
//!
//! The clients all reconnect to the other nodes at once, and subscribe again. Meanwhile a backend receives
//! their wills, and other devices are suspended.

mod run;
mod suspensions;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use serde::Serialize;

use crate::report::{print_json, row};
use crate::servers::{ClusterSize, ReleaseCluster, broker_binary};
use crate::system::machine::{MachineInfo, raise_file_limit};
use run::StormRun;

/// Options of `revoq-bench storm`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct StormArguments {
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Broker nodes, including the one that is killed.
    #[arg(long, default_value_t = 3)]
    brokers: usize,
    /// Sessions on the node that is killed. Each needs a file descriptor.
    #[arg(long, default_value_t = 50_000)]
    sessions: usize,
    /// Certificates that the sessions share; by default each has its own. Fewer shorten the setup, but also
    /// save the nodes verifications and lookups.
    #[arg(long)]
    certificates: Option<usize>,
    /// The maximum number of suspensions. Each cuts one additional session on every live node.
    #[arg(long, default_value_t = 500)]
    suspensions: usize,
    /// The interval between suspensions, in milliseconds.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    suspend_every_ms: u32,
    /// The time limit for each step of the setup and for the storm, in seconds.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..))]
    timeout_s: u32,
    /// Repetitions of the measurement, each on a new cluster.
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

impl StormArguments {
    fn check(&self) -> Result<()> {
        ensure!([1, 3, 5].contains(&self.replicas), "--replicas must be 1, 3 or 5");
        ensure!(self.brokers >= 2, "--brokers must be at least 2, because one node is killed");
        ensure!(
            self.runs > 0 && self.sessions > 0 && self.suspensions > 0,
            "--runs, --sessions and --suspensions must be at least 1"
        );
        ensure!(
            (1..=self.sessions).contains(&self.certificates()),
            "--certificates must be from 1 to --sessions"
        );
        let connections = self.suspensions.saturating_mul(self.brokers - 1).saturating_add(self.sessions);
        raise_file_limit(connections, "--sessions and --suspensions")
    }

    fn certificates(&self) -> usize {
        self.certificates.unwrap_or(self.sessions)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_s.into())
    }
}

/// Runs the storms, then prints a table and a line of JSON. A run that fails does not stop the others.
pub(crate) async fn run(arguments: &StormArguments) -> Result<()> {
    arguments.check()?;
    let machine = MachineInfo::read();
    let broker = broker_binary(arguments.binaries.as_deref())?;
    let StormArguments { replicas, brokers, sessions, suspend_every_ms, .. } = *arguments;
    println!(
        "{machine}\n{replicas} replica(s), {brokers} broker nodes; {sessions} sessions with {} certificates, \
         MQTT 5.0, full TLS 1.3 handshakes; a suspension every {suspend_every_ms} ms",
        arguments.certificates()
    );
    let mut runs = Vec::new();
    let mut version = String::new();
    let mut failed = 0;
    for round in 1..=arguments.runs {
        let attempt = async {
            let size = ClusterSize { replicas, nodes: brokers };
            let cluster = ReleaseCluster::start_with_message_log(&broker, size).await?;
            cluster.version().clone_into(&mut version);
            println!("run {round}: {version} ({})", broker.display());
            let run = run::measure(arguments, cluster).await?;
            let checked = run.check(sessions);
            runs.push(run);
            checked
        };
        if let Err(error) = Box::pin(attempt).await {
            println!("  FAILED: run {round}: {error:#}");
            failed += 1;
        }
    }
    print_summary(&runs);
    print_json("storm", &machine, arguments, &[("revoq", &*version)], &runs)?;
    ensure!(failed == 0, "{failed} of {} run(s) failed", arguments.runs);
    Ok(())
}

fn print_summary(runs: &[StormRun]) {
    let complete: Vec<&StormRun> = runs.iter().filter(|run| run.all_served_s.is_some()).collect();
    if complete.is_empty() {
        return;
    }
    println!("medians of the {} run(s) that served all sessions [lowest – highest]", complete.len());
    row("kill → all sessions served, s", &complete, |run| run.kill_to_served.max_us / 1e6);
    row("suspension → cut on all live nodes, ms, p50", &complete, |run| run.suspensions.cut.p50_us / 1e3);
    row("suspension → cut on all live nodes, ms, p99", &complete, |run| run.suspensions.cut.p99_us / 1e3);
    row("suspension → sockets closed, ms, p99", &complete, |run| run.suspensions.closed.p99_us / 1e3);
}
