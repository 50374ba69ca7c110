//! `revoq-bench sessions`: the cost of persistent sessions with `sessions = replicated`.

mod claims;
pub(crate) mod commands;
mod delivery;
mod fan_out;
mod log_client;
mod offline;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, broker_binary};
use crate::system::machine::MachineInfo;

/// Options of `revoq-bench sessions`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct SessionsArguments {
    /// The scenario to measure.
    #[arg(long, value_enum, default_value_t = SessionsScenario::Pairs)]
    scenario: SessionsScenario,
    /// Replicas of the control plane: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Worker threads per broker node; by default one per CPU.
    #[arg(long)]
    worker_threads: Option<usize>,
    /// Number of clients. The default is 100000 for fan-out, 20000 for claims and 1000000 for offline.
    #[arg(long)]
    sessions: Option<usize>,
    /// For scenario pairs: publishers, each with its own subscriber.
    #[arg(long, default_value_t = 200)]
    pairs: usize,
    /// For scenario pairs: maximum number of messages in flight per publisher.
    #[arg(long, default_value_t = 40)]
    window: usize,
    /// For scenarios pairs, fan-out and retained: payload size in bytes, at least 20.
    #[arg(long, default_value_t = 100)]
    payload: usize,
    /// For scenario pairs: warm-up time before each measurement, in milliseconds.
    #[arg(long, default_value_t = 2_000)]
    warm_ms: u64,
    /// For scenario pairs: duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// For scenario retained: number of retained messages.
    #[arg(long, default_value_t = 50_000)]
    retained: usize,
    /// For scenarios pairs and retained: the `revoq-broker` binary of another release, to measure for
    /// comparison. That release's `revoq-control` must be in the same directory.
    #[arg(long, value_name = "BINARY")]
    beside: Option<PathBuf>,
    /// For scenarios pairs and retained: skip the comparison with mosquitto.
    #[arg(long)]
    alone: bool,
    /// Repetitions of the measurement.
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

/// A scenario to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum SessionsScenario {
    /// QoS 1 messages, each to a connected client with a persistent session.
    Pairs,
    /// One message to many offline sessions.
    FanOut,
    /// Clients that connect with a persistent session.
    Claims,
    /// Memory usage and restart time with many offline sessions.
    Offline,
    /// Retained messages to a new persistent QoS 1 subscriber.
    Retained,
}

/// Runs the scenario, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &SessionsArguments) -> Result<()> {
    ensure!(arguments.runs > 0, "--runs must be at least 1");
    let machine = MachineInfo::read();
    println!("{machine}");
    match arguments.scenario {
        SessionsScenario::Pairs => Box::pin(delivery::pairs(arguments, &machine)).await,
        SessionsScenario::FanOut => fan_out::run(arguments, &machine),
        SessionsScenario::Retained => Box::pin(delivery::retained(arguments, &machine)).await,
        SessionsScenario::Claims => Box::pin(claims::run(arguments, &machine)).await,
        SessionsScenario::Offline => Box::pin(offline::run(arguments, &machine)).await,
    }
}

impl SessionsArguments {
    fn size(&self) -> ClusterSize {
        ClusterSize { replicas: self.replicas, nodes: 2 }
    }

    async fn start_cluster(&self) -> Result<ReleaseCluster> {
        let options = ClusterOptions { worker_threads: self.worker_threads, ..Default::default() };
        ReleaseCluster::start_with(&broker_binary(None)?, self.size(), options).await
    }
}
