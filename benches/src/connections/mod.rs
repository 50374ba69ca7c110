//! `revoq-bench connections`: CPU time per handshake and memory per idle connection, for a broker node and
//! other servers.

mod baseline;
mod bystanders;
pub(crate) mod node;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Args;
use serde::Serialize;

use crate::load::{HandshakesJob, IdleConnectionsJob, LoadProcess};
use crate::report::statistics::MedianAndRange;
use crate::report::{Thresholds, best_run};
use crate::servers::{ComparedServers, LOGIN, ServerKind, ServerProcess, Transport};
use crate::system::machine::{MachineInfo, raise_file_limit};

/// Idle time before memory usage is read.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);
/// The most in-memory baseline handshakes. They are repeated for each server because the machine's speed varies.
const BASELINE_HANDSHAKES: usize = 500;
const IDLE_KIB_MAX: f64 = 64.0;

/// Options of `revoq-bench connections`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct ConnectionsArguments {
    /// Servers to measure, in this order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [ServerKind::Revoq, ServerKind::Mosquitto, ServerKind::Rumqttd])]
    servers: Vec<ServerKind>,
    /// Worker threads of the broker node; by default one per CPU. mosquitto has one.
    #[arg(long)]
    worker_threads: Option<usize>,
    /// `tls`, or `quic`, which skips the servers that lack it.
    #[arg(long, value_enum, default_value = "tls")]
    transport: Transport,
    /// Idle connections to open. 0 skips this measurement.
    #[arg(long, default_value_t = 10_000)]
    connections: usize,
    /// Handshakes of each kind, each followed by CONNECT. Connections stay open until the last handshake
    /// completes. 0 skips this measurement.
    #[arg(long, default_value_t = 5_000)]
    handshakes: usize,
    /// Concurrent handshakes, as when many devices reconnect at once.
    #[arg(long, default_value_t = 16)]
    threads: usize,
    /// Rounds of handshakes. Idle connections are measured before the first round.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// The results for one server in one round.
#[derive(Debug, Serialize)]
struct ConnectionsRun {
    server: ServerKind,
    round: usize,
    /// Server CPU time per full handshake, from TCP connect to CONNACK, in microseconds.
    full_us: Option<f64>,
    /// Like `full_us`, for clients that also send a password that the node has already cached.
    login_us: Option<f64>,
    /// Like `full_us`, for resumed handshakes. `None` if the server does not support resumption.
    resumed_us: Option<f64>,
    /// Server CPU time to close a connection: DISCONNECT, `close_notify`, FIN.
    end_us: Option<f64>,
    /// Server CPU time per full handshake in the TLS library alone, in memory.
    floor_full_us: Option<f64>,
    floor_resumed_us: Option<f64>,
    full_per_s: Option<f64>,
    /// Private resident memory per connection, in KiB.
    idle_kib: Option<f64>,
}

/// Measures each server in turn, then prints a table and a line of JSON.
pub(crate) async fn run(arguments: &ConnectionsArguments) -> Result<()> {
    ensure!(arguments.runs > 0, "--runs must be at least 1");
    ensure!(arguments.threads > 0, "--threads must be at least 1");
    ensure!(arguments.transport != Transport::Tcp, "--transport must be tls or quic");
    raise_file_limit(arguments.connections.max(arguments.handshakes), "--connections and --handshakes")?;
    let machine = MachineInfo::read();
    println!("{machine}");
    println!(
        "{} with mutual TLS 1.3, P-256, X25519, MQTT 3.1.1; {} handshakes of each kind, {} at a time; \
         {} idle connections; {} run(s)",
        arguments.transport, arguments.handshakes, arguments.threads, arguments.connections, arguments.runs
    );
    let kinds: Vec<_> =
        arguments.servers.iter().copied().filter(|kind| kind.supports(arguments.transport)).collect();
    let servers = Box::pin(ComparedServers::start(&kinds, arguments.worker_threads)).await?;
    servers.print();
    let mut runs = Vec::new();
    for round in 0..arguments.runs {
        for server in &servers.running {
            match measure(arguments, server, round).await {
                Ok(measured) => runs.push(measured),
                // Another server's failure is a result too, so continue with the rest.
                Err(error) if server.kind != ServerKind::Revoq => println!("{}: {error:#}", server.kind),
                Err(error) => return Err(error),
            }
        }
    }
    print(&servers, &runs);
    servers.print_json("connections", &machine, arguments, &runs)?;
    servers.stop().await?;
    let ours = || runs.iter().filter(|run| run.server == ServerKind::Revoq);
    let ratios = ours().filter_map(|run| Some(run.resumed_us.unwrap_or(f64::NAN) / run.full_us?));
    let unresumed = ours().filter(|run| run.full_us.is_some() && run.resumed_us.is_none()).count();
    let mut figures = vec![("runs without resumption".to_owned(), unresumed as f64, 0.0)];
    figures.extend(best_run("CPU of a resumed / a full handshake", ratios, 1.0));
    let idle = ours().find_map(|run| run.idle_kib);
    figures.extend(idle.map(|kib| ("memory per idle connection, KiB".to_owned(), kib, IDLE_KIB_MAX)));
    arguments.thresholds.check(&figures)
}

async fn measure(
    arguments: &ConnectionsArguments,
    server: &ServerProcess,
    round: usize,
) -> Result<ConnectionsRun> {
    // Measured first, because later connections would reuse memory that earlier ones freed.
    let idle_kib =
        if round == 0 && arguments.connections > 0 { Some(idle(arguments, server).await?) } else { None };
    let mut full = None;
    let mut login = None;
    let mut resumed = None;
    let mut end = None;
    let mut full_per_s = None;
    let mut floor_full = None;
    let mut floor_resumed = None;
    if arguments.handshakes > 0 {
        let job = |resume| HandshakesJob {
            target: server.target(arguments.transport),
            name: format!("shake-{round}-{resume}"),
            resume,
            count: arguments.handshakes,
            threads: arguments.threads,
        };
        let results = LoadProcess::handshakes(job(false)).await?;
        ensure!(results.resumed == 0, "{} handshakes were unexpectedly resumed", results.resumed);
        full = Some(results.server_cpu_us / results.count as f64);
        full_per_s = Some(results.count as f64 / results.seconds);
        end = Some(results.ends_cpu_us / results.count as f64);
        if server.kind == ServerKind::Revoq {
            let mut job = job(false);
            job.name = format!("login-{round}");
            job.target.login = Some(Box::new((LOGIN.0.to_owned(), LOGIN.1.to_owned())));
            let results = LoadProcess::handshakes(job).await?;
            login = Some(results.server_cpu_us / results.count as f64);
        }
        let results = LoadProcess::handshakes(job(true)).await?;
        resumed = match results.resumed {
            0 => None,
            of if of == results.count => Some(results.server_cpu_us / results.count as f64),
            of => bail!("only {of} of {} handshakes were resumed", results.count),
        };
        floor_full = Some(baseline::measure(BASELINE_HANDSHAKES.min(arguments.handshakes), false)?);
        floor_resumed = Some(baseline::measure(BASELINE_HANDSHAKES.min(arguments.handshakes), true)?);
    }
    Ok(ConnectionsRun {
        server: server.kind,
        round,
        full_us: full,
        login_us: login,
        resumed_us: resumed,
        end_us: end,
        floor_full_us: floor_full,
        floor_resumed_us: floor_resumed,
        full_per_s,
        idle_kib,
    })
}

async fn idle(arguments: &ConnectionsArguments, server: &ServerProcess) -> Result<f64> {
    tokio::time::sleep(SETTLE_TIME).await;
    let before = server.memory_kib()?;
    let job = IdleConnectionsJob {
        target: server.target(arguments.transport),
        name: "idle".to_owned(),
        count: arguments.connections,
        threads: arguments.threads,
    };
    let load = LoadProcess::idle(job).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let kib = (server.memory_kib()? - before) / arguments.connections as f64;
    load.stop().await?;
    Ok(kib)
}

fn print(servers: &ComparedServers, runs: &[ConnectionsRun]) {
    println!("medians of the runs [lowest – highest]");
    let row = |name: &str, figures: Vec<f64>| match figures[..] {
        [] => println!("  {name:<58} not measured"),
        _ => println!("  {name:<58} {}", MedianAndRange::of(figures)),
    };
    println!("baseline: the server side of the TLS library alone, in memory");
    row("CPU per full handshake, µs", runs.iter().filter_map(|run| run.floor_full_us).collect());
    row("CPU per resumed handshake, µs", runs.iter().filter_map(|run| run.floor_resumed_us).collect());
    for server in &servers.running {
        println!("{}", server.kind);
        let of_this = |figure: fn(&ConnectionsRun) -> Option<f64>| {
            runs.iter().filter(|run| run.server == server.kind).filter_map(figure).collect()
        };
        row("CPU per full handshake with CONNECT, µs", of_this(|run| run.full_us));
        if server.kind == ServerKind::Revoq {
            row("CPU per full handshake with a cached password, µs", of_this(|run| run.login_us));
        }
        row("CPU per resumed handshake with CONNECT, µs", of_this(|run| run.resumed_us));
        row("CPU per connection close, µs", of_this(|run| run.end_us));
        row("full handshakes per second", of_this(|run| run.full_per_s));
        row("memory per idle connection, KiB", of_this(|run| run.idle_kib));
    }
}
