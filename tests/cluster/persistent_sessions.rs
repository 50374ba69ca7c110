//! Persistent sessions, and how a suspension or revocation affects them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, QoS};
use revoq_proto::v1::Transition;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, packets};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Connects with a persistent session. Returns the client and the Session Present flag.
pub(super) async fn connect_persistent(
    lab: &InProcessTestCluster,
    device: &DeviceWithCertificate,
) -> Result<(MqttTestClient, bool)> {
    let connect = packets::persistent("lasting", 3600)?;
    let client = lab.connect_with(0, device, connect).await?;
    let present = client.is_session_present();
    Ok((client, present))
}

async fn payload(client: &mut MqttTestClient) -> Result<String> {
    match client.receive().await? {
        Packet::Publish(publish) => Ok(String::from_utf8(publish.payload.to_vec())?),
        other => anyhow::bail!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_persistent_session_survives_suspension_but_not_revocation() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (mut client, present) = connect_persistent(&lab, &device).await?;
    ensure!(!present, "Session Present is set on the first connection");
    client.subscribe_at("commands", QoS::ExactlyOnce).await?;
    lab.change(0, Transition::Suspend, device.selector()).await?;
    client.ended().await?;
    let mut publisher = lab.connect(0, &other, "publisher").await?;
    publisher.publish_acknowledged("commands", "open").await?;
    lab.change(0, Transition::Reactivate, device.selector()).await?;
    let (mut client, present) = connect_persistent(&lab, &device).await?;
    ensure!(present && payload(&mut client).await? == "open", "the session or its message was lost");
    // Another device cannot take the session by using the same client id.
    let (thief, present) = connect_persistent(&lab, &other).await?;
    ensure!(!present, "another device got the session");
    drop(thief);
    lab.change(0, Transition::Revoke, other.selector()).await?;
    let gone = || async { Ok((lab.metric(0, "revoq_broker_sessions_away", "").await? == 0.0).then_some(())) };
    revoq_tests::until("the revoked device's session is gone", TIMEOUT, gone).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mosquitto_receives_messages_queued_while_it_was_offline() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    // The metric below counts only the sessions that a broker node stores itself.
    lab.set("sessions", "node").await?;
    let root = lab.directory().join("root.pem");
    std::fs::write(&root, &lab.bundle().authority)?;
    let port = lab.broker(0).port().to_string();
    let common = |version: &str| {
        let mut arguments =
            vec!["-V".to_owned(), version.to_owned(), "-h".to_owned(), "localhost".to_owned()];
        arguments.extend(["-p".to_owned(), port.clone(), "--cafile".to_owned(), root.display().to_string()]);
        arguments
    };
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let mut persistent = common(version);
        persistent.extend(["-i", "lasting", "-c", "-q", "2", "-t", "news/#"].map(str::to_owned));
        if version == "mqttv5" {
            persistent.extend(["-x", "3600"].map(str::to_owned));
        }
        let mut first = Command::new("stdbuf");
        first.args(["-oL", "mosquitto_sub", "-d"]).args(&persistent);
        let mut first = OutputFollower::start(&mut first)?;
        first.wait_for_line("Subscribed", TIMEOUT).await?;
        drop(first);
        let offline =
            || async { Ok((lab.metric(0, "revoq_broker_sessions_away", "").await? == 1.0).then_some(())) };
        revoq_tests::until("the session is offline", TIMEOUT, offline).await.context(version)?;
        for qos in ["1", "2"] {
            let mut publisher = Command::new("mosquitto_pub");
            publisher.args(common(version)).args(["-q", qos, "-t", "news/1", "-m", qos]);
            let done = run_with(&mut publisher).await?;
            ensure!(done.code == 0, "{version}: {done:?}");
        }
        let mut second = Command::new("mosquitto_sub");
        second.args(&persistent).args(["-C", "2", "-W", "60"]);
        let done = run_with(&mut second).await?;
        ensure!(done.out == "1\n2\n", "{version}: {done:?}");
        // Connecting with a clean session discards the persistent session.
        let mut clean = Command::new("mosquitto_pub");
        clean.args(common(version)).args(["-i", "lasting", "-t", "x", "-m", "x"]);
        let done = run_with(&mut clean).await?;
        ensure!(done.code == 0, "{version}: {done:?}");
        let none =
            || async { Ok((lab.metric(0, "revoq_broker_sessions_away", "").await? == 0.0).then_some(())) };
        revoq_tests::until("the session is gone", TIMEOUT, none).await.context(version)?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}
