//! Measures QoS 1 messages between pairs of clients whose subscribers have persistent sessions.
//!
//! A quorum has each message on disk before it is acknowledged. Publishers connect to one broker node and
//! subscribers to the other.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use super::SessionsArguments;
use super::routes::ComparedRoutes;
use crate::load::{DeliveryCounts, DeliveryResults, LoadProcess, MessagesJob, TrafficShape};
use crate::messaging::traffic::MessageRoute;
use crate::report::row;
use crate::system::machine::MachineInfo;

/// The results for one server in one round.
#[derive(Debug, Serialize)]
struct PubSubPairResults {
    server: String,
    round: usize,
    /// Messages per second of CPU time, at saturation.
    per_core: f64,
    messages_per_s: f64,
    saturated: DeliveryResults,
    /// The results at half the saturation rate.
    halved: DeliveryResults,
}

pub(super) async fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    ensure!(arguments.pairs > 0 && arguments.window > 0, "--pairs and --window must be at least 1");
    let SessionsArguments { replicas, pairs, window, payload, seconds, runs, .. } = arguments;
    println!(
        "{replicas} replicas with fsync, 2 broker nodes, TLS between them; clients over TCP, MQTT 3.1.1; {pairs} pairs, \
         window {window}, {payload} bytes; {seconds} s, {runs} run(s)"
    );
    let servers = ComparedRoutes::start(arguments).await?;
    let routes = servers.routes();
    let mut all = Vec::new();
    for round in 0..arguments.runs {
        for route in &routes {
            all.push(measure(arguments, route, round).await?);
        }
    }
    println!("medians of the runs [lowest – highest]");
    routes.iter().for_each(|(server, _)| print(server, &all));
    servers.finish(machine, arguments, &all).await
}

async fn measure(
    arguments: &SessionsArguments,
    (server, route): &(String, MessageRoute),
    round: usize,
) -> Result<PubSubPairResults> {
    let job = |name: &str, rate| MessagesJob {
        from: vec![route.from.clone()],
        to: vec![route.to.clone()],
        processes: route.processes.clone(),
        name: format!("{name}-{round}"),
        shape: TrafficShape::Pairs,
        shared: None,
        qos: 1,
        clients: arguments.pairs,
        payload: arguments.payload,
        window: arguments.window,
        rate,
        warm: Duration::from_millis(arguments.warm_ms),
        measured: Duration::from_secs_f64(arguments.seconds),
        is_drained: false,
    };
    let saturated = LoadProcess::messages(job("saturated", None)).await?;
    let (messages_per_s, half) = (saturated.per_s(), saturated.half_rate());
    let halved = LoadProcess::messages(job("halved", Some(half))).await?;
    let per_core = saturated.deliveries as f64 / (saturated.server_cpu_us / 1e6);
    Ok(PubSubPairResults { server: server.clone(), round, per_core, messages_per_s, saturated, halved })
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
