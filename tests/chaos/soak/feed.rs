//! One publisher of numbered messages, and the persistent session that must receive every one of them.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use revoq_mqtt::{Connect, Packet, QoS, Version};
use revoq_tests::{DeviceWithCertificate, MqttTestClient, ProcessFleet, packets, until};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::{BROKERS, STEP_TIMEOUT};

/// How often an idle consumer checks whether the publisher has finished.
const IDLE_POLL: Duration = Duration::from_millis(500);

pub(super) struct MessageFeed {
    pub(super) topic: &'static str,
    /// The payload sizes, which are used in turn.
    sizes: &'static [usize],
    bytes_per_second: u64,
    bytes_max: u64,
    /// The consumer's time per message. `None` means that it is offline until the publisher has finished.
    consumer_pause: Option<Duration>,
    acknowledged: AtomicU64,
    delivered: AtomicU64,
    published_bytes: AtomicU64,
    delivered_bytes: AtomicU64,
    connections: AtomicU64,
}

impl MessageFeed {
    pub(super) fn new(
        topic: &'static str,
        sizes: &'static [usize],
        bytes_per_second: u64,
        bytes_max: u64,
    ) -> MessageFeed {
        let [acknowledged, delivered, published_bytes, delivered_bytes, connections] = Default::default();
        MessageFeed {
            topic,
            sizes,
            bytes_per_second,
            bytes_max,
            consumer_pause: None,
            acknowledged,
            delivered,
            published_bytes,
            delivered_bytes,
            connections,
        }
    }

    pub(super) fn consumed_every(self, pause: Duration) -> MessageFeed {
        MessageFeed { consumer_pause: Some(pause), ..self }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.published_bytes.load(SeqCst) >= self.bytes_max
    }

    pub(super) fn delivered(&self) -> u64 {
        self.delivered.load(SeqCst)
    }

    /// The payload bytes that are acknowledged but not yet delivered.
    pub(super) fn live_bytes(&self) -> u64 {
        self.published_bytes.load(SeqCst).saturating_sub(self.delivered_bytes.load(SeqCst))
    }

    pub(super) async fn subscribe(&self, fleet: &ProcessFleet, device: &DeviceWithCertificate) -> Result<()> {
        self.connect(fleet, device, true).await?.subscribe(self.topic).await
    }

    /// Publishes until `stop`, and returns once every acknowledged message has been delivered.
    pub(super) async fn run(
        &self,
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        stop: &CancellationToken,
    ) -> Result<()> {
        let finished = CancellationToken::new();
        let publisher = async {
            self.publish(fleet, device, stop).await?;
            finished.cancel();
            Ok(())
        };
        tokio::try_join!(publisher, self.consume(fleet, device, stop, &finished)).map(drop)
    }

    /// Connects to the broker nodes in turn until one accepts.
    async fn connect(
        &self,
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        is_consumer: bool,
    ) -> Result<MqttTestClient> {
        let client_id = format!("{}-{}", self.topic, if is_consumer { "consumer" } else { "publisher" });
        let mut connect = Connect::new(Version::V5, client_id.parse()?);
        if is_consumer {
            connect.clean_start = false;
            connect.properties.session_expiry_s = Some(86_400);
        }
        until(&format!("{client_id} connects"), STEP_TIMEOUT, || async {
            let node = usize::try_from(self.connections.fetch_add(1, SeqCst))? % BROKERS;
            let attempt = MqttTestClient::connect_with(
                fleet.broker(node),
                fleet.tls(Some(&device.leaf))?,
                connect.clone(),
            );
            Ok(attempt.await.ok().and_then(Result::ok))
        })
        .await
    }

    fn size(&self, number: u64) -> Result<usize> {
        Ok(self.sizes[usize::try_from(number)? % self.sizes.len()])
    }

    /// The payload is random, so that compression does not shrink the backlog.
    fn message(&self, number: u64) -> Result<Packet> {
        let mut payload = vec![0; self.size(number)?];
        aws_lc_rs::rand::fill(&mut payload)?;
        payload[..8].copy_from_slice(&number.to_be_bytes());
        Ok(Packet::Publish(packets::publish(self.topic, payload, QoS::AtLeastOnce)?))
    }

    async fn publish(
        &self,
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        stop: &CancellationToken,
    ) -> Result<()> {
        let mut client = self.connect(fleet, device, false).await?;
        let begun = Instant::now();
        while !stop.is_cancelled() && !self.is_complete() {
            let number = self.acknowledged.load(SeqCst);
            let is_sent = client.send(&self.message(number)?).await.is_ok();
            match if is_sent { client.receive().await.ok() } else { None } {
                Some(Packet::PubAck(ack)) => {
                    ensure!(!ack.reason.is_error(), "{} {number}: {ack:?}", self.topic);
                }
                Some(Packet::Disconnect(_)) | None => {
                    client = self.connect(fleet, device, false).await?;
                    continue;
                }
                Some(other) => bail!("PUBACK expected, not {other:?}"),
            }
            self.published_bytes.fetch_add(self.size(number)? as u64, SeqCst);
            self.acknowledged.store(number + 1, SeqCst);
            let due_ms = self.published_bytes.load(SeqCst) * 1_000 / self.bytes_per_second;
            sleep_until(begun + Duration::from_millis(due_ms)).await;
        }
        Ok(())
    }

    /// Checks that first deliveries have no gap. Messages may be repeated after a reconnection.
    async fn consume(
        &self,
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        operated: &CancellationToken,
        finished: &CancellationToken,
    ) -> Result<()> {
        if self.consumer_pause.is_none() {
            operated.cancelled().await;
        }
        let mut client = self.connect(fleet, device, true).await?;
        let mut progress = Instant::now();
        while !finished.is_cancelled() || self.delivered() < self.acknowledged.load(SeqCst) {
            let expected = self.delivered();
            ensure!(progress.elapsed() < STEP_TIMEOUT, "{} {expected} is not delivered", self.topic);
            let Ok(received) = timeout(IDLE_POLL, client.receive()).await else { continue };
            let Ok(Packet::Publish(publish)) = received else {
                client = self.connect(fleet, device, true).await?;
                ensure!(client.is_session_present(), "the session of {} is lost", self.topic);
                continue;
            };
            let number = u64::from_be_bytes(publish.payload[..8].try_into()?);
            ensure!(number <= expected, "{} {expected} is lost: {number} arrived instead", self.topic);
            ensure!(publish.payload.len() == self.size(number)?, "{} {number} is truncated", self.topic);
            if number == expected {
                self.delivered_bytes.fetch_add(publish.payload.len() as u64, SeqCst);
                self.delivered.store(number + 1, SeqCst);
                progress = Instant::now();
            }
            if let Some(pause) = self.consumer_pause.filter(|_| !operated.is_cancelled()) {
                sleep(pause).await;
            }
            if let Some(packet_id) = publish.packet_id {
                // A broken connection is noticed by the next read.
                let ack = revoq_mqtt::Ack::new(packet_id, revoq_mqtt::ReasonCode::Success);
                let _ = client.send(&Packet::PubAck(ack)).await;
            }
        }
        Ok(())
    }
}
