//! Certificate rotation: revoking the old certificate as superseded preserves the device's queued messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{Packet, QoS, ReasonCode};
use revoq_proto::v1::Transition;
use revoq_tests::{Device, End, Lab, until};

use super::kept::lasting;

const PATIENCE: Duration = Duration::from_secs(20);

async fn away(lab: &Lab, expected: f64) -> Result<()> {
    until(&format!("{expected} offline sessions"), PATIENCE, || async {
        Ok((lab.metric(0, "revoq_broker_sessions_away", "").await? == expected).then_some(()))
    })
    .await
}

async fn revoke(lab: &Lab, device: &Device, more: &[&str]) -> Result<String> {
    let arguments = [&["certificate", "revoke", &device.certificate.id], more].concat();
    lab.revoqctl_ok(&arguments).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_messages_survive_when_a_certificate_is_superseded() -> Result<()> {
    let lab = Lab::start(3, 1).await?;
    // The dry run must count sessions that are stored on broker nodes.
    lab.set("sessions", "node").await?;
    let (old, new, newest) = (lab.issue("pump").await?, lab.issue("pump").await?, lab.issue("pump").await?);
    let other = lab.issue("other").await?;
    let (mut client, _) = lasting(&lab, &old).await?;
    client.subscribe_at("commands", QoS::ExactlyOnce).await?;
    drop(client);
    away(&lab, 1.0).await?;
    lab.connect(0, &other, "publisher").await?.publish_acknowledged("commands", "open").await?;

    // A dry run reports what a plain revocation would discard. Superseding discards nothing.
    let kept = "1 persistent session of offline clients would be discarded with 1 queued message";
    let told = revoke(&lab, &old, &["--dry-run"]).await?;
    ensure!(told.contains(kept), "{told}");
    let told = revoke(&lab, &old, &["--reason", "superseded", "--dry-run"]).await?;
    ensure!(!told.contains("persistent"), "{told}");

    revoke(&lab, &old, &["--reason", "superseded", "--wait"]).await?;
    let (mut client, present) = lasting(&lab, &new).await?;
    ensure!(present, "the session is gone");
    let packet = client.receive().await?;
    ensure!(matches!(&packet, Packet::Publish(publish) if publish.payload == "open"), "{packet:?}");

    // A live connection is cut as with any revocation, but its session is preserved.
    revoke(&lab, &new, &["--reason", "superseded", "--wait"]).await?;
    let end = client.ended().await?;
    ensure!(end == End::Disconnect(ReasonCode::AdministrativeAction), "{end:?}");
    ensure!(lab.try_connect(0, &new, "again").await?.is_err(), "a superseded certificate was accepted");
    let (client, present) = lasting(&lab, &newest).await?;
    ensure!(present, "the session of the live connection is gone");

    // Revoking for any other reason discards the session.
    drop(client);
    away(&lab, 1.0).await?;
    lab.change(0, Transition::Revoke, newest.selector()).await?;
    away(&lab, 0.0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
