//! Messages between broker nodes: a subscriber on any node receives messages published on any other.

mod addresses;
mod denied;
mod groups;
mod million;
mod mixed_config;
mod operators;
mod races;
mod tenants;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Ack, Connect, Packet, Publish, PublishProperties, QoS, ReasonCode, Version};
use revoq_tests::transports::{self, TransportStream};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, is_long, packets};
use tokio::sync::watch;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(60);
const NODES: usize = 3;

/// Three linked broker nodes and one device.
struct MeshFixture {
    lab: InProcessTestCluster,
    device: DeviceWithCertificate,
}

impl MeshFixture {
    async fn start() -> Result<MeshFixture> {
        let lab = InProcessTestCluster::start(1, NODES).await?;
        lab.wait_linked().await?;
        let device = lab.issue("device").await?;
        Ok(MeshFixture { lab, device })
    }

    async fn client(&self, node: usize, client_id: &str) -> Result<MqttTestClient> {
        self.lab.connect(node, &self.device, client_id).await
    }
}

fn message(topic: &str, payload: impl Into<Bytes>, qos: QoS) -> Result<Packet> {
    Ok(Packet::Publish(packets::publish(topic, payload, qos)?))
}

/// Sends PINGREQ, and returns the payloads that arrive before PINGRESP. Does not acknowledge them.
async fn pending_payloads(client: &mut MqttTestClient) -> Result<Vec<String>> {
    client.send(&Packet::PingReq).await?;
    let mut all = Vec::new();
    loop {
        match client.receive().await? {
            Packet::Publish(publish) => all.push(String::from_utf8(publish.payload.to_vec())?),
            Packet::PingResp => return Ok(all),
            _ => {}
        }
    }
}

/// Publishes `packet` and completes the acknowledgement flow for its QoS.
async fn publish<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    client: &mut MqttTestClient<S>,
    packet: &Packet,
) -> Result<ReasonCode> {
    client.send(packet).await?;
    let Packet::Publish(Publish { qos, .. }) = packet else { return Ok(ReasonCode::Success) };
    if *qos == QoS::AtMostOnce {
        return Ok(ReasonCode::Success);
    }
    loop {
        match client.receive().await? {
            Packet::PubAck(ack) => return Ok(ack.reason),
            Packet::PubRec(ack) => {
                client.send(&Packet::PubRel(Ack::new(ack.packet_id, ReasonCode::Success))).await?;
            }
            Packet::PubComp(ack) => return Ok(ack.reason),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_qos_size_version_and_transport_crosses_nodes() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let tls = fixture.lab.tls(Some(&fixture.device.leaf))?;
    let kinds = [ListenerKind::Tls, ListenerKind::SecureWebSocket, ListenerKind::Quic];
    let connect = async |node: usize, kind, version, id: String| -> Result<MqttTestClient<TransportStream>> {
        let connect = Connect { keepalive_s: 60, ..Connect::new(version, id.parse()?) };
        let opened = transports::open(kind, fixture.lab.address(node, kind)?, tls.clone());
        MqttTestClient::connect_over(opened, connect).await?.map_err(|refused| anyhow::anyhow!("{refused:?}"))
    };
    let versions = [Version::V5, Version::V311, Version::V5];
    let mut subscribers = Vec::new();
    for (n, kind) in kinds.into_iter().enumerate() {
        let mut client = connect(n, kind, versions[n], format!("sub-{n}")).await?;
        for filter in ["size/+/#", "size/exact"] {
            client.subscribe_at(filter, QoS::ExactlyOnce).await?;
        }
        subscribers.push(client);
    }
    for (n, kind) in kinds.into_iter().enumerate() {
        let mut publisher = connect(n, kind, versions[(n + 1) % 3], format!("pub-{n}")).await?;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for size in [1, 100, 70_000, 900_000] {
                let payload = vec![u8::try_from(n)?; size];
                publish(&mut publisher, &message("size/exact", payload.clone(), qos)?).await?;
                for client in &mut subscribers {
                    // Both filters match, but only one copy is delivered.
                    let received = client.next_message().await?;
                    ensure!(
                        (received.qos, received.payload == payload) == (qos, true),
                        "{qos:?}, {size}: {received:?}"
                    );
                }
            }
        }
        publish(&mut publisher, &message("other", "no", QoS::AtLeastOnce)?).await?;
    }
    // Check that no other message was delivered.
    for client in &mut subscribers {
        client.send(&message("size/exact", "last", QoS::AtMostOnce)?).await?;
        ensure!(client.next_message().await?.payload == "last", "a message arrived twice");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publishers_message_order_is_preserved_across_nodes() -> Result<()> {
    const MESSAGES: usize = 5_000;
    // The limit on messages in flight. At QoS 0, the broker drops messages if the subscriber falls behind.
    const IN_FLIGHT_MAX: usize = 400;
    let fixture = MeshFixture::start().await?;
    let mut subscriber = fixture.client(1, "sub").await?;
    subscriber.subscribe_at("order/#", QoS::AtMostOnce).await?;
    let publishers =
        try_join_all([0, 2].map(|node| fixture.client(node, if node == 0 { "pub-0" } else { "pub-2" })))
            .await?;
    let (taken, seen) = watch::channel([0, 0]);
    let mut sending = JoinSet::new();
    for (number, mut publisher) in publishers.into_iter().enumerate() {
        let mut seen = seen.clone();
        sending.spawn(async move {
            for chunk in (0..MESSAGES).collect::<Vec<_>>().chunks(50) {
                seen.wait_for(|taken| taken[number] + IN_FLIGHT_MAX > chunk[0]).await?;
                let one = |n: &usize| message(&format!("order/{number}"), n.to_string(), QoS::AtMostOnce);
                publisher.send_all(&chunk.iter().map(one).collect::<Result<Vec<_>>>()?).await?;
                publisher.ping().await?;
            }
            Ok::<_, anyhow::Error>(())
        });
    }
    loop {
        let expected = *taken.borrow();
        if expected == [MESSAGES; 2] {
            break;
        }
        let received = subscriber.next_message().await.with_context(|| format!("received {expected:?}"))?;
        let from: usize = received.topic.as_str().trim_start_matches("order/").parse()?;
        ensure!(received.payload == expected[from].to_string(), "expected {expected:?}, got {received:?}");
        taken.send_modify(|taken| taken[from] += 1);
    }
    for sent in sending.join_all().await {
        sent?;
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_subscriber_does_not_block_other_clients() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let mut stuck = fixture.client(1, "stuck").await?;
    stuck.subscribe_at("load/#", QoS::AtLeastOnce).await?;
    let mut healthy = fixture.client(1, "healthy").await?;
    healthy.subscribe_at("load/#", QoS::AtMostOnce).await?;
    let mut publisher = fixture.client(0, "publisher").await?;
    let begin = Instant::now();
    // 64 MiB in total, none of which the stalled subscriber reads.
    for n in 0..1_024 {
        publish(&mut publisher, &message(&format!("load/{n}"), vec![0; 65_536], QoS::AtLeastOnce)?).await?;
        let received = healthy.next_message().await?;
        ensure!(received.topic.as_str() == format!("load/{n}"), "{received:?}");
    }
    eprintln!("1,024 messages with a stalled subscriber: {:?}", begin.elapsed());
    drop(stuck);
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

/// The order must hold even though SUBACK is delayed until the other nodes have confirmed the subscription.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_arrive_after_suback() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let mut publisher = fixture.client(0, "publisher").await?;
    let Packet::Publish(plain) = message("kept/x", "old", QoS::AtLeastOnce)? else { unreachable!() };
    publish(&mut publisher, &Packet::Publish(Publish { retain: true, ..plain })).await?;
    for _ in 0..if is_long() { 100 } else { 25 } {
        let mut subscriber = fixture.client(0, "subscriber").await?;
        // SUBACK must be the next packet.
        subscriber.subscribe_at("kept/#", QoS::AtMostOnce).await?;
        ensure!(subscriber.next_message().await?.payload == "old", "expected the retained message");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_options_apply_to_messages_from_other_nodes() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let mut publisher = fixture.client(0, "publisher").await?;
    let nobody = publish(&mut publisher, &message("asked/x", "early", QoS::AtLeastOnce)?).await?;
    ensure!(nobody == ReasonCode::NoMatchingSubscribers, "{nobody:?}");
    let mut subscriber = fixture.client(2, "subscriber").await?;
    subscriber.subscribe_at("asked/#", QoS::AtMostOnce).await?;
    let Packet::Publish(plain) = message("asked/x", "late", QoS::AtLeastOnce)? else { unreachable!() };
    let properties = PublishProperties { expiry_s: Some(3_600), ..plain.properties.clone() };
    let somebody =
        publish(&mut publisher, &Packet::Publish(Publish { retain: true, properties, ..plain })).await?;
    ensure!(somebody == ReasonCode::Success, "{somebody:?}");
    let received = subscriber.next_message().await?;
    ensure!((received.qos, received.retain) == (QoS::AtMostOnce, false), "{received:?}");
    ensure!(received.properties.expiry_s.is_some_and(|left| (3_300..=3_600).contains(&left)), "{received:?}");
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
