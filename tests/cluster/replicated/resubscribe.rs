//! A client that resumes its session and repeats its subscriptions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, PacketId, QoS, Unsubscribe};
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, packets};

use super::{connect_persistent, expect_marker_next, lab, next, retain};

/// Subscribes to ten filters, and returns the number of commands that the log has applied meanwhile.
async fn subscribe_all(fleet: &ProcessFleet, client: &mut MqttTestClient, qos: QoS) -> Result<f64> {
    let commands = || fleet.replica_metric(0, "revoq_control_messages_commands_total");
    let before = commands().await?;
    for number in 0..10 {
        client.subscribe_at(&format!("command/{number}"), qos).await?;
    }
    Ok(commands().await? - before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_subscription_needs_no_command() -> Result<()> {
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 2) }).await?;
    let device = fleet.issue("device").await?;
    for (node, qos, is_stored, case) in [
        (0, QoS::AtLeastOnce, true, "new"),
        (0, QoS::AtLeastOnce, false, "unchanged"),
        (1, QoS::AtLeastOnce, true, "the node has no proof that all nodes know the filters"),
        (1, QoS::AtLeastOnce, false, "it has the proof now"),
        (0, QoS::ExactlyOnce, true, "another QoS"),
        (1, QoS::ExactlyOnce, false, "changed on another node"),
    ] {
        let (mut client, _) = connect_persistent(&fleet, node, &device, "lasting").await?;
        let commands = subscribe_all(&fleet, &mut client, qos).await?;
        // The end of the previous connection may be reported late.
        ensure!(if is_stored { commands >= 10.0 } else { commands <= 2.0 }, "{case}: {commands} commands");
    }
    let (mut client, _) = connect_persistent(&fleet, 0, &device, "lasting").await?;
    subscribe_all(&fleet, &mut client, QoS::ExactlyOnce).await?;
    expect_marker_next(&mut client, "command/3").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_subscription_receives_retained_messages_and_keeps_its_order() -> Result<()> {
    let lab = lab(1, 1).await?;
    let device = lab.issue("device").await?;
    let mut publisher = lab.connect(0, &device, "publisher").await?;
    retain(&mut publisher, "config", "retained").await?;
    for _ in 0..2 {
        let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
        client.subscribe("marker").await?;
        client.subscribe("config").await?;
        ensure!(next(&mut client).await? == "retained");
        client.ping().await?;
    }

    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    let subscribe = packets::subscribe(PacketId::FIRST, ["config"], QoS::AtLeastOnce)?;
    let unsubscribe = Unsubscribe {
        packet_id: PacketId::new(2).context("an identifier")?,
        user_properties: Default::default(),
        filters: vec!["config".parse()?],
    };
    client.send_all(&[subscribe, Packet::Unsubscribe(unsubscribe)]).await?;
    while !matches!(client.receive().await?, Packet::UnsubAck(_)) {}

    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    publisher.publish_acknowledged("config", "unwanted").await?;
    publisher.publish_acknowledged("marker", "marker").await?;
    while let message = next(&mut client).await?
        && message != "marker"
    {
        ensure!(message == "retained", "the SUBSCRIBE took effect after the UNSUBSCRIBE");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// A session whose queues were empty when it was read skips its first page. Some of these messages are stored
/// between that read and the start of the leader's pushes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_stored_while_a_session_resumes_is_delivered() -> Result<()> {
    const ROUNDS: u32 = 100;
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let mut publisher = lab.connect(1, &device, "publisher").await?;
    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    client.subscribe_at("command", QoS::AtLeastOnce).await?;
    let mut connect_time = Duration::ZERO;
    for round in 0..ROUNDS {
        let started = Instant::now();
        let delay = connect_time * round / ROUNDS;
        let payload = round.to_string();
        let resume =
            async { Ok((connect_persistent(&lab, 0, &device, "lasting").await?.0, started.elapsed())) };
        let publish = async {
            tokio::time::sleep(delay).await;
            publisher.publish_acknowledged("command", &payload).await
        };
        ((client, connect_time), _) = tokio::try_join!(resume, publish)?;
        while next(&mut client).await? != payload {}
        client.ping().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}
