//! Certificate rotation: revoking the old certificate as superseded preserves the device's queued messages.

use anyhow::{Result, ensure};
use revoq_mqtt::{Packet, QoS, ReasonCode};
use revoq_proto::v1::Transition;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster};

use super::persistent_sessions::connect_persistent;

async fn wait_for_offline_sessions(lab: &InProcessTestCluster, expected: f64) -> Result<()> {
    lab.wait_metric(0, "revoq_broker_sessions_away", "", expected).await
}

async fn revoke(lab: &InProcessTestCluster, device: &DeviceWithCertificate, more: &[&str]) -> Result<String> {
    let arguments = [&["certificate", "revoke", &device.certificate.id], more].concat();
    lab.revoqctl_ok(&arguments).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_messages_survive_when_a_certificate_is_superseded() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 1).await?;
    // The dry run must count sessions that are stored on broker nodes.
    lab.set("sessions", "node").await?;
    let old = lab.issue("pump").await?;
    let new = lab.issue("pump").await?;
    let newest = lab.issue("pump").await?;
    let other = lab.issue("other").await?;
    let (mut client, _) = connect_persistent(&lab, &old).await?;
    client.subscribe_at("commands", QoS::ExactlyOnce).await?;
    drop(client);
    wait_for_offline_sessions(&lab, 1.0).await?;
    lab.connect(0, &other, "publisher").await?.publish_acknowledged("commands", "open").await?;

    // A dry run reports what a plain revocation would discard. Superseding discards nothing.
    let warning = "1 persistent session of offline clients would be discarded with 1 queued message";
    let output = revoke(&lab, &old, &["--dry-run"]).await?;
    ensure!(output.contains(warning), "{output}");
    let output = revoke(&lab, &old, &["--reason", "superseded", "--dry-run"]).await?;
    ensure!(!output.contains("persistent"), "{output}");

    revoke(&lab, &old, &["--reason", "superseded", "--wait"]).await?;
    let (mut client, present) = connect_persistent(&lab, &new).await?;
    ensure!(present, "the session is gone");
    let packet = client.receive().await?;
    ensure!(matches!(&packet, Packet::Publish(publish) if publish.payload == "open"), "{packet:?}");

    // A live connection is cut as with any revocation, but its session is preserved.
    revoke(&lab, &new, &["--reason", "superseded", "--wait"]).await?;
    client.disconnected(ReasonCode::AdministrativeAction).await?;
    ensure!(lab.try_connect(0, &new, "again").await?.is_err(), "a superseded certificate was accepted");
    let (client, present) = connect_persistent(&lab, &newest).await?;
    ensure!(present, "the session of the live connection is gone");

    // Revoking for any other reason discards the session.
    drop(client);
    wait_for_offline_sessions(&lab, 1.0).await?;
    lab.change(0, Transition::Revoke, newest.selector()).await?;
    wait_for_offline_sessions(&lab, 0.0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
