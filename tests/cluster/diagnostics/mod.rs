//! Diagnoses, traces, findings and per-device limits, on three broker nodes.

mod causes;
mod codes;
mod findings;
mod interfaces;
mod limits;
mod lists;
mod trace;

use std::cell::Cell;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use revoq_credentials::Feature;
use revoq_mqtt::{Connect, Disconnect, Packet, ReasonCode, Version};
use revoq_proto::v1;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;
use revoq_proto::v1::policy_clients::{All, Clients};
use revoq_tests::access::TENANT;
use revoq_tests::process::run_with;
use revoq_tests::{
    ClusterAccess, ConnectRejection, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, until,
};
use rustls::pki_types::ServerName;
use tokio::net::TcpSocket;
use tokio::process::Command;
use tokio_rustls::TlsConnector;
use tonic::transport::Channel;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts one replica and three broker nodes with default settings. The nodes see the clients' own addresses.
async fn start_fleet() -> Result<ProcessFleet> {
    let settings = vec![("sessions", "replicated")];
    let config = FleetConfig { settings, is_on_loopback: true, ..FleetConfig::sized(1, 3) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.wait_feature(Feature::LATEST.name()).await?;
    fleet.wait_message_log().await?;
    fleet.wait_linked().await?;
    Ok(fleet)
}

fn diagnostics(cluster: &ClusterAccess) -> Result<DiagnosticsClient<Channel>> {
    Ok(DiagnosticsClient::new(cluster.channel(0)?))
}

/// Calls `fetch` until it returns the expected response. A failure includes the last response.
async fn wait_for<T: Debug, F: Future<Output = Result<T>>>(
    what: &str,
    fetch: impl Fn() -> F,
    is_expected: impl Fn(&T) -> bool,
) -> Result<T> {
    let last = Cell::new(None::<T>);
    let outcome = until(what, TIMEOUT, || async {
        let response = fetch().await?;
        if is_expected(&response) {
            return Ok(Some(response));
        }
        last.set(Some(response));
        Ok(None)
    })
    .await;
    outcome.with_context(|| format!("last response: {:#?}", last.take()))
}

async fn wait_for_diagnosis(
    cluster: &ClusterAccess,
    device: &str,
    what: &str,
    is_expected: impl Fn(&v1::Diagnosis) -> bool,
) -> Result<v1::Diagnosis> {
    let request = v1::DiagnoseRequest { tenant: TENANT.into(), device: device.into(), ..Default::default() };
    let fetch = || async { anyhow::Ok(diagnostics(cluster)?.diagnose(request.clone()).await?.into_inner()) };
    wait_for(&format!("{what} in the diagnosis of {device}"), fetch, is_expected).await
}

/// Allows only `data/#`, and denies `secret/#` explicitly, in the policy `site`.
async fn restrict_topics(cluster: &ClusterAccess) -> Result<()> {
    let text =
        "allow connect\ndeny publish secret/#\ndeny subscribe secret/#\nallow publish,subscribe data/#";
    cluster.apply_policy("site", text, Clients::All(All {})).await.map(drop)
}

/// Runs a `mosquitto_pub` or `mosquitto_sub` command line against broker node `n`, and prints the result.
///
/// The exit code is not checked, because its value after a denial depends on the version.
async fn mosquitto(
    cluster: &ClusterAccess,
    n: usize,
    device: &DeviceWithCertificate,
    line: &str,
) -> Result<()> {
    let (program, arguments) = line.split_once(' ').context("no arguments")?;
    let port = cluster.broker(n).port();
    let common = format!("-h localhost -p {port} -V mqttv5 --cafile root.pem --cert chain.pem --key key.pem");
    let mut command = Command::new(program);
    command.current_dir(cluster.write_pem(device)?).args(common.split(' ')).args(arguments.split(' '));
    let done = run_with(&mut command).await?;
    eprintln!("{line}: {done:?}");
    Ok(())
}

/// Connects to broker node `n` from the loopback address `source`. A rejection is the inner error.
async fn try_connect_from(
    cluster: &ClusterAccess,
    source: &str,
    n: usize,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<Result<MqttTestClient, ConnectRejection>> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(source.parse()?, 0))?;
    let tcp = socket.connect(cluster.broker(n)).await?;
    let connector = TlsConnector::from(cluster.tls(Some(&device.leaf))?);
    let open = connector.connect(ServerName::try_from("localhost")?, tcp);
    MqttTestClient::connect_over(open, Connect::new(Version::V5, client_id.parse()?)).await
}

async fn connect_from(
    cluster: &ClusterAccess,
    source: &str,
    n: usize,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<MqttTestClient> {
    let attempt = try_connect_from(cluster, source, n, device, client_id).await?;
    attempt.map_err(|rejection| anyhow!("{client_id} from {source} to node {n}: {rejection:?}"))
}

async fn disconnect(mut client: MqttTestClient) -> Result<()> {
    client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?;
    client.ended().await.map(drop)
}

/// Takes over the client ID `contested` `count` times, each time on another node. Returns the last client.
async fn take_over(
    cluster: &ClusterAccess,
    device: &DeviceWithCertificate,
    count: usize,
) -> Result<MqttTestClient> {
    let mut current = cluster.connect(0, device, "contested").await?;
    for n in 1..=count {
        let next = cluster.connect(n % 3, device, "contested").await?;
        current.disconnected(ReasonCode::SessionTakenOver).await?;
        current = next;
    }
    Ok(current)
}
