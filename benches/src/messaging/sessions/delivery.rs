//! The scenarios `pairs` and `retained`, on the servers and the traffic of [`crate::messaging::suite`].
//!
//! A quorum has each message on disk before it is acknowledged. Publishers connect to one broker node and
//! subscribers to the other.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;
use serde_json::json;
use tokio::task::block_in_place;

use super::SessionsArguments;
use crate::load::{DeliveryCounts, DeliveryResults, LoadProcess, MessagesJob, retained};
use crate::messaging::suite::{RunningServer, Traffic};
use crate::report::{print_json, row};
use crate::servers::{ComparedServers, ReleaseCluster, ServerKind, Transport};
use crate::system::machine::MachineInfo;

type NamedServer = (&'static str, RunningServer);

/// The results for one server in one round.
#[derive(Debug, Serialize)]
struct PubSubPairResults {
    server: &'static str,
    round: usize,
    /// Messages per second of CPU time, at saturation.
    per_core: f64,
    messages_per_s: f64,
    saturated: DeliveryResults,
    /// The results at half the saturation rate.
    halved: DeliveryResults,
}

pub(super) async fn pairs(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    ensure!(arguments.pairs > 0 && arguments.window > 0, "--pairs and --window must be at least 1");
    let SessionsArguments { replicas, pairs, window, payload, seconds, runs, .. } = arguments;
    println!(
        "{replicas} replicas with fsync, 2 broker nodes, TLS between them; clients over TCP, MQTT 3.1.1; {pairs} pairs, \
         window {window}, {payload} bytes; {seconds} s, {runs} run(s)"
    );
    let servers = start(arguments).await?;
    let mut all = Vec::new();
    for round in 0..arguments.runs {
        for (name, server) in &servers {
            all.push(measure(arguments, name, server, round).await?);
        }
    }
    println!("medians of the runs [lowest – highest]");
    servers.iter().for_each(|(name, _)| print(name, &all));
    finish(servers, machine, arguments, &all).await
}

/// Measures the time from the SUBSCRIBE of a new persistent session until it has all retained messages.
pub(super) async fn retained(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    let SessionsArguments { replicas, retained: count, payload, runs, .. } = *arguments;
    ensure!(count > 0, "--retained must be at least 1");
    println!(
        "{replicas} replicas with fsync, 2 broker nodes; clients over TCP, MQTT 3.1.1; {count} retained messages \
         of {payload} bytes; {runs} run(s)"
    );
    let servers = start(arguments).await?;
    let mut all = Vec::new();
    for (_, server) in &servers {
        block_in_place(|| retained::publish(&server.targets(Transport::Tcp, false)?[0], count, payload))?;
    }
    for round in 0..runs {
        for (name, server) in &servers {
            let last = server.targets(Transport::Tcp, true)?.pop().expect("a server has a node");
            let time = block_in_place(|| retained::receive(&last, &format!("retained-{round}"), count))?;
            all.push((*name, round, time.as_secs_f64() * 1e3));
        }
    }
    println!("from SUBSCRIBE to the last message, ms; medians of the runs [lowest – highest]");
    for (name, _) in &servers {
        row(name, all.iter().filter(|(server, ..)| server == name), |(.., ms)| *ms);
    }
    let all = all.iter().map(|(name, round, ms)| json!({"server": name, "round": round, "milliseconds": ms}));
    finish(servers, machine, arguments, &all.collect::<Vec<_>>()).await
}

/// Starts this release, the release of `--beside`, and mosquitto.
async fn start(arguments: &SessionsArguments) -> Result<Vec<NamedServer>> {
    let mut servers = vec![("revoq", RunningServer::Revoq(arguments.start_cluster().await?.into()))];
    if let Some(binary) = &arguments.beside {
        let cluster = ReleaseCluster::start(binary, arguments.size(), arguments.worker_threads).await?;
        println!("beside         {}", cluster.version());
        servers.push(("beside", RunningServer::Revoq(cluster.into())));
    }
    if !arguments.alone {
        let other = ComparedServers::start(&[ServerKind::MosquittoPersistent], None).await?;
        other.print();
        if other.missing.is_empty() {
            servers.push(("mosquitto-persistent", RunningServer::Mosquitto(other)));
        }
    }
    Ok(servers)
}

/// Prints the line of JSON, and stops the servers.
async fn finish(
    servers: Vec<NamedServer>,
    machine: &MachineInfo,
    arguments: &SessionsArguments,
    runs: &[impl Serialize],
) -> Result<()> {
    let versions: Vec<_> = servers.iter().map(|(name, server)| (name, server.version())).collect();
    print_json("sessions", machine, arguments, &versions, runs)?;
    for (_, server) in servers {
        server.stop().await?;
    }
    Ok(())
}

async fn measure(
    arguments: &SessionsArguments,
    server: &'static str,
    running: &RunningServer,
    round: usize,
) -> Result<PubSubPairResults> {
    let SessionsArguments { pairs: clients, payload, window, warm_ms, seconds, .. } = *arguments;
    let warm = Duration::from_millis(warm_ms);
    let measured = Duration::from_secs_f64(seconds);
    let job = |name: &str, rate| {
        let traffic = Traffic { clients, payload, window, rate, ..Traffic::PAIRS };
        let job = traffic.job(&format!("{name}-{round}"), running, warm, measured)?;
        anyhow::Ok(MessagesJob { is_drained: false, ..job })
    };
    let saturated = LoadProcess::messages(job("saturated", None)?).await?;
    let messages_per_s = saturated.per_s();
    let half = saturated.half_rate();
    let halved = LoadProcess::messages(job("halved", Some(half))?).await?;
    let per_core = saturated.deliveries as f64 / (saturated.server_cpu_us / 1e6);
    Ok(PubSubPairResults { server, round, per_core, messages_per_s, saturated, halved })
}

fn print(server: &str, all: &[PubSubPairResults]) {
    let of_this = || all.iter().filter(|run| run.server == server);
    println!("{server}");
    row("messages per second of CPU time", of_this(), |run| run.per_core);
    row("CPU per message, µs", of_this(), |run| 1e6 / run.per_core);
    row("messages per second", of_this(), |run| run.messages_per_s);
    row("at half that rate: latency, ms, p50", of_this(), |run| run.halved.latency.p50_us / 1e3);
    row("at half that rate: latency, ms, p99", of_this(), |run| run.halved.latency.p99_us / 1e3);
    row("at half that rate: CPU per message, µs", of_this(), |run| {
        run.halved.server_cpu_us / run.halved.deliveries.max(1) as f64
    });
    let mut counts = DeliveryCounts::default();
    of_this().flat_map(|run| [&run.saturated, &run.halved]).for_each(|part| counts.add(part.counts));
    let DeliveryCounts { lost, duplicated, reordered, unacknowledged, .. } = counts;
    println!(
        "  lost {lost}, duplicated {duplicated}, reordered {reordered}, unacknowledged {unacknowledged}"
    );
}
