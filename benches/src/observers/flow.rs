//! A session that publishes to itself and counts acknowledgements and deliveries.

use std::time::Duration;

use anyhow::{Result, bail};
use revoq_mqtt::{Packet, PacketId, Publish, ReasonCode, Topic};
use tokio_util::sync::CancellationToken;

use crate::client::{MqttClient, message};

/// The counters of one flow.
#[derive(Default)]
pub(crate) struct FlowCounters {
    pub(crate) acknowledged: u64,
    pub(crate) delivered: u64,
    pub(crate) broken: bool,
}

const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// How long a stopped flow waits for messages in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Publishes until `stop` is cancelled, then waits for messages in flight.
pub(crate) async fn run(mut client: MqttClient, topic: Topic, stop: CancellationToken) -> FlowCounters {
    let mut counters = FlowCounters::default();
    let message = message(topic, [b'x'; 100].as_slice());
    let mut sent = 0;
    let mut id = PacketId::FIRST;
    let mut ticks = tokio::time::interval(PUBLISH_INTERVAL);
    loop {
        let step = tokio::select! {
            () = stop.cancelled() => break,
            _ = ticks.tick() => {
                id = id.next();
                sent += 1;
                client.send(&Packet::Publish(Publish { packet_id: Some(id), ..message.clone() })).await
            }
            packet = client.read() => handle_packet(&mut client, packet, &mut counters).await,
        };
        if step.is_err() {
            counters.broken = true;
            return counters;
        }
    }
    let drain = async {
        while counters.acknowledged < sent || counters.delivered < sent {
            let packet = client.read().await;
            if handle_packet(&mut client, packet, &mut counters).await.is_err() {
                counters.broken = true;
                break;
            }
        }
    };
    // Messages that have not arrived by the deadline count as lost.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
    counters
}

async fn handle_packet(
    client: &mut MqttClient,
    packet: Result<Option<Packet>>,
    counters: &mut FlowCounters,
) -> Result<()> {
    match packet? {
        Some(Packet::PubAck(_)) => counters.acknowledged += 1,
        Some(Packet::Publish(publish)) => {
            counters.delivered += 1;
            if let Some(id) = publish.packet_id {
                client.send(&Packet::PubAck(revoq_mqtt::Ack::new(id, ReasonCode::Success))).await?;
            }
        }
        other => bail!("the flow ended: {other:?}"),
    }
    Ok(())
}
