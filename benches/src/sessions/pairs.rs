//! Measures QoS 1 messages between pairs of clients whose subscribers have persistent sessions.
//!
//! A quorum has each message on disk before it is acknowledged. Publishers connect to one broker node and
//! subscribers to the other.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use super::fixture::SessionsFixture;
use super::{SessionsArguments, print_json, row};
use crate::load::{DeliveryCounts, DeliveryResults, LoadProcess, MessagesJob, ServerTarget, TrafficShape};
use crate::machine::MachineInfo;
use crate::servers::{ComparedServers, ServerKind, TcpOrTls};

/// Rates are integers and must not be 0.
const RATE_MIN: f64 = 1.0;

/// The results for one server in one round.
#[derive(Debug, Serialize)]
struct PubSubPairResults {
    server: ServerKind,
    round: usize,
    /// Messages per second of CPU time, at saturation.
    per_core: f64,
    messages_per_s: f64,
    saturated: DeliveryResults,
    /// The results at half the saturation rate.
    halved: DeliveryResults,
}

/// A server's endpoints and the IDs of all its processes.
struct ServerEndpointsAndPids {
    server: ServerKind,
    from: ServerTarget,
    to: ServerTarget,
    processes: Vec<u32>,
}

pub(super) async fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    ensure!(arguments.pairs > 0 && arguments.window > 0, "--pairs and --window must be at least 1");
    let SessionsArguments { replicas, pairs, window, payload, seconds, runs, .. } = arguments;
    println!(
        "{replicas} replicas with fsync, 2 broker nodes, TLS between them; clients over TCP, MQTT 3.1.1; {pairs} pairs, \
         window {window}, {payload} bytes; {seconds} s, {runs} run(s)"
    );
    let fixture = SessionsFixture::start(arguments).await?;
    let others = if arguments.alone { &[][..] } else { &[ServerKind::MosquittoPersistent] };
    let others = ComparedServers::start(others, None).await?;
    others.print();
    let routes = routes(&fixture, &others);
    let mut all = Vec::new();
    for round in 0..arguments.runs {
        for route in &routes {
            all.push(measure(arguments, route, round).await?);
        }
    }
    println!("medians of the runs [lowest – highest]");
    routes.iter().for_each(|route| print(route.server, &all));
    let versions = others.running.iter().map(|server| (server.kind, server.version.as_str()));
    let versions: Vec<_> =
        std::iter::once((ServerKind::Revoq, fixture.cluster.version())).chain(versions).collect();
    print_json("sessions", machine, arguments, &versions, &all)?;
    others.stop().await?;
    fixture.cluster.stop().await
}

fn routes(fixture: &SessionsFixture, others: &ComparedServers) -> Vec<ServerEndpointsAndPids> {
    let from = ServerTarget { is_kept: false, ..fixture.persistent_target(0) };
    let ours = ServerEndpointsAndPids {
        server: ServerKind::Revoq,
        from,
        to: fixture.persistent_target(1),
        processes: fixture.processes(),
    };
    let theirs = others.running.iter().map(|server| {
        let from = server.target(TcpOrTls::Tcp);
        let to = ServerTarget { is_kept: true, ..from.clone() };
        ServerEndpointsAndPids { server: server.kind, processes: vec![from.process], from, to }
    });
    std::iter::once(ours).chain(theirs).collect()
}

async fn measure(
    arguments: &SessionsArguments,
    route: &ServerEndpointsAndPids,
    round: usize,
) -> Result<PubSubPairResults> {
    let job = |name: &str, rate| MessagesJob {
        from: route.from.clone(),
        to: route.to.clone(),
        processes: route.processes.clone(),
        name: format!("{name}-{round}"),
        shape: TrafficShape::Pairs,
        qos: 1,
        clients: arguments.pairs,
        payload: arguments.payload,
        window: arguments.window,
        rate,
        warm: Duration::from_millis(arguments.warm_ms),
        measured: Duration::from_secs_f64(arguments.seconds),
    };
    let saturated = LoadProcess::messages(job("saturated", None)).await?;
    let messages_per_s = saturated.deliveries as f64 / saturated.seconds;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rate is positive, and far below 2^32"
    )]
    let half = (messages_per_s / 2.0).max(RATE_MIN) as u32;
    let halved = LoadProcess::messages(job("halved", Some(half))).await?;
    let per_core = saturated.deliveries as f64 / (saturated.server_cpu_us / 1e6);
    Ok(PubSubPairResults { server: route.server, round, per_core, messages_per_s, saturated, halved })
}

fn print(server: ServerKind, all: &[PubSubPairResults]) {
    let of_this = || all.iter().filter(|run| run.server == server);
    println!("{server}");
    row("messages per second of CPU time", of_this(), |run| run.per_core);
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
