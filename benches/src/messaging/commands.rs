//! `revoq-bench commands`: the rate of publishing through the API, with and without waiting for the reply.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, value_parser};
use futures_util::future::try_join_all;
use revoq_mqtt::{Packet, Publish, QoS};
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::publishing_client::PublishingClient;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::webhooks::clients::connect;
use crate::client::MqttClient;
use crate::report::statistics::LatencySummary;
use crate::report::{Figures, repeat};
use crate::servers::admin::{TENANT, set};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::clock::{now_ns, within};

const RUN_TIMEOUT: Duration = Duration::from_secs(600);
const WAIT_MS: u64 = 60_000;

/// Options of `revoq-bench commands`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct CommandsArguments {
    /// Callers, each with one open request. All use the same replica.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u16).range(1..=2_000))]
    callers: u16,
    /// Commands per caller and measurement.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    commands: u32,
    /// Devices, spread over two broker nodes.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..=500))]
    devices: u16,
    /// Payload size in bytes, of commands and of replies.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(..=10_000))]
    payload: u16,
    /// Replicas of the control plane.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Runs, each with a new cluster.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

/// Prints a table and a line of JSON.
pub(crate) async fn run(arguments: &CommandsArguments) -> Result<()> {
    revoq_resources::open_files::raise_limit();
    repeat("commands", arguments, arguments.runs, async || measure(arguments).await).await.map(drop)
}

async fn measure(arguments: &CommandsArguments) -> Result<Figures> {
    let size = ClusterSize { replicas: arguments.replicas.into(), nodes: 2 };
    let replica_environment = &[("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0".to_owned())];
    let options = ClusterOptions { replica_environment, ..Default::default() };
    let cluster =
        ReleaseCluster::start_with(&broker_binary(arguments.binaries.as_deref())?, size, options).await?;
    set(&cluster.channel, "message_access", "allow").await?;
    let mut devices = JoinSet::new();
    let mut figures = Figures::default();
    for n in 0..usize::from(arguments.devices) {
        let mut device =
            connect(&cluster.nodes[n % 2].target(Transport::Tls), &format!("device-{n}"), None).await?;
        device.subscribe(&format!("devices/{n}/command")).await?;
        devices.spawn(reply(device));
    }
    let (address, token) = rest_access(&cluster.channel).await?;
    for (phase, is_rest, wait_ms) in [
        ("rest_reply", true, WAIT_MS),
        ("rest_publish", true, 0),
        ("grpc_reply", false, WAIT_MS),
        ("grpc_publish", false, 0),
    ] {
        let mut callers = Vec::new();
        for n in 0..arguments.callers {
            let caller = match is_rest {
                true => Caller::Rest(BufReader::new(TcpStream::connect(&address).await?), token.clone()),
                false => Caller::Grpc(PublishingClient::new(cluster.channel.clone())),
            };
            callers.push(caller.run(
                arguments,
                format!("devices/{}/command", n % arguments.devices),
                wait_ms,
            ));
        }
        let started = Instant::now();
        let latencies = within(RUN_TIMEOUT, "sending the commands", try_join_all(callers)).await?.concat();
        figures.add(phase, "per_s", latencies.len() as f64 / started.elapsed().as_secs_f64());
        figures.add_latency(phase, LatencySummary::of(latencies));
    }
    devices.shutdown().await;
    cluster.stop().await?;
    Ok(figures)
}

/// Returns the address of the REST API, and the token of a messenger.
async fn rest_access(channel: &Channel) -> Result<(String, String)> {
    let mut administrators = AdministratorsClient::new(channel.clone());
    let link = administrators.sign_in(v1::SignInRequest::default()).await?.into_inner().link;
    let role = v1::Role::Messenger.into();
    let request = v1::CreateAccessRequest { name: "bench".into(), role, ..Default::default() };
    let token = administrators.create_access(request).await?.into_inner().token;
    Ok((link.split('/').nth(2).context("the link has no address")?.to_owned(), token))
}

/// Sends each command that has a response topic back to it.
async fn reply(mut device: MqttClient) -> Result<()> {
    let answer = |command: Publish| {
        let topic = command.properties.forwarded.response_topic()?;
        Some(Packet::Publish(Publish { topic, qos: QoS::AtMostOnce, packet_id: None, ..command }))
    };
    loop {
        let replies = Vec::from_iter(device.receive().await?.into_iter().filter_map(answer));
        device.send_all(&replies).await?;
    }
}

enum Caller {
    /// A connection, and an API token.
    Rest(BufReader<TcpStream>, String),
    Grpc(PublishingClient<Channel>),
}

impl Caller {
    /// Returns the latency of each command, in nanoseconds.
    async fn run(mut self, arguments: &CommandsArguments, topic: String, wait_ms: u64) -> Result<Vec<u64>> {
        let payload = "x".repeat(arguments.payload.into());
        let mut latencies = Vec::new();
        for _ in 0..arguments.commands {
            let started = now_ns();
            let outcome = self.send(&topic, &payload, wait_ms).await?;
            latencies.push(now_ns() - started);
            ensure!(outcome == if wait_ms > 0 { "replied" } else { "sent" }, "a command ended as {outcome}");
        }
        Ok(latencies)
    }

    async fn send(&mut self, topic: &str, payload: &str, wait_ms: u64) -> Result<String> {
        match self {
            Caller::Rest(stream, token) => {
                let body = json!({"topic": topic, "payload": payload, "qos": 1, "wait": wait_ms / 1_000});
                let response = post(stream, token, &body.to_string()).await?;
                Ok(response["outcome"].as_str().with_context(|| response.to_string())?.to_owned())
            }
            Caller::Grpc(client) => {
                let tenant = TENANT.into();
                let topic = topic.into();
                let payload = payload.to_owned().into();
                let request = v1::PublishMessageRequest {
                    tenant,
                    topic,
                    payload,
                    qos: 1,
                    wait_ms,
                    ..Default::default()
                };
                let outcome = client.publish(request).await?.into_inner().outcome();
                Ok(outcome.as_str_name().trim_start_matches("PUBLISH_OUTCOME_").to_lowercase())
            }
        }
    }
}

async fn post(stream: &mut BufReader<TcpStream>, token: &str, body: &str) -> Result<Value> {
    let request = format!(
        "POST /api/v1/messages HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut line = String::new();
    let mut length = 0;
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            bail!("the replica closed the connection");
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut response = vec![0; length];
    stream.read_exact(&mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}
