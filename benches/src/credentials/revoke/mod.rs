//! `revoq-bench revoke`: the time from a suspension until gates are shut and sockets are closed.

mod authority;
mod baseline;
mod fixture;
mod flood;
mod root;
mod single;

use anyhow::Result;
use clap::{Args, ValueEnum};
use revoq_mqtt::ReasonCode;
use serde::Serialize;

use crate::report::statistics::LatencySummary;
use crate::report::{Thresholds, print_runs, row};
use crate::system::machine::MachineInfo;

/// Options of `revoq-bench revoke`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct RevokeArguments {
    /// Suspend one certificate at a time, a whole authority, or the root of a small and of a large fleet.
    #[arg(long, value_enum, default_value_t = RevokeScenario::Single)]
    scenario: RevokeScenario,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Broker nodes.
    #[arg(long, default_value_t = 3)]
    brokers: usize,
    /// Live sessions, spread over the brokers.
    #[arg(long, default_value_t = 1_000)]
    sessions: usize,
    /// Certificates that the sessions use.
    #[arg(long, default_value_t = 1_000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    certificates: usize,
    /// For scenario root: registered certificates in the large fleet. The small fleet has --certificates.
    #[arg(long, default_value_t = 1_000_000)]
    registered: usize,
    /// For scenarios single and flood: certificates to suspend, one at a time [default: all].
    #[arg(long)]
    suspensions: Option<usize>,
    /// For scenario authority: sessions per broker, under another authority, that publish to themselves
    /// during the cut.
    #[arg(long, default_value_t = 20)]
    flows: usize,
    /// Milliseconds of traffic before and after the cut of scenario authority, and at saturation in scenario flood.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    traffic_ms: u64,
    /// Runs, each with a new cluster. For scenario root: suspensions in each of the two clusters.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// The target of the suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum RevokeScenario {
    /// One certificate at a time.
    Single,
    /// One certificate at a time, while persistent sessions receive messages at half the saturation rate.
    Flood,
    /// One authority with all its sessions.
    Authority,
    /// An external root with an intermediate and its registered certificates.
    Root,
}

/// Session counts at the end of a run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct SessionCutCounts {
    /// Sessions that ended after their certificate was suspended.
    cut: usize,
    /// Sessions that ended although their certificate was not suspended.
    wrongly_cut: usize,
    /// Sessions that stayed live although their certificate was suspended.
    wrongly_left: usize,
    /// Cut sessions that received DISCONNECT with reason code 0x98.
    told_why: usize,
}

/// Runs the scenario `--runs` times, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &RevokeArguments) -> Result<()> {
    anyhow::ensure!(arguments.runs > 0, "--runs must be at least 1");
    let machine = MachineInfo::read();
    println!("{machine}");
    println!(
        "{} replicas with fsync, {} brokers, {} sessions with {} certificates, \
         mutual TLS 1.3, MQTT 5.0, {} run(s)",
        arguments.replicas, arguments.brokers, arguments.sessions, arguments.certificates, arguments.runs
    );
    match arguments.scenario {
        RevokeScenario::Single | RevokeScenario::Flood => {
            let mut runs = Vec::new();
            for _ in 0..arguments.runs {
                runs.push(single::run(arguments).await?);
            }
            single::print(&runs);
            print_runs("revoke", &machine, arguments, (), &runs)?;
            arguments.thresholds.check(&single::thresholds(&runs))
        }
        RevokeScenario::Authority => {
            let mut runs = Vec::new();
            for _ in 0..arguments.runs {
                runs.push(authority::run(arguments).await?);
            }
            authority::print(&runs);
            print_runs("revoke", &machine, arguments, (), &runs)?;
            arguments.thresholds.check(&authority::thresholds(&runs))
        }
        RevokeScenario::Root => {
            let runs = root::run(arguments).await?;
            root::print(&runs);
            print_runs("revoke", &machine, arguments, (), &runs)
        }
    }
}

/// Prints the p50, p99 and maximum rows for one node.
fn node_rows<R>(name: &str, node: usize, runs: &[R], spread: impl Fn(&R) -> LatencySummary) {
    row(&format!("{name}, broker {}, p50", node + 1), runs, |run| spread(run).p50_us);
    row(&format!("{name}, broker {}, p99", node + 1), runs, |run| spread(run).p99_us);
    row(&format!("{name}, broker {}, max", node + 1), runs, |run| spread(run).max_us);
}

impl SessionCutCounts {
    /// Counts a session that ended after its certificate was suspended.
    fn count_cut(&mut self, reason: u8) {
        self.cut += 1;
        self.told_why += usize::from(reason == ReasonCode::AdministrativeAction as u8);
    }
}
