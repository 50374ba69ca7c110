//! Clients that disconnect and reconnect immediately. Packets sent on the old connection are processed
//! however soon the new connection arrives.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, Packet, QoS, Version};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::transports::open;
use revoq_tests::{FleetConfig, ProcessFleet, is_long, packets};
use rustls::ClientConfig;
use tokio::time::sleep;

/// DISCONNECT with Normal disconnection and a Session Expiry Interval of 0.
const DISCONNECT_AND_EXPIRE: [u8; 9] = [0xE0, 7, 0, 5, 0x11, 0, 0, 0, 0];

/// The number of times that each client reconnects.
fn rounds() -> usize {
    if is_long() { 60 } else { 15 }
}

struct ReconnectFixture {
    fleet: ProcessFleet,
    tls: Arc<ClientConfig>,
}

impl ReconnectFixture {
    /// Starts a broker node with two threads. With a single thread, the old connection would always be served
    /// first.
    async fn start() -> Result<ReconnectFixture> {
        let broker_environment = vec![("REVOQ_BROKER_WORKER_THREADS", "2")];
        let also =
            ListenerKind::ALL.into_iter().filter(|kind| *kind != ListenerKind::Tls).collect::<Vec<_>>();
        let fleet =
            ProcessFleet::start(FleetConfig { broker_environment, ..FleetConfig::single("optional", also) })
                .await?;
        let tls = fleet.tls(Some(&fleet.issue("device").await?.leaf))?;
        Ok(ReconnectFixture { fleet, tls })
    }

    /// Connects and expects success. Returns the client and Session Present.
    async fn join(&self, kind: ListenerKind, connect: &Connect) -> Result<(RawMqttClient, bool)> {
        let wire = open(kind, self.fleet.broker_at(0, kind), self.tls.clone()).await;
        let mut raw = RawMqttClient::new(wire.with_context(|| format!("{kind:?}"))?, connect.version);
        let ack = raw.connect_accepted(connect.clone()).await?;
        Ok((raw, ack.session_present))
    }

    async fn subscriber(&self, client_id: &str, filter: &str) -> Result<RawMqttClient> {
        let connect = Connect::new(Version::V5, client_id.parse()?);
        let (mut raw, _) = self.join(ListenerKind::Tcp, &connect).await?;
        raw.subscribe_at(filter, QoS::AtMostOnce).await?;
        Ok(raw)
    }
}

/// Returns a CONNECT packet with a will whose payload is `gone`.
fn with_will(client_id: &str, topic: &str) -> Result<Connect> {
    let will = packets::will(topic, "gone", QoS::AtMostOnce)?;
    Ok(Connect { will: Some(will), ..Connect::new(Version::V5, client_id.parse()?) })
}

fn message(topic: &str, payload: String) -> Result<Packet> {
    Ok(Packet::Publish(packets::publish(topic, payload, QoS::AtMostOnce)?))
}

// A single thread ensures that packets reach the broker's sockets in the order sent, on every transport.
#[tokio::test]
async fn disconnect_is_processed_before_an_immediate_reconnect() -> Result<()> {
    let fixture = ReconnectFixture::start().await?;
    for kind in ListenerKind::ALL {
        for clean_start in [true, false] {
            let topic = format!("{kind:?}/{clean_start}");
            let mut watcher = fixture.subscriber(&format!("watches {topic}"), &topic).await?;
            let mut connect = with_will(&topic, &topic)?;
            connect.clean_start = clean_start;
            connect.properties.session_expiry_s = Some(600);
            for round in 0..rounds() {
                let (mut client, present) = fixture.join(kind, &connect).await?;
                ensure!(!present, client.failed("the session survived DISCONNECT"));
                client.send_packet(&message(&topic, round.to_string())?).await?;
                client.send(DISCONNECT_AND_EXPIRE).await?;
            }
            let (_client, _) = fixture.join(kind, &connect).await?;
            // Every message arrives in order, with no will in between.
            for round in 0..rounds() {
                watcher.take(&round.to_string()).await.with_context(|| topic.clone())?;
            }
            watcher.expect_quiet().await?;
        }
    }
    Ok(())
}

/// Publishes as fast as the broker accepts messages, until an error occurs.
async fn flood(mut publisher: RawMqttClient) -> Result<()> {
    let packet = message("flood", "x".repeat(1_000))?;
    loop {
        for _ in 0..20 {
            publisher.send_packet(&packet).await?;
        }
        publisher.expect_quiet().await?;
    }
}

/// The client closes its socket with unread messages, which resets the connection while the broker is still
/// writing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnect_is_processed_when_the_client_has_stopped_reading() -> Result<()> {
    let fixture = ReconnectFixture::start().await?;
    for kind in [ListenerKind::Tcp, ListenerKind::Tls] {
        let topic = format!("will/{kind:?}");
        let mut watcher = fixture.subscriber(&format!("watches {topic}"), &topic).await?;
        let connect = Connect::new(Version::V5, format!("floods {topic}").parse()?);
        let (publisher, _) = fixture.join(ListenerKind::Tcp, &connect).await?;
        let flood = tokio::spawn(flood(publisher));
        for round in 0..rounds() {
            let (mut client, _) =
                fixture.join(kind, &with_will(&format!("{topic}/{round}"), &topic)?).await?;
            client.subscribe_at("flood", QoS::AtMostOnce).await?;
            // Stop reading while the flood continues.
            sleep(Duration::from_millis(3)).await;
            client.send([0xE0, 0]).await?;
        }
        ensure!(!flood.is_finished(), "the flood stopped early");
        flood.abort();
        // Wait until only the watcher is connected.
        fixture.fleet.wait_metric(0, "revoq_broker_sessions ", "", 1.0).await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}
