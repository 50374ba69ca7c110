//! `revoq-bench partition`: the time from the end of a mesh outage until the buffered messages have arrived.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::value_parser;
use serde::Serialize;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::client::{MqttClient, clean, message};
use crate::report::{Thresholds, print_json, row};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, Transport, broker_binary, free_addresses};
use crate::system::clock::within;
use crate::system::machine::MachineInfo;

/// The bound that the manual promises.
const RECOVERY_MS_MAX: f64 = 2_000.0;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "partition";

/// Options of `revoq-bench partition`.
#[derive(clap::Args, Serialize)]
pub(crate) struct PartitionArguments {
    /// QoS 1 messages that are published during each outage.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    messages: u32,
    /// How long an outage continues after the last message, in milliseconds.
    #[arg(long, default_value_t = 4_000)]
    outage_ms: u32,
    /// Outages.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    runs: u16,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

#[derive(Serialize)]
struct Recovery {
    delivered: u32,
    recovery_ms: f64,
}

/// Prints a summary and a line of JSON. Fails if a message is lost, duplicated or reordered.
pub(crate) async fn run(arguments: &PartitionArguments) -> Result<()> {
    let machine = MachineInfo::read();
    let is_up = watch::Sender::new(true);
    let mesh = free_addresses::<2>()?;
    println!("{machine}\n{}", serde_json::to_string(arguments)?);
    let relays = [relay(mesh[0], is_up.subscribe()).await?, relay(mesh[1], is_up.subscribe()).await?];
    let broker = broker_binary(None)?;
    let size = ClusterSize { replicas: 1, nodes: 2 };
    let starting = ReleaseCluster::launch(&broker, size, ClusterOptions::default(), |n, command| {
        command.env("REVOQ_BROKER_MESH_LISTEN", mesh[n].to_string());
        command.env("REVOQ_BROKER_ADVERTISE", relays[n].to_string());
    });
    let cluster = starting.await?;
    let nodes = cluster.addresses(Transport::Tcp);
    let mut runs = Vec::new();
    let mut publisher = MqttClient::open(nodes[0], None, clean("publisher")?).await?;
    let mut subscriber = MqttClient::open(nodes[1], None, clean("subscriber")?).await?;
    subscriber.subscribe(TOPIC).await?;
    for _ in 0..arguments.runs {
        is_up.send_replace(false);
        for number in 0..arguments.messages {
            let publishing = publisher.publish(message(TOPIC.parse()?, number.to_string()));
            within(RECOVERY_TIMEOUT, "publishing during the outage", publishing).await?;
        }
        let early = timeout(Duration::from_millis(arguments.outage_ms.into()), subscriber.read()).await;
        ensure!(early.is_err(), "the subscriber received {early:?} during the outage");
        is_up.send_replace(true);
        let recovery = recover(&mut subscriber, arguments.messages);
        runs.push(within(RECOVERY_TIMEOUT, "waiting for the buffered messages", recovery).await?);
    }
    row("end of the outage → last buffered message, ms", &runs, |run| run.recovery_ms);
    print_json("partition", &machine, arguments, &[("revoq", cluster.version())], &runs)?;
    cluster.stop().await?;
    let slowest = runs.iter().map(|run| run.recovery_ms).fold(0.0, f64::max);
    arguments.thresholds.check(&[("slowest recovery, ms", slowest, RECOVERY_MS_MAX)])
}

async fn recover(subscriber: &mut MqttClient, messages: u32) -> Result<Recovery> {
    let healed = Instant::now();
    let mut delivered = 0;
    while delivered < messages {
        for message in subscriber.receive().await? {
            ensure!(
                message.payload == delivered.to_string(),
                "expected message {delivered}, got {message:?}"
            );
            delivered += 1;
        }
    }
    Ok(Recovery { delivered, recovery_ms: healed.elapsed().as_secs_f64() * 1e3 })
}

/// Returns an address that forwards connections to `node`.
async fn relay(node: SocketAddr, is_up: watch::Receiver<bool>) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((inbound, _)) = listener.accept().await {
            tokio::spawn(forward(inbound, node, is_up.clone()));
        }
    });
    Ok(address)
}

/// An outage silences the connection. Its end closes the connection, so the nodes have to connect again.
async fn forward(mut inbound: TcpStream, node: SocketAddr, mut is_up: watch::Receiver<bool>) -> Result<()> {
    let mut outbound = TcpStream::connect(node).await?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    tokio::select! {
        biased;
        _ = is_up.wait_for(|is_up| !is_up) => {}
        _ = copy_bidirectional(&mut inbound, &mut outbound) => return Ok(()),
    }
    is_up.wait_for(|is_up| *is_up).await?;
    Ok(())
}
