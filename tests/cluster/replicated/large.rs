//! Large messages and large sessions in the message log.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::{Packet, PacketId, Publish, QoS, ReasonCode, Version};
use revoq_proto::{GRPC_PAGE_MAX, v1};
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, UnpackedRelease, packets, released,
    until,
};

use super::{LEADER_TIMEOUT, connect_persistent, is_long, next, retain, retained};

const MIB: usize = 1024 * 1024;
/// The largest payload that the log must store.
const LARGEST: usize = 16 * MIB;
const TOO_LARGE: usize = 18 * MIB;

fn plan(replicas: usize, brokers: usize) -> FleetConfig {
    let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", "33554432")];
    let settings = vec![("sessions", "replicated")];
    FleetConfig { settings, broker_environment, ..FleetConfig::sized(replicas, brokers) }
}

/// Publishes with RETAIN, and returns the reason code.
async fn publish_retained(client: &mut MqttTestClient, topic: &str, size: usize) -> Result<ReasonCode> {
    client.send(&retained(topic, &"x".repeat(size))?).await?;
    match client.receive().await? {
        Packet::PubAck(ack) => Ok(ack.reason),
        other => bail!("expected PUBACK, received {other:?}"),
    }
}

async fn connect_v3(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<MqttTestClient> {
    let tls = fleet.tls(Some(&device.leaf))?;
    let attempt = MqttTestClient::connect(fleet.broker(0), tls, Version::V311, client_id).await?;
    attempt.map_err(|refused| anyhow::anyhow!("{refused:?}"))
}

/// Waits until the cluster has enabled messages above 1 MiB, which happens shortly after startup.
async fn until_enabled(fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
    until("large messages are stored", LEADER_TIMEOUT, || async {
        let mut probe = fleet.connect(0, device, "probe").await?;
        Ok((!publish_retained(&mut probe, "probe", 2 * MIB).await?.is_error()).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_up_to_16_mib_are_queued_and_retained() -> Result<()> {
    let fleet = ProcessFleet::start(plan(if is_long() { 3 } else { 1 }, 1)).await?;
    fleet.set("message_access", "allow").await?;
    let device = fleet.issue("device").await?;
    until_enabled(&fleet, &device).await?;
    let (mut connected, _) = connect_persistent(&fleet, 0, &device, "connected").await?;
    connected.subscribe("large/#").await?;
    connect_persistent(&fleet, 0, &device, "offline").await?.0.subscribe("large/+").await?;
    let sizes = [2_000_000, LARGEST, 1];
    let mut publisher = connect_v3(&fleet, &device, "publisher").await?;
    for (number, size) in sizes.into_iter().enumerate() {
        publish_retained(&mut publisher, &format!("large/{number}"), size).await?;
    }
    let (offline, _) = connect_persistent(&fleet, 0, &device, "offline").await?;
    let mut late = fleet.connect(0, &device, "late").await?;
    late.subscribe("large/#").await?;
    for (name, mut client) in [("connected", connected), ("offline", offline), ("late", late)] {
        for size in sizes {
            let length = client.next_message().await?.payload.len();
            ensure!(length == size, "{name} received {length} bytes instead of {size}");
        }
    }
    let request =
        v1::ListRetainedRequest { tenant: "default".into(), filter: "large/1".into(), ..Default::default() };
    let client = v1::retained_client::RetainedClient::new(fleet.channel(0)?);
    let listed = client.max_decoding_message_size(GRPC_PAGE_MAX).list(request).await?.into_inner();
    ensure!(listed.messages.first().context("the message is not listed")?.payload.len() == LARGEST);
    let json = fleet.revoqctl_ok(&["retained", "list", "probe", "--output", "json"]).await?;
    ensure!(json.len() > 2 * MIB, "{json}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_message_is_never_acknowledged_as_stored() -> Result<()> {
    let fleet = ProcessFleet::start(plan(1, 1)).await?;
    let device = fleet.issue("device").await?;
    let mut publisher = fleet.connect(0, &device, "modern").await?;
    ensure!(
        publish_retained(&mut publisher, "large", TOO_LARGE).await?
            == ReasonCode::ImplementationSpecificError
    );
    ensure!(!publish_retained(&mut publisher, "large", 1).await?.is_error(), "the next message was refused");
    let Packet::Publish(large) = retained("large", &"x".repeat(TOO_LARGE))? else { bail!("no PUBLISH") };
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let mut publisher = connect_v3(&fleet, &device, "legacy").await?;
        let refused = Packet::Publish(Publish { qos, packet_id: PacketId::new(2), ..large.clone() });
        publisher.send_all(&[retained("small", "stored")?, refused]).await?;
        let first = publisher.receive().await?;
        ensure!(matches!(&first, Packet::PubAck(ack) if ack.packet_id.get() != 2), "{first:?}");
        let second = publisher.receive_or_end().await?;
        ensure!(second.is_none(), "{qos:?}: received {second:?} instead of the end of the connection");
    }
    let refusals = fleet.metric(0, "revoq_broker_limit_refusals_total", "log_message_size").await?;
    ensure!(refusals == 3.0, "{refusals} refusals");
    let listed = fleet.revoqctl_ok(&["session", "refused", "--output", "json"]).await?;
    ensure!(listed.contains("legacy") && listed.contains("too large for the message log"), "{listed}");
    ensure!(fleet.broker_process(0).log().contains("too large for the message log"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_continues_after_a_full_socket_without_any_acknowledgement() -> Result<()> {
    const MESSAGES: usize = 200;
    let fleet = ProcessFleet::start(plan(1, 1)).await?;
    let device = fleet.issue("device").await?;
    let (mut persistent, _) = connect_persistent(&fleet, 0, &device, "persistent").await?;
    persistent.subscribe("large/#").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for number in 0..MESSAGES {
        publish_retained(&mut publisher, &format!("large/{number}"), 100_000).await?;
    }
    let mut clean = fleet.connect(0, &device, "clean").await?;
    clean.subscribe_at("large/#", QoS::AtMostOnce).await?;
    // Each client's socket fills up while the other client is being read.
    for client in [&mut persistent, &mut clean] {
        for number in 0..MESSAGES {
            receive_unacknowledged(client).await.with_context(|| format!("message {number}"))?;
        }
    }
    Ok(())
}

/// Receives a PUBLISH without acknowledging it.
async fn receive_unacknowledged(client: &mut MqttTestClient) -> Result<Publish> {
    match client.receive().await? {
        Packet::Publish(publish) => Ok(publish),
        other => bail!("expected PUBLISH, received {other:?}"),
    }
}

/// Leaves 600 messages of 8 kB unacknowledged on broker node 0, and resumes the session on node `n`.
async fn resume_in_flight(fleet: &ProcessFleet, n: usize, qos: QoS) -> Result<()> {
    let name = format!("qos-{}", qos as u8);
    let device = fleet.issue(&format!("device-{}", qos as u8)).await?;
    let (mut client, _) = connect_persistent(fleet, 0, &device, &name).await?;
    client.subscribe_at(&name, qos).await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let mut sent = Vec::new();
    for batch in 0..6_u16 {
        for number in batch * 100..(batch + 1) * 100 {
            let Packet::Publish(publish) = retained(&name, &format!("{number:8000}"))? else {
                bail!("no PUBLISH")
            };
            let packet_id = PacketId::new(number + 1);
            publisher.send(&Packet::Publish(Publish { qos, retain: false, packet_id, ..publish })).await?;
        }
        for _ in 0..100 {
            publisher.receive().await?;
            sent.push(receive_unacknowledged(&mut client).await?);
        }
        // Reconnect, so that incomplete QoS 2 exchanges do not reach the Receive Maximum.
        publisher = fleet.connect(0, &device, "publisher").await?;
    }
    drop(client);
    // The node reports the packet identifiers of QoS 1 messages when it notices the end of the connection.
    until("the client is offline", LEADER_TIMEOUT, || async {
        let request = v1::ShowSessionsRequest { client_id: name.clone(), ..Default::default() };
        let shown = v1::sessions_client::SessionsClient::new(fleet.channel(0)?).show(request).await?;
        Ok(shown.into_inner().sessions.first().filter(|session| session.node == 0).map(|_| ()))
    })
    .await?;
    let (mut client, present) = connect_persistent(fleet, n, &device, &name).await?;
    ensure!(present, "the session is lost");
    for first in sent {
        let again = receive_unacknowledged(&mut client).await?;
        ensure!(
            again.dup && again.packet_id == first.packet_id,
            "{qos:?}: {:?} is not resent",
            first.packet_id
        );
        ensure!(again.qos == qos && again.payload == first.payload, "{qos:?}: {:?} differs", first.packet_id);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_with_600_messages_in_flight() -> Result<()> {
    let fleet = ProcessFleet::start(plan(1, 2)).await?;
    resume_in_flight(&fleet, 1, QoS::AtLeastOnce).await?;
    resume_in_flight(&fleet, 1, QoS::ExactlyOnce).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_with_megabytes_of_subscriptions() -> Result<()> {
    let fleet = ProcessFleet::start(plan(1, 1)).await?;
    let device = fleet.issue("device").await?;
    let topics: Vec<_> =
        (0..if is_long() { 1000 } else { 80 }).map(|number| format!("{number:060000}")).collect();
    let (mut client, _) = connect_persistent(&fleet, 0, &device, "many").await?;
    for topic in &topics {
        client.subscribe(topic).await?;
    }
    // A restarted broker node receives all filters at the start of its stream.
    fleet.upgrade_broker(0).await?;
    let (mut client, present) = connect_persistent(&fleet, 0, &device, "many").await?;
    ensure!(present, "the session is lost");
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for (number, topic) in topics.iter().enumerate() {
        publisher.publish_acknowledged(topic, &number.to_string()).await?;
        ensure!(next(&mut client).await? == number.to_string(), "subscription {number} is lost");
    }
    Ok(())
}

/// Returns the replica's peak response bytes and peak resident memory in KiB while `work` runs.
async fn peaks(fleet: &ProcessFleet, work: impl Future<Output = Result<()>>) -> Result<(f64, u64)> {
    let mut work = std::pin::pin!(work);
    let mut responses = 0.0_f64;
    let mut resident = 0;
    loop {
        responses = responses.max(fleet.replica_metric(0, "revoq_control_messages_response_bytes").await?);
        resident = resident.max(fleet.replica_process(0).resident_kib().await?);
        if let Ok(done) = tokio::time::timeout(Duration::from_millis(20), &mut work).await {
            return done.map(|()| (responses, resident));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_of_retained_pictures_share_one_budget() -> Result<()> {
    const PICTURE: usize = 500_000;
    // The budget is 20 MiB, of which one broker node may hold a quarter.
    const SHARE: f64 = (5 * MIB) as f64;
    let (clients, pictures) = if is_long() { (100, 40) } else { (20, 6) };
    let replica_environment = vec![("REVOQ_CONTROL_LIMITS_MEMORY", "256MiB")];
    let fleet = ProcessFleet::start(FleetConfig { replica_environment, ..plan(1, 1) }).await?;
    let device = fleet.issue("device").await?;
    let mut publisher = fleet.connect(0, &device, "camera").await?;
    for number in 0..pictures {
        retain(&mut publisher, &format!("pictures/{number:02}"), &"x".repeat(PICTURE)).await?;
    }
    let mut viewers = Vec::new();
    for number in 0..clients {
        viewers.push(fleet.connect(0, &device, &format!("viewer-{number}")).await?);
    }
    let views = viewers.into_iter().map(|mut viewer| async move {
        viewer.subscribe("pictures/#").await?;
        for number in 0..pictures {
            let picture = viewer.next_message().await?;
            ensure!(
                picture.topic.as_str() == format!("pictures/{number:02}") && picture.payload.len() == PICTURE
            );
        }
        Ok(())
    });
    let (responses, resident) = peaks(&fleet, async { try_join_all(views).await.map(drop) }).await?;
    println!("responses peaked at {responses} bytes, and the replica at {resident} KiB");
    ensure!(responses <= SHARE && resident < 256 * 1024, "{responses} bytes of responses, {resident} KiB");
    until("the budget is free", LEADER_TIMEOUT, || async {
        Ok((fleet.replica_metric(0, "revoq_control_messages_response_bytes").await? == 0.0).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_the_previous_release_work_with_current_ones_with_releases() -> Result<()> {
    let release = UnpackedRelease::find(released::PREVIOUS)?;
    let binaries = release.binaries(0..1, 1..2);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..plan(1, 2) }).await?;
    let device = fleet.issue("device").await?;
    expect_session_moves(&fleet, &device, "old-replica").await?;
    fleet.upgrade_replica(0).await?;
    expect_session_moves(&fleet, &device, "new-replica").await?;
    resume_in_flight(&fleet, 1, QoS::AtLeastOnce).await
}

/// Checks that a session with a large message moves from broker node 0 to 1 and back.
async fn expect_session_moves(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    name: &str,
) -> Result<()> {
    let first = || async { Ok(connect_persistent(fleet, 0, device, name).await.ok()) };
    let (mut client, _) = until("the message log is available", LEADER_TIMEOUT, first).await?;
    client.subscribe(name).await?;
    let mut publisher = fleet.connect(0, device, "publisher").await?;
    ensure!(publish_retained(&mut publisher, name, MIB).await? == ReasonCode::Success, "{name}");
    ensure!(receive_unacknowledged(&mut client).await?.payload.len() == MIB, "{name}");
    for n in [1, 0] {
        let resume = || async { Ok(connect_persistent(fleet, n, device, name).await.ok()) };
        let (mut client, present) = until("the session resumes", LEADER_TIMEOUT, resume).await?;
        ensure!(
            present && receive_unacknowledged(&mut client).await?.payload.len() == MIB,
            "{name} on node {n}"
        );
    }
    Ok(())
}

/// One read of the message log covers 1,001 filters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscribe_with_more_filters_than_one_read_covers_gets_every_retained_message() -> Result<()> {
    let fleet = ProcessFleet::start(plan(1, 1)).await?;
    let mut client = fleet.connect(0, &fleet.issue("device").await?, "controller").await?;
    let topics = [0, 1_000, 1_001, 2_002].map(|number| format!("state/{number}"));
    for topic in &topics {
        retain(&mut client, topic, topic).await?;
    }
    let packet_id = PacketId::new(7).context("an identifier")?;
    let filters = (0..2_003).map(|number| format!("state/{number}"));
    client.send(&packets::subscribe(packet_id, filters, QoS::AtLeastOnce)?).await?;
    ensure!(matches!(client.receive().await?, Packet::SubAck(_)));
    for topic in topics {
        ensure!(next(&mut client).await? == topic);
    }
    Ok(())
}

/// One command holds 256 KiB of copies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_flight_messages_that_need_several_commands_are_all_resent() -> Result<()> {
    let fleet = ProcessFleet::start(plan(1, 2)).await?;
    // A new cluster enables the rules of its message log shortly after the first broker node has joined.
    fleet.wait_feature("complete-delivery").await?;
    let device = fleet.issue("device").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for (number, size) in [100_000, 100_000, 100_000, 300_000, 100_000].into_iter().enumerate() {
        publish_retained(&mut publisher, &format!("large/{number}"), size).await?;
    }
    let (mut client, _) = connect_persistent(&fleet, 0, &device, "reader").await?;
    client.subscribe("large/+").await?;
    let mut unacknowledged = Vec::new();
    for _ in 0..5 {
        let Packet::Publish(publish) = client.receive().await? else { bail!("expected PUBLISH") };
        unacknowledged.push(Packet::Publish(Publish { dup: true, ..publish }));
    }
    let (mut client, _) = connect_persistent(&fleet, 1, &device, "reader").await?;
    for expected in unacknowledged {
        ensure!(client.receive().await? == expected, "a message was not resent as it was sent");
    }
    Ok(())
}
