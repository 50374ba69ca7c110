//! Broker nodes that keep running while the message log is unavailable, restored or replaced.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Ack, Packet, PacketId, Publish, QoS, ReasonCode};
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, fleet, mqtt, until,
};
use tempfile::TempDir;
use tokio::time::timeout;

use super::{
    LEADER_TIMEOUT, QUIET_PERIOD, connect_persistent, expect_no_message, next, persistent_connect_packet,
    retain, retained,
};

const AVAILABLE: &str = "revoq_broker_message_log_available";
const WITHHELD: &str = "revoq_broker_withheld_acknowledgements";

/// Broker nodes keep their sessions, and accept new ones, for longer than the test takes.
fn plan(lease: &'static str) -> FleetConfig {
    let settings =
        vec![("sessions", "replicated"), ("lease", lease), ("stale_grace", "1h"), ("stale_new", "serve")];
    FleetConfig { settings, ..FleetConfig::sized(1, 1) }
}

async fn publish(client: &mut MqttTestClient, topic: &str, payload: &str, qos: QoS) -> Result<()> {
    let packet_id = PacketId::new(u16::from(qos as u8));
    let Packet::Publish(publish) = mqtt::message(topic, payload, packet_id)? else { bail!("no PUBLISH") };
    Ok(client.send(&Packet::Publish(Publish { qos, ..publish })).await?)
}

async fn acknowledgement(client: &mut MqttTestClient) -> Result<Ack> {
    match client.receive().await? {
        Packet::PubAck(ack) | Packet::PubRec(ack) if !ack.reason.is_error() => Ok(ack),
        other => bail!("expected an acknowledgement, received {other:?}"),
    }
}

async fn expect_silence(client: &mut MqttTestClient) -> Result<()> {
    let packet = timeout(QUIET_PERIOD, client.receive()).await;
    ensure!(packet.is_err(), "received {packet:?}");
    Ok(())
}

/// The clients that are connected when the replica stops.
struct OutageClients {
    device: DeviceWithCertificate,
    publisher: MqttTestClient,
    clean: MqttTestClient,
    persistent: MqttTestClient,
}

async fn stop_replica(fleet: &ProcessFleet) -> Result<OutageClients> {
    let device = fleet.issue("device").await?;
    let (mut persistent, _) = connect_persistent(fleet, 0, &device, "persistent").await?;
    persistent.subscribe("stored").await?;
    let mut clean = fleet.connect(0, &device, "clean").await?;
    clean.subscribe("live").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    retain(&mut publisher, "state", "before").await?;
    fleet.wait_metric(0, AVAILABLE, "", 1.0).await?;
    fleet.replica_process(0).kill().await?;
    fleet.wait_metric(0, AVAILABLE, "", 0.0).await?;
    Ok(OutageClients { device, publisher, clean, persistent })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn within_the_lease_only_messages_that_need_storage_are_held() -> Result<()> {
    let fleet = ProcessFleet::start(plan("2m")).await?;
    let OutageClients { device, mut publisher, mut clean, mut persistent } = stop_replica(&fleet).await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publish(&mut publisher, "live", "delivered", qos).await?;
        ensure!(next(&mut clean).await? == "delivered");
        if qos > QoS::AtMostOnce {
            acknowledgement(&mut publisher).await?;
        }
    }
    publish(&mut publisher, "stored", "withheld", QoS::AtLeastOnce).await?;
    fleet.wait_metric(0, WITHHELD, "", 1.0).await?;
    expect_silence(&mut publisher).await?;
    expect_no_message(&mut persistent).await?;
    let (is_ready, text) = fleet.readiness(0).await?;
    ensure!(is_ready && text.contains("the message log is unavailable (replica "), "{text}");
    fleet.connect(0, &device, "new").await?.ping().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_lease_acknowledgements_wait_for_the_log() -> Result<()> {
    let fleet = ProcessFleet::start(plan("2s")).await?;
    let OutageClients { device, mut publisher, mut clean, mut persistent } = stop_replica(&fleet).await?;
    let is_logged = |text| fleet.broker_process(0).log().contains(text).then_some(());
    // The outage is logged once it has lasted for one lease.
    until("the outage is logged", LEADER_TIMEOUT, || async {
        Ok(is_logged("the message log is unavailable"))
    })
    .await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publish(&mut publisher, "live", "delivered", qos).await?;
        ensure!(next(&mut clean).await? == "delivered", "{qos:?}");
    }
    publish(&mut publisher, "stored", "not stored", QoS::AtMostOnce).await?;
    ensure!(next(&mut persistent).await? == "not stored");
    publisher.publish("stored", "queued").await?;
    let mut new = fleet.connect(0, &device, "new").await?;
    new.subscribe("state").await?;
    publisher.send(&retained("live", "retained")?).await?;
    fleet.wait_metric(0, WITHHELD, "", 4.0).await?;
    for client in [&mut publisher, &mut clean, &mut persistent, &mut new] {
        expect_silence(client).await?;
    }
    let attempt = MqttTestClient::connect_with(
        fleet.broker(0),
        fleet.tls(Some(&device.leaf))?,
        persistent_connect_packet("other")?,
    )
    .await?;
    ensure!(
        matches!(attempt, Err(ConnectRejection::ConnAck(ReasonCode::ServerUnavailable))),
        "expected a refusal"
    );

    fleet.start_replica(0).await?;
    fleet.wait_metric(0, AVAILABLE, "", 1.0).await?;
    for _ in 0..4 {
        acknowledgement(&mut publisher).await?;
    }
    for (client, expected) in [(&mut persistent, "queued"), (&mut clean, "retained"), (&mut new, "before")] {
        ensure!(next(client).await? == expected, "{expected}");
    }
    fleet.wait_metric(0, WITHHELD, "", 0.0).await?;
    until("the recovery is logged", LEADER_TIMEOUT, || async { Ok(is_logged("is available again")) }).await
}

/// Creates sessions and retained messages that the broker node will remember after the log has lost them.
/// Returns the connected clients.
async fn diverge(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<[MqttTestClient; 2]> {
    let (mut persistent, _) = connect_persistent(fleet, 0, device, "persistent").await?;
    persistent.subscribe("lost").await?;
    let mut clean = fleet.connect(0, device, "clean").await?;
    // The node remembers the position of the last retained message. The log will be far behind that position.
    for number in 0..100 {
        retain(&mut clean, "counter", &number.to_string()).await?;
    }
    Ok([persistent, clean])
}

/// Checks that the node, without a restart, disconnects these idle clients and serves new ones.
async fn expect_recovery(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    stale: [MqttTestClient; 2],
    is_restored: bool,
) -> Result<()> {
    let cut = || async {
        let cut = fleet.metric(0, "revoq_broker_gates_shut_total", "log_replaced").await?;
        Ok((cut >= 2.0).then_some(()))
    };
    until("the clients are disconnected", LEADER_TIMEOUT, cut).await?;
    for client in stale {
        client.disconnected(ReasonCode::UseAnotherServer).await?;
    }
    fleet.wait_metric(0, AVAILABLE, "", 1.0).await?;
    let (mut persistent, present) = connect_persistent(fleet, 0, device, "persistent").await?;
    ensure!(present == is_restored, "Session Present is {present}");
    if !present {
        persistent.subscribe("news").await?;
    }
    let mut publisher = fleet.connect(0, device, "clean").await?;
    publisher.publish_acknowledged("news", "after").await?;
    ensure!(next(&mut persistent).await? == "after");
    retain(&mut publisher, "state", "after").await?;
    publisher.subscribe("state").await?;
    ensure!(next(&mut publisher).await? == "after", "the retained message is stale");
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    ensure!(std::process::Command::new("cp").arg("-a").args([from, to]).status()?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_node_recovers_from_an_older_message_log() -> Result<()> {
    let fleet = ProcessFleet::start(plan("5s")).await?;
    let device = fleet.issue("device").await?;
    connect_persistent(&fleet, 0, &device, "persistent").await?.0.subscribe("news").await?;
    let log = fleet.data(0).join("messages");
    let older = fleet.directory().join("older");
    fleet.replica_process(0).terminate(Duration::from_secs(60)).await?;
    fleet.wait_metric(0, AVAILABLE, "", 0.0).await?;
    copy(&log, &older)?;
    fleet.start_replica(0).await?;
    fleet.wait_metric(0, AVAILABLE, "", 1.0).await?;
    let stale = diverge(&fleet, &device).await?;
    fleet.replica_process(0).kill().await?;
    std::fs::remove_dir_all(&log)?;
    copy(&older, &log)?;
    fleet.start_replica(0).await?;
    expect_recovery(&fleet, &device, stale, true).await
}

async fn recovers_from_a_restore(flags: &[&str]) -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { has_static_peers: true, ..plan("5s") }).await?;
    let device = fleet.issue("device").await?;
    connect_persistent(&fleet, 0, &device, "persistent").await?.0.subscribe("news").await?;
    let directory = TempDir::new()?;
    let path = directory.path().to_str().context("the path is not UTF-8")?;
    let endpoint = fleet.replica(0).to_string();
    let mut backup =
        fleet.revoqctl_command(&["--endpoint", &endpoint, "cluster", "backup", "--keep", "1", path])?;
    backup.args(flags).env("REVOQ_CONTEXT", "/nowhere").env("REVOQ_CONTROL_SECRET", fleet::SECRET);
    let output = backup.output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut files = std::fs::read_dir(path)?.flatten().map(|entry| entry.path().display().to_string());
    let file = files.find(|file| file.contains(".backup")).context("no backup file")?;

    let stale = diverge(&fleet, &device).await?;
    fleet.replica_process(0).kill().await?;
    std::fs::remove_dir_all(fleet.data(0))?;
    fleet.start_replica_with(0, &[("REVOQ_CONTROL_RESTORE", &file)]).await?;
    let context = fleet.data(0).display().to_string();
    until("the audit log is replayed", LEADER_TIMEOUT, || async {
        let done = fleet.revoqctl(&["--context", &context, "audit", "replay", path, "--finish"]).await?;
        Ok((done.code == 0).then_some(()))
    })
    .await?;
    fleet.wait_ready().await?;
    expect_recovery(&fleet, &device, stale, flags.is_empty()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_node_recovers_from_a_restore_without_messages() -> Result<()> {
    recovers_from_a_restore(&["--no-messages"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_node_recovers_from_a_restore_with_messages() -> Result<()> {
    recovers_from_a_restore(&[]).await
}
