//! Malicious clients against a running broker process. The broker keeps serving other clients and its memory
//! stays bounded. Each offender is counted, and gets the reason code or disconnection that the standard
//! requires.

mod bursts;
mod limits;
mod overload;
mod readers;
mod slow;
mod streams;
mod transports;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode, Version};
use revoq_tests::link::{BrokerRoute, PacketConnection};
use revoq_tests::{FleetConfig, ProcessFleet, packets};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The time allowed for the broker to respond or close a connection, even on a very busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between the round trips of a well-behaved client.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_millis(10);

/// The broker's listeners in addition to MQTT over TLS.
const OTHER_LISTENERS: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];

/// Starts a replica, and a broker node with these environment variables. Client certificates are optional.
async fn fleet(broker_environment: Vec<(&'static str, &'static str)>) -> Result<ProcessFleet> {
    ProcessFleet::start(FleetConfig {
        broker_environment,
        ..FleetConfig::single("optional", OTHER_LISTENERS)
    })
    .await
}

fn tcp(fleet: &ProcessFleet) -> BrokerRoute {
    BrokerRoute::Tcp(fleet.broker_tcp(0))
}

fn over(fleet: &ProcessFleet, kind: ListenerKind) -> Result<BrokerRoute> {
    Ok(BrokerRoute::Over(kind, fleet.broker_at(0, kind), fleet.tls(None)?))
}

fn tls(fleet: &ProcessFleet) -> Result<BrokerRoute> {
    Ok(BrokerRoute::Tls(fleet.broker(0), fleet.tls(None)?))
}

/// Returns the number of refusals caused by the named limit.
async fn limit_refusals(fleet: &ProcessFleet, limit: &str) -> Result<f64> {
    fleet.metric(0, "revoq_broker_limit_refusals_total", &format!("limit=\"{limit}\"")).await
}

/// Returns the number of sessions that ended with this reason code because of a client's error.
async fn faults(fleet: &ProcessFleet, reason: ReasonCode) -> Result<f64> {
    fleet.metric(0, "revoq_broker_session_faults_total", &format!("reason=\"{}\"", reason.name())).await
}

/// Sends CONNECT, and returns the connection and the broker's response.
async fn open(route: &BrokerRoute, connect: Connect) -> Result<(PacketConnection, Packet)> {
    let attempt = async {
        let mut link = PacketConnection::open(route, connect.version).await?;
        link.send(&[Packet::Connect(Box::new(connect))]).await?;
        let answer = link.read().await?.context("the stream ended before CONNACK")?;
        anyhow::Ok((link, answer))
    };
    timeout(TIMEOUT, attempt).await.context("no CONNACK")?
}

/// Connects, and expects the client to be accepted.
async fn connected(route: &BrokerRoute, version: Version, client_id: &str) -> Result<PacketConnection> {
    match open(route, Connect::new(version, client_id.parse()?)).await? {
        (link, Packet::ConnAck(ack)) if ack.reason == ReasonCode::Success => Ok(link),
        (_, other) => bail!("{client_id}: {other:?}"),
    }
}

async fn next(link: &mut PacketConnection) -> Result<Packet> {
    let packet = timeout(TIMEOUT, link.read()).await.context("no packet arrived")??;
    packet.context("the stream ended")
}

/// Subscribes, and returns the reason codes of SUBACK.
async fn subscribe(link: &mut PacketConnection, filters: &[&str], qos: QoS) -> Result<Vec<ReasonCode>> {
    link.send(&[packets::subscribe(PacketId::FIRST, filters, qos)?]).await?;
    match next(link).await? {
        Packet::SubAck(ack) => Ok(ack.reasons),
        other => bail!("SUBACK expected, not {other:?}"),
    }
}

fn publish(topic: &str, qos: QoS, packet_id: u16, payload: Bytes) -> Result<Publish> {
    let packet_id = (qos > QoS::AtMostOnce).then_some(PacketId::new(packet_id)).flatten();
    let topic = topic.parse()?;
    let properties = PublishProperties::default();
    Ok(Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload })
}

/// Expects the connection to close after DISCONNECT with `reason`, or without DISCONNECT if `reason` is
/// `None`.
async fn expect_closed(link: &mut PacketConnection, reason: Option<ReasonCode>) -> Result<()> {
    let mut received = None;
    let end = timeout(TIMEOUT, async {
        while let Ok(Some(packet)) = link.read().await {
            if let Packet::Disconnect(disconnect) = packet {
                received = Some(disconnect.reason);
            }
        }
    });
    end.await.with_context(|| format!("the connection is still open; expected {reason:?}"))?;
    ensure!(received == reason, "expected {reason:?}, received {received:?}");
    Ok(())
}

/// A well-behaved client that exchanges messages until [`WellBehavedClient::finish`] is called.
struct WellBehavedClient {
    is_over: Arc<AtomicBool>,
    task: JoinHandle<Result<()>>,
}

impl WellBehavedClient {
    async fn start(fleet: &ProcessFleet) -> Result<WellBehavedClient> {
        let mut link = connected(&tls(fleet)?, Version::V5, "bystander").await?;
        subscribe(&mut link, &["bystander"], QoS::AtLeastOnce).await?;
        let is_over = Arc::<AtomicBool>::default();
        let over = Arc::clone(&is_over);
        let task = tokio::spawn(async move {
            while !over.load(Ordering::SeqCst) {
                exchange(&mut link).await?;
                tokio::time::sleep(ROUND_TRIP_INTERVAL).await;
            }
            exchange(&mut link).await
        });
        Ok(WellBehavedClient { is_over, task })
    }

    /// Checks that the client was never disrupted, and is still served.
    async fn finish(self) -> Result<()> {
        self.is_over.store(true, Ordering::SeqCst);
        self.task.await?.context("the well-behaved client was disrupted")
    }
}

/// Publishes to the client's own subscription, and acknowledges the delivery.
async fn exchange(link: &mut PacketConnection) -> Result<()> {
    let packet = publish("bystander", QoS::AtLeastOnce, 1, Bytes::from_static(b"well"))?;
    link.send(&[Packet::Publish(packet)]).await?;
    let mut acknowledged = false;
    let mut delivered = false;
    while !(acknowledged && delivered) {
        match next(link).await? {
            Packet::PubAck(_) => acknowledged = true,
            Packet::Publish(publish) => {
                let id = publish.packet_id.context("no packet identifier")?;
                link.send(&[Packet::PubAck(revoq_mqtt::Ack::new(id, ReasonCode::Success))]).await?;
                delivered = true;
            }
            other => bail!("{other:?}"),
        }
    }
    Ok(())
}

/// Checks that the broker is running and ready, has not panicked, and has at most `connections` connections
/// left.
async fn expect_healthy(fleet: &ProcessFleet, connections: f64) -> Result<()> {
    ensure!(fleet.broker_process(0).is_running().await?, "the broker has exited");
    ensure!(!fleet.broker_process(0).log().contains("panicked"), "the broker panicked");
    revoq_tests::until("the remaining connections are closed", TIMEOUT, || async {
        Ok((fleet.metric(0, "revoq_broker_connections", "").await? <= connections).then_some(()))
    })
    .await?;
    ensure!(fleet.readiness(0).await?.0, "the broker is not ready");
    Ok(())
}
