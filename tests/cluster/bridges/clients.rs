//! Publishers and subscribers that reconnect after a failure. A message is written as `TOPIC PAYLOAD`.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Publish, QoS, Version};
use revoq_tests::{ClusterAccess, DeviceWithCertificate, MqttTestClient, packets, until};
use rustls::ClientConfig;
use tokio::time::timeout;

use super::TIMEOUT;

/// mosquitto's default Receive Maximum.
const WINDOW: usize = 20;
/// A topic that no bridge forwards.
const PROBE: &str = "probe";

pub(super) fn numbered(topic: &str, numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{topic} {number}")).collect()
}

pub(super) fn text(message: &Publish) -> String {
    format!("{} {}", message.topic.as_str(), String::from_utf8_lossy(&message.payload))
}

/// A TLS listener, and a client certificate that it accepts.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    pub(super) tls: Arc<ClientConfig>,
}

impl Endpoint {
    pub(super) fn new(
        cluster: &ClusterAccess,
        node: usize,
        device: &DeviceWithCertificate,
    ) -> Result<Endpoint> {
        Ok(Endpoint { address: cluster.broker(node), tls: cluster.tls(Some(&device.leaf))? })
    }

    async fn connect(&self, connect: Connect) -> Result<MqttTestClient> {
        until("a connection", TIMEOUT, || async {
            Ok(MqttTestClient::connect_with(self.address, self.tls.clone(), connect.clone()).await?.ok())
        })
        .await
    }

    pub(super) async fn connect_clean(&self) -> Result<MqttTestClient> {
        self.connect(Connect::new(Version::V5, "".parse()?)).await
    }

    /// Publishes at QoS 1, and returns once every message is acknowledged.
    pub(super) async fn publish(&self, messages: &[impl AsRef<str>]) -> Result<()> {
        self.send(messages, false).await
    }

    /// Like [`Self::publish`], with RETAIN.
    pub(super) async fn retain(&self, messages: &[impl AsRef<str>]) -> Result<()> {
        self.send(messages, true).await
    }

    async fn send(&self, messages: &[impl AsRef<str>], retain: bool) -> Result<()> {
        let mut all = Vec::new();
        for (message, id) in messages.iter().zip(1..) {
            let (topic, payload) = message.as_ref().split_once(' ').context("a topic and a payload")?;
            let publish = packets::publish(topic, payload.to_owned(), QoS::AtLeastOnce)?;
            all.push(Packet::Publish(Publish { retain, packet_id: PacketId::new(id), ..publish }));
        }
        until("the messages are acknowledged", TIMEOUT, || async {
            let mut client = self.connect_clean().await?;
            for window in all.chunks(WINDOW) {
                _ = client.send_all(window).await;
                for _ in window {
                    if !matches!(client.receive().await, Ok(Packet::PubAck(ack)) if !ack.reason.is_error()) {
                        return Ok(None);
                    }
                }
            }
            Ok(Some(()))
        })
        .await
    }

    /// Subscribes with a persistent session, whose client identifier derives from the filter.
    pub(super) async fn subscribe(&self, filter: &str) -> Result<Subscriber> {
        let connect = packets::persistent(&filter.replace(['/', '+', '#'], "-"), 3600)?;
        let client = until("a subscription", TIMEOUT, || async {
            let mut client = self.connect(connect.clone()).await?;
            Ok(client.subscribe(filter).await.is_ok().then_some(client))
        })
        .await?;
        Ok(Subscriber { endpoint: self.clone(), connect, client, seen: HashSet::new(), duplicates: 0 })
    }

    /// Waits until exactly these messages, in alphabetical order, are retained under `filter`.
    pub(super) async fn expect_retained(&self, filter: &str, expected: &[&str]) -> Result<()> {
        let poll = || async { Ok(self.retained(filter).await.ok().filter(|found| found == expected)) };
        let is_met = until("the retained messages", TIMEOUT, poll).await.is_ok();
        ensure!(is_met, "{:?} is retained instead of {expected:?}", self.retained(filter).await);
        Ok(())
    }

    async fn retained(&self, filter: &str) -> Result<Vec<String>> {
        let mut client = self.connect_clean().await?;
        let mut found = Vec::new();
        client.subscribe(PROBE).await?;
        client.subscribe(filter).await?;
        client.publish(PROBE, "").await?;
        loop {
            let message = client.next_message().await?;
            if message.topic.as_str() == PROBE {
                found.sort();
                return Ok(found);
            }
            found.extend(message.retain.then(|| text(&message)));
        }
    }
}

pub(super) struct Subscriber {
    endpoint: Endpoint,
    connect: Connect,
    client: MqttTestClient,
    seen: HashSet<String>,
    pub(super) duplicates: usize,
}

impl Subscriber {
    /// Returns the next message that is not a duplicate.
    pub(super) async fn receive(&mut self) -> Result<String> {
        let receive = async {
            loop {
                match self.client.next_message().await.as_ref().map(text) {
                    Ok(message) if self.seen.insert(message.clone()) => return anyhow::Ok(message),
                    Ok(_) => self.duplicates += 1,
                    Err(_) => self.client = self.endpoint.connect(self.connect.clone()).await?,
                }
            }
        };
        timeout(TIMEOUT, receive).await.context("no new message arrived")?
    }

    /// Expects these messages next and in this order, apart from duplicates.
    pub(super) async fn expect(&mut self, messages: &[impl AsRef<str>]) -> Result<()> {
        for message in messages {
            let expected: &str = message.as_ref();
            let received = self.receive().await.with_context(|| format!("expected {expected:.60}"))?;
            ensure!(received == expected, "expected {expected:.60}, received {received:.60}");
        }
        Ok(())
    }
}
