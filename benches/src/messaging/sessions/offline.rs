//! Measures the memory usage of offline sessions, and how long a replica takes to restart with them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use revoq_message_log::Position;
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1;
use revoq_proto::v1::messages_client::MessagesClient;
use serde::Serialize;

use super::SessionsArguments;
use super::log_client::LogClient;
use crate::report::{print_json, row};
use crate::servers::ReleaseCluster;
use crate::servers::admin::TENANT;
use crate::system::machine::MachineInfo;
use crate::system::usage::ResourceUsage;

/// The default number of clients.
const SESSIONS: usize = 1_000_000;
/// Idle time before memory usage is read.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The results of one restart.
#[derive(Debug, Serialize)]
struct RestartResults {
    /// Time from process start until the replica serves all of its previous state.
    seconds: f64,
    /// Private resident memory per session, in bytes.
    memory: f64,
}

/// The results of a run. Memory is the increase over the same process without sessions.
#[derive(Debug, Serialize)]
struct OfflineSessionsRun {
    sessions: usize,
    filled_s: f64,
    /// Bytes per session on the broker node that uses the most.
    node_memory: f64,
    /// Bytes per session on the replica that uses the most.
    replica_memory: f64,
    restarts: Vec<RestartResults>,
}

pub(super) async fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    let SessionsArguments { replicas, runs, .. } = arguments;
    let sessions = arguments.sessions.unwrap_or(SESSIONS);
    ensure!(*replicas > 1, "--replicas must be more than 1, because the scenario restarts a replica");
    println!("{replicas} replicas with fsync, 2 broker nodes; {sessions} sessions, each with its own filter");
    let mut cluster = arguments.start_cluster().await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let before = memory(&cluster.replica_processes())?;
    let nodes = memory(&cluster.node_processes())?;
    let (tls, mut log_client) = LogClient::join(&cluster).await?;
    let filled_s = log_client.connect_and_disconnect(0..sessions, true).await?.as_secs_f64();
    tokio::time::sleep(SETTLE_TIME).await;
    let more = |now: Vec<f64>, before: &[f64]| {
        let each = now.iter().zip(before).map(|(now, before)| (now - before) / sessions as f64);
        each.fold(0.0, f64::max)
    };
    let node_memory = more(memory(&cluster.node_processes())?, &nodes);
    let replica_memory = more(memory(&cluster.replica_processes())?, &before);
    println!("sessions created in {filled_s:.0} s");
    println!("  broker node memory per session, bytes                {node_memory:.0}");
    println!("  replica memory per session, bytes                    {replica_memory:.0}");
    let last = log_client.last;
    let mut restarts = Vec::new();
    drop(log_client);
    for n in 0..*runs {
        let n = n % replicas;
        let seconds = restart(&mut cluster, n, &tls, last).await?;
        let now = memory(&cluster.replica_processes())?;
        restarts.push(RestartResults { seconds, memory: (now[n] - before[n]) / sessions as f64 });
    }
    println!("a replica is killed and restarted; medians of the runs [lowest – highest]");
    row("time until it serves all sessions, s", &restarts, |run| run.seconds);
    row("memory per session after the restart, bytes", &restarts, |run| run.memory);
    let filled = OfflineSessionsRun { sessions, filled_s, node_memory, replica_memory, restarts };
    print_json("sessions", machine, arguments, &[("revoq", cluster.version())], &[filled])?;
    cluster.stop().await
}

fn memory(processes: &[u32]) -> Result<Vec<f64>> {
    processes.iter().map(|process| Ok(ResourceUsage::of(*process)?.memory as f64)).collect()
}

/// Kills and restarts a replica. Returns the seconds until it has caught up to `last`.
async fn restart(cluster: &mut ReleaseCluster, n: usize, tls: &Tls, last: Position) -> Result<f64> {
    cluster.kill_replica(n).await?;
    let begun = Instant::now();
    cluster.spawn_replica(n)?;
    let replica = endpoint(&cluster.bundle.endpoints[n], tls, Options::default())?.connect_lazy();
    loop {
        let request = v1::RetainedRequest {
            tenant: TENANT.into(),
            filter: "none".into(),
            at_least: last.0,
            messages_max: 1,
            ..v1::RetainedRequest::default()
        };
        match MessagesClient::new(replica.clone()).retained(request).await {
            Ok(_) => return Ok(begun.elapsed().as_secs_f64()),
            Err(status) if begun.elapsed() > CATCH_UP_TIMEOUT => {
                return Err(status).context("the restarted replica did not catch up in time");
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
