//! Measures connecting to persistent sessions. CONNACK waits for each session's claim in the message log.

use anyhow::{Result, ensure};
use serde::Serialize;

use super::SessionsArguments;
use super::log_client::LogClient;
use crate::report::{print_json, row};
use crate::system::machine::MachineInfo;
use crate::system::usage::UsageMeter;

/// The default number of clients.
const SESSIONS: usize = 20_000;

/// The results of one round.
#[derive(Debug, Serialize)]
struct ClientIdClaimResults {
    /// Claims of new sessions.
    new: ClaimThroughput,
    /// Claims of resumed sessions.
    again: ClaimThroughput,
}

/// The rate and cost of claims, each followed by a disconnect.
#[derive(Debug, Serialize)]
struct ClaimThroughput {
    per_s: f64,
    /// CPU time per claim of all replicas and broker nodes, in microseconds.
    cpu_us: f64,
}

pub(super) async fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    let SessionsArguments { replicas, runs, .. } = arguments;
    let sessions = arguments.sessions.unwrap_or(SESSIONS);
    ensure!(sessions > 0, "--sessions must be at least 1");
    println!(
        "{replicas} replicas with fsync; {sessions} clients connect and disconnect, \
         without sockets or handshakes; {runs} run(s)"
    );
    let cluster = arguments.start_cluster().await?;
    let (_, mut log_client) = LogClient::join(&cluster).await?;
    let processes = cluster.processes();
    let mut all = Vec::new();
    for round in 0..*runs {
        let mut claim = async || {
            let servers = UsageMeter::start(&processes)?;
            let time =
                log_client.connect_and_disconnect(round * sessions..(round + 1) * sessions, false).await?;
            let count = sessions as f64;
            let cpu_us = servers.read()?.cpu_us();
            anyhow::Ok(ClaimThroughput { per_s: count / time.as_secs_f64(), cpu_us: cpu_us / count })
        };
        all.push(ClientIdClaimResults { new: claim().await?, again: claim().await? });
    }
    println!("medians of the runs [lowest – highest]");
    row("new sessions per second", &all, |run| run.new.per_s);
    row("CPU per new session, µs", &all, |run| run.new.cpu_us);
    row("resumed sessions per second", &all, |run| run.again.per_s);
    row("CPU per resumed session, µs", &all, |run| run.again.cpu_us);
    let versions = [("revoq", cluster.version())];
    print_json("sessions", machine, arguments, &versions, &all)?;
    cluster.stop().await
}
