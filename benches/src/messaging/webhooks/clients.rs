//! The publishers, the MQTT subscriber and the HTTP receiver.

use std::collections::HashSet;

use anyhow::{Context, Result, bail};
use axum::routing::post;
use axum::{Json, Router};
use revoq_mqtt::{Packet, PacketId, Publish, ReasonCode};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::client::{MqttClient, clean, message};
use crate::load::ServerTarget;

/// The number of messages that a publisher sends before it waits for their acknowledgements.
pub(super) const WINDOW: u16 = 20;

pub(crate) async fn connect(
    target: &ServerTarget,
    client_id: &str,
    expiry_s: Option<u32>,
) -> Result<MqttClient> {
    let mut connect = clean(client_id)?;
    connect.properties.session_expiry_s = expiry_s;
    let tls = target.tls.as_ref().context("the listener has no TLS")?.config(false)?;
    MqttClient::open(target.address, Some(tls), connect).await
}

pub(crate) async fn publish(
    mut client: MqttClient,
    topic: String,
    bytes: usize,
    mut left: usize,
) -> Result<()> {
    let message = message(topic.parse()?, vec![b'x'; bytes]);
    let packet = |id| Packet::Publish(Publish { packet_id: PacketId::new(id), ..message.clone() });
    let window: Vec<Packet> = (1..=WINDOW).map(packet).collect();
    while left > 0 {
        let count = left.min(window.len());
        client.send_all(&window[..count]).await?;
        for _ in 0..count {
            match client.read().await? {
                Some(Packet::PubAck(ack)) if ack.reason == ReasonCode::Success => left -= 1,
                other => bail!("expected a successful PUBACK, got {other:?}"),
            }
        }
    }
    Ok(())
}

/// Connects with a persistent session, and subscribes at QoS 1.
pub(super) async fn subscribe(target: &ServerTarget, filter: &str) -> Result<MqttClient> {
    let mut client = connect(target, "subscriber", Some(3600)).await?;
    client.subscribe(filter).await?;
    Ok(client)
}

/// Receives messages, and acknowledges all of one read with one write.
pub(crate) async fn consume(client: &mut MqttClient, count: usize) -> Result<()> {
    let mut received = 0;
    while received < count {
        received += client.receive().await?.len();
    }
    Ok(())
}

/// Parses the JSON of each request, but does not verify its signature.
pub(super) struct Receiver {
    pub(super) url: String,
    batches: mpsc::UnboundedReceiver<Batch>,
    seen: HashSet<String>,
}

#[derive(Deserialize)]
struct Body {
    data: Batch,
}

#[derive(Deserialize)]
struct Batch {
    messages: Vec<ReceivedMessage>,
}

#[derive(Deserialize)]
struct ReceivedMessage {
    id: String,
}

impl Receiver {
    pub(super) async fn start() -> Result<Receiver> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (sender, batches) = mpsc::unbounded_channel();
        let url = format!("http://{}/", listener.local_addr()?);
        let receive = move |Json(body): Json<Body>| async move { _ = sender.send(body.data) };
        tokio::spawn(axum::serve(listener, Router::new().route("/", post(receive))).into_future());
        Ok(Receiver { url, batches, seen: HashSet::new() })
    }

    /// Waits for this many new messages. Duplicates do not count.
    pub(super) async fn consume(&mut self, count: usize) -> Result<()> {
        let goal = self.seen.len() + count;
        while self.seen.len() < goal {
            let batch = self.batches.recv().await.context("the receiver has stopped")?;
            self.seen.extend(batch.messages.into_iter().map(|message| message.id));
        }
        Ok(())
    }
}
