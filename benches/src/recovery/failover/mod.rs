//! `failover`: how long clients and administrators wait while a replica fails.

mod faults;
mod leader;
mod probes;
mod table;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::Serialize;

use crate::report::{Thresholds, print_runs};
use crate::servers::{broker_binary, first_line};
use crate::system::machine::MachineInfo;
use faults::Fault;

/// The names of the releases in the output. Thresholds apply only to the current one.
const CURRENT: &str = "current";
const BESIDE: &str = "beside";

#[derive(clap::Args, Serialize)]
pub(crate) struct FailoverArguments {
    /// The directory with revoq-control and revoq-broker. The default is the directory of this binary.
    #[arg(long)]
    binaries: Option<PathBuf>,
    /// A directory with the binaries of another release, which takes turns in the scenarios roles and crash.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// The scenarios to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Scenario::value_variants().to_vec())]
    scenarios: Vec<Scenario>,
    /// For scenario roles: the faults to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    faults: Vec<Fault>,
    /// For scenario roles: how often each fault is measured per release, each time in a new cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// For scenario crash: the number of crashes per release, each in a new cluster.
    #[arg(long, default_value_t = 11, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Scenario {
    /// The longest waits while a replica in each role is killed or frozen, and after a quorum returns.
    Roles,
    /// The time to the first commit and PUBACK after the leader of both Raft groups is killed.
    Crash,
    /// The longest waits while that leader's disk hangs.
    Disk,
}

/// The binaries of one release.
struct Release {
    name: &'static str,
    broker: PathBuf,
    version: String,
}

impl Release {
    async fn find(name: &'static str, directory: Option<&Path>) -> Result<Release> {
        let broker = broker_binary(directory)?;
        let version = first_line(&broker, &["--version"]).await?;
        let version = version.with_context(|| format!("{} does not exist", broker.display()))?;
        Ok(Release { name, broker, version })
    }
}

/// Prints a summary and a line of JSON. Fails if this build exceeds a threshold.
pub(crate) async fn run(arguments: &FailoverArguments) -> Result<()> {
    let machine = MachineInfo::read();
    println!("{machine}");
    let mut releases = vec![Release::find(CURRENT, arguments.binaries.as_deref()).await?];
    if let Some(directory) = &arguments.beside {
        releases.push(Release::find(BESIDE, Some(directory)).await?);
    }
    // First, so that a missing compiler fails at once.
    let mut disks = None;
    if arguments.scenarios.contains(&Scenario::Disk) {
        disks = Some(leader::with_slow_fsync(&releases[0].broker).await?);
    }
    let mut limits = Vec::new();
    let mut faults = Vec::new();
    if arguments.scenarios.contains(&Scenario::Roles) {
        faults = table::measure(&releases, &arguments.faults, arguments.rounds).await?;
        table::print(&releases, &arguments.faults, &faults);
        limits = table::limits(&arguments.faults, &faults);
    }
    let mut runs = Vec::new();
    if arguments.scenarios.contains(&Scenario::Crash) {
        limits.extend(leader::crashes(&releases, arguments.runs, &mut runs).await?);
    }
    if let Some(disks) = &disks {
        limits.push(leader::hanging_disk(disks.path(), &mut runs).await?);
    }
    let servers: Vec<_> = releases.iter().map(|release| (release.name, &release.version)).collect();
    let details = serde_json::json!({ "servers": servers, "faults": faults });
    print_runs("failover", &machine, arguments, details, &runs)?;
    Thresholds::ALWAYS.check(&limits)
}
