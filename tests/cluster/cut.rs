//! A state change through any replica cuts that certificate's sessions on every node, and no other session.

use anyhow::{Result, ensure};
use revoq_mqtt::{ReasonCode, Version};
use revoq_proto::v1::{FenceState, FenceUpdate, Transition};
use revoq_tests::{ConnectRejection, InProcessTestCluster, MqttTestClient, SessionEnd};

/// Checks that every broker node confirmed the fence, and that they cut `sessions` sessions in total.
fn expect_confirmed(fence: &FenceUpdate, sessions: u64) -> Result<()> {
    ensure!(fence.nodes.iter().all(|node| node.state() == FenceState::Confirmed), "{fence:#?}");
    let cut: u64 = fence.nodes.iter().map(|node| node.sessions_cut).sum();
    ensure!(cut == sessions, "{cut} sessions cut, not {sessions}: {fence:#?}");
    Ok(())
}

async fn expect_rejected(
    lab: &InProcessTestCluster,
    device: &revoq_tests::DeviceWithCertificate,
) -> Result<()> {
    for broker in 0..2 {
        match lab.try_connect(broker, device, "again").await? {
            Err(ConnectRejection::Tls(alert)) => {
                ensure!(alert.contains("CertificateRevoked"), "unexpected alert: {alert}");
            }
            Err(ConnectRejection::ConnAck(reason)) => {
                ensure!(reason == ReasonCode::NotAuthorized, "CONNACK {reason:?}");
            }
            Ok(_) => anyhow::bail!("{} was accepted by broker {broker}", device.name),
        }
    }
    Ok(())
}

/// Connects a victim and a bystander to both broker nodes, changes the victim's state through `replica`, and
/// checks that only the victim is cut.
async fn cut_through(
    lab: &InProcessTestCluster,
    replica: usize,
    transition: Transition,
    victim: &revoq_tests::DeviceWithCertificate,
) -> Result<()> {
    let bystander = lab.issue(&format!("bystander-{replica}-{}", transition as i32)).await?;
    let mut victims = Vec::new();
    let mut bystanders = Vec::new();
    for broker in 0..2 {
        victims.push(lab.connect(broker, victim, &format!("victim-{broker}")).await?);
        bystanders.push(lab.connect(broker, &bystander, &format!("bystander-{broker}")).await?);
    }
    let fence = lab.change(replica, transition, victim.selector()).await?;
    expect_confirmed(&fence, 2)?;
    for client in victims {
        let end = client.ended().await?;
        ensure!(end == SessionEnd::Disconnect(ReasonCode::AdministrativeAction), "{transition:?}: {end:?}");
    }
    for client in &mut bystanders {
        client.ping().await?;
    }
    expect_rejected(lab, victim).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspend_reactivate_revoke_and_delete_through_every_replica() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    for replica in 0..3 {
        let victim = lab.issue(&format!("victim-{replica}")).await?;
        cut_through(&lab, replica, Transition::Suspend, &victim).await?;
        expect_confirmed(&lab.change(replica, Transition::Reactivate, victim.selector()).await?, 0)?;
        lab.connect(0, &victim, "back").await?.ping().await?;
        cut_through(&lab, replica, Transition::Revoke, &victim).await?;
        let status = lab
            .transition(replica, Transition::Reactivate, victim.selector(), false)
            .await
            .expect_err("a revocation is permanent");
        ensure!(status.code() == tonic::Code::FailedPrecondition, "{status:?}");
        ensure!(status.message().contains("revoked") && status.message().contains("active"), "{status:?}");
        expect_rejected(&lab, &victim).await?;
        let deleted = lab.issue(&format!("deleted-{replica}")).await?;
        cut_through(&lab, replica, Transition::Delete, &deleted).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_before_mqtt_5_are_closed_without_disconnect() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (version, id) in [(Version::V31, "v31"), (Version::V311, "v311")] {
        let device = lab.issue(id).await?;
        let config = lab.tls(Some(&device.leaf))?;
        let client = MqttTestClient::connect(lab.broker(0), config.clone(), version, id)
            .await?
            .expect("a valid client");
        expect_confirmed(&lab.change(0, Transition::Suspend, device.selector()).await?, 1)?;
        ensure!(client.ended().await? == SessionEnd::Silent);
        ensure!(
            MqttTestClient::connect(lab.broker(0), config, version, id).await?.is_err(),
            "{id} was accepted"
        );
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_passes_a_shut_gate() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let sender = lab.issue("sender").await?;
    let listener = lab.issue("listener").await?;
    let mut listening = lab.connect(0, &listener, "listener").await?;
    listening.subscribe("news/#").await?;
    let mut sending = lab.connect(0, &sender, "sender").await?;
    sending.publish_acknowledged("news/1", "before").await?;
    expect_confirmed(&lab.change(0, Transition::Suspend, sender.selector()).await?, 1)?;
    // The socket may still accept bytes, but the broker must not process them.
    let _ = sending.publish("news/2", "after").await;
    let third = lab.issue("third").await?;
    lab.connect(0, &third, "third").await?.publish_acknowledged("news/3", "another").await?;
    let mut received = Vec::new();
    while received.len() < 2 {
        if let revoq_mqtt::Packet::Publish(publish) = listening.receive().await? {
            received.push(publish.topic.as_str().to_owned());
        }
    }
    ensure!(received == ["news/1", "news/3"], "{received:?}");
    lab.cluster.shutdown().await;
    Ok(())
}
