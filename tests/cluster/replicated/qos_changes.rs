//! Queued messages stay in order when a subscription change alters the QoS at which they are delivered.

use std::num::{NonZeroU16, NonZeroU32};

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Ack, Packet, PacketId, Publish, QoS, ReasonCode, Unsubscribe};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets};

use super::{connect_persistent, next, persistent_connect_packet, text};

const TOPIC: &str = "a/b";
const PACKET_SIZE_MAX: u16 = 1000;

/// A publisher, and a QoS 1 subscriber that accepts one message at a time. Both use broker node 0.
struct Fixture {
    fleet: ProcessFleet,
    device: DeviceWithCertificate,
    publisher: MqttTestClient,
    subscriber: MqttTestClient,
}

impl Fixture {
    async fn start() -> Result<Fixture> {
        let settings = vec![("sessions", "replicated")];
        let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 2) }).await?;
        let device = fleet.issue("device").await?;
        let mut connect = persistent_connect_packet("subscriber")?;
        connect.properties.receive_max = NonZeroU16::new(1);
        connect.properties.packet_size_max = NonZeroU32::new(PACKET_SIZE_MAX.into());
        let mut subscriber = fleet.connect_with(0, &device, connect).await?;
        subscriber.subscribe(TOPIC).await?;
        let publisher = fleet.connect(0, &device, "publisher").await?;
        Ok(Fixture { fleet, device, publisher, subscriber })
    }

    /// Publishes at QoS 2.
    async fn publish(&mut self, payload: &str) -> Result<()> {
        let publish = packets::publish(TOPIC, payload.to_owned(), QoS::ExactlyOnce)?;
        let publish = Packet::Publish(Publish { packet_id: Some(PacketId::FIRST), ..publish });
        for packet in [publish, Packet::PubRel(Ack::new(PacketId::FIRST, ReasonCode::Success))] {
            self.publisher.send(&packet).await?;
            self.publisher.receive().await?;
        }
        self.flush().await
    }

    /// Waits until the log has applied the earlier commands of the subscriber's node.
    async fn flush(&mut self) -> Result<()> {
        super::retain(&mut self.publisher, "unrelated", "x").await
    }

    /// Receives a message, and returns the acknowledgement without sending it.
    async fn receive(&mut self, expected: &str) -> Result<Ack> {
        let packet = self.subscriber.receive().await?;
        let Packet::Publish(publish) = packet else { bail!("expected PUBLISH, received {packet:?}") };
        ensure!(text(&publish) == expected, "expected {expected:?}, received {publish:?}");
        Ok(Ack::new(publish.packet_id.context("no packet identifier")?, ReasonCode::Success))
    }

    /// Resumes the session on broker node 1. Earlier messages may be repeated.
    async fn expect_rest_in_order(&self) -> Result<()> {
        let (mut client, _) = connect_persistent(&self.fleet, 1, &self.device, "subscriber").await?;
        let mut received = Vec::new();
        while received.len() < 2 {
            received.extend(
                Some(next(&mut client).await?).filter(|payload| payload == "second" || payload == "third"),
            );
        }
        ensure!(received == ["second", "third"], "received {received:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lowering_the_qos_preserves_order_across_a_reconnect() -> Result<()> {
    let mut fixture = Fixture::start().await?;
    fixture.subscriber.subscribe_at("a/+", QoS::ExactlyOnce).await?;
    // The oversized message holds the only reserved identifier, so the next one has none when its turn comes.
    for payload in ["first", &"x".repeat(PACKET_SIZE_MAX.into()), "second"] {
        fixture.publish(payload).await?;
    }
    let first = fixture.receive("first").await?;
    let filters = vec!["a/+".parse()?];
    let user_properties = Default::default();
    let unsubscribe = Unsubscribe { packet_id: PacketId::FIRST, user_properties, filters };
    fixture.subscriber.send(&Packet::Unsubscribe(unsubscribe)).await?;
    fixture.subscriber.receive().await?;
    fixture.publish("third").await?;
    // The responses are PUBREL and the next PUBLISH, which the client treats as lost with the connection.
    for packet in [Packet::PubRec(first.clone()), Packet::PubComp(first)] {
        fixture.subscriber.send(&packet).await?;
        fixture.subscriber.receive().await?;
    }
    fixture.expect_rest_in_order().await
}

async fn raise_qos_and_crash(is_second_sent: bool) -> Result<()> {
    let mut fixture = Fixture::start().await?;
    fixture.publish("first").await?;
    fixture.publish("second").await?;
    let first = fixture.receive("first").await?;
    fixture.subscriber.subscribe_at(TOPIC, QoS::ExactlyOnce).await?;
    if is_second_sent {
        fixture.subscriber.send(&Packet::PubAck(first)).await?;
        // The client treats this message as lost with the connection.
        fixture.receive("second").await?;
    }
    fixture.publish("third").await?;
    fixture.subscriber.ping().await?;
    fixture.flush().await?;
    fixture.fleet.broker_process(0).kill().await?;
    fixture.expect_rest_in_order().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raising_the_qos_preserves_the_order_of_queued_messages_across_a_crash() -> Result<()> {
    raise_qos_and_crash(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raising_the_qos_preserves_the_order_of_in_flight_messages_across_a_crash() -> Result<()> {
    raise_qos_and_crash(true).await
}
