//! Measures the memory usage of offline sessions, and how long a replica takes to restart with them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use revoq_message_log::Position;
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1;
use revoq_proto::v1::messages_client::MessagesClient;
use serde::Serialize;

use super::scene::Scene;
use super::{Arguments, print_line, row};
use crate::machine::Machine;
use crate::replica::TENANT;
use crate::usage::Usage;

/// The default number of clients.
const SESSIONS: usize = 1_000_000;
/// Idle time before memory usage is read.
const SETTLE: Duration = Duration::from_secs(3);
const SERVES_WITHIN: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The results of one restart.
#[derive(Debug, Serialize)]
struct Started {
    /// Time from process start until the replica serves all of its previous state.
    seconds: f64,
    /// Private resident memory per session, in bytes.
    memory: f64,
}

/// The results of a run. Memory is the increase over the same process without sessions.
#[derive(Debug, Serialize)]
struct Filled {
    sessions: usize,
    filled_s: f64,
    /// Bytes per session on the broker node that uses the most.
    node_memory: f64,
    /// Bytes per session on the replica that uses the most.
    replica_memory: f64,
    restarts: Vec<Started>,
}

pub(super) async fn run(arguments: &Arguments, machine: &Machine) -> Result<()> {
    let Arguments { replicas, runs, .. } = arguments;
    let sessions = arguments.sessions.unwrap_or(SESSIONS);
    ensure!(*replicas > 1, "--replicas must be more than 1, because the scenario restarts a replica");
    println!(
        "{replicas} replicas with fsync, 2 broker nodes; {sessions} sessions, each with its own filter"
    );
    let mut scene = Scene::start(arguments).await?;
    tokio::time::sleep(SETTLE).await;
    let (before, nodes) = (memory(&scene.replicas())?, memory(&scene.nodes())?);
    let (tls, mut gateway) = scene.gateway().await?;
    let filled_s = gateway.visit(0..sessions, true).await?.as_secs_f64();
    tokio::time::sleep(SETTLE).await;
    let more = |now: Vec<f64>, before: &[f64]| {
        let each = now.iter().zip(before).map(|(now, before)| (now - before) / sessions as f64);
        each.fold(0.0, f64::max)
    };
    let node_memory = more(memory(&scene.nodes())?, &nodes);
    let replica_memory = more(memory(&scene.replicas())?, &before);
    println!("sessions created in {filled_s:.0} s");
    println!("  broker node memory per session, bytes                {node_memory:.0}");
    println!("  replica memory per session, bytes                    {replica_memory:.0}");
    let (last, mut restarts) = (gateway.last, Vec::new());
    drop(gateway);
    for n in 0..*runs {
        let n = n % replicas;
        let seconds = restart(&mut scene, n, &tls, last).await?;
        let now = memory(&scene.replicas())?;
        restarts.push(Started { seconds, memory: (now[n] - before[n]) / sessions as f64 });
    }
    println!("a replica is killed and restarted; medians of the runs [lowest – highest]");
    row("time until it serves all sessions, s", &restarts, |run| run.seconds);
    row("memory per session after the restart, bytes", &restarts, |run| run.memory);
    let filled = Filled { sessions, filled_s, node_memory, replica_memory, restarts };
    print_line("sessions", machine, arguments, &[("revoq", scene.site.version())], &[filled])?;
    scene.site.stop().await
}

fn memory(processes: &[u32]) -> Result<Vec<f64>> {
    processes.iter().map(|process| Ok(Usage::of(*process)?.memory as f64)).collect()
}

/// Kills and restarts a replica. Returns the seconds until it has caught up to `last`.
async fn restart(scene: &mut Scene, n: usize, tls: &Tls, last: Position) -> Result<f64> {
    let cluster = &mut scene.site.control_plane.cluster;
    cluster.kill(n).await?;
    let begun = Instant::now();
    cluster.restart(n).await?;
    let replica = endpoint(&cluster.addresses[n], tls, Options::default())?.connect_lazy();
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
            Err(status) if begun.elapsed() > SERVES_WITHIN => {
                return Err(status).context("the restarted replica did not catch up in time");
            }
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}
