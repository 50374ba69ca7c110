//! A device or backend that publishes without pause, and reconnects with a persistent MQTT 3.1.1 session.
//! It retains `online` on its status topic, and `offline` as its will.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use revoq_mqtt::{
    Ack, Connect, Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode, Version, Will,
};
use revoq_tests::{MqttTestClient, mqtt, packets, until};
use rustls::ClientConfig;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bridges::TIMEOUT;
use crate::bridges::clients::text;
use crate::bridges::mosquitto::PASSWORD;

const INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct SiteClient {
    state: Arc<ClientState>,
    task: JoinSet<()>,
}

struct ClientState {
    name: String,
    tls: Arc<ClientConfig>,
    filter: String,
    /// The client publishes to these in turn.
    topics: Vec<String>,
    acknowledged: Mutex<Vec<String>>,
    received: Mutex<Vec<String>>,
}

impl SiteClient {
    pub(super) fn new(name: &str, tls: Arc<ClientConfig>, filter: String, topics: Vec<String>) -> SiteClient {
        let name = name.to_owned();
        let acknowledged = Mutex::default();
        let received = Mutex::default();
        let state = Arc::new(ClientState { name, tls, filter, topics, acknowledged, received });
        SiteClient { state, task: JoinSet::new() }
    }

    /// Drops the connection, and tries these brokers in turn from now on. Returns once the client is served.
    pub(super) async fn move_to(&mut self, brokers: &[SocketAddr]) -> Result<()> {
        self.go_offline().await;
        let state = Arc::clone(&self.state);
        let brokers = brokers.to_vec();
        self.task.spawn(async move {
            for turn in 0..usize::MAX {
                _ = state.run(brokers[turn % brokers.len()]).await;
                sleep(INTERVAL * 4).await;
            }
        });
        self.wait_for_progress().await
    }

    pub(super) async fn go_offline(&mut self) {
        self.task.shutdown().await;
    }

    /// Opens a connection that the client has abandoned without the broker's knowledge, as after a loss of power.
    pub(super) async fn abandon_connection(&mut self, broker: SocketAddr) -> Result<MqttTestClient> {
        self.go_offline().await;
        self.state.connect(broker).await
    }

    /// Waits until two more messages on each topic are acknowledged.
    pub(super) async fn wait_for_progress(&self) -> Result<()> {
        let count = || self.state.acknowledged.lock().len();
        let goal = count() + 2 * self.state.topics.len();
        let poll = || async { Ok((count() >= goal).then_some(())) };
        until(&format!("{} publishes", self.state.name), TIMEOUT, poll).await
    }

    pub(super) fn acknowledged(&self, topic: &str) -> Vec<String> {
        self.state.acknowledged.lock().iter().filter(|message| message.starts_with(topic)).cloned().collect()
    }

    /// Those of `messages` that have arrived, in the order of their first delivery.
    pub(super) fn received(&self, messages: &[String]) -> Vec<String> {
        let mut wanted: HashSet<String> = messages.iter().cloned().collect();
        self.state.received.lock().iter().filter_map(|message| wanted.take(message)).collect()
    }

    pub(super) async fn wait_for(&self, messages: &[String]) -> Result<()> {
        let poll = || async { Ok((self.received(messages).len() == messages.len()).then_some(())) };
        until("the messages arrive", TIMEOUT, poll).await.with_context(|| {
            let received = self.received(messages);
            let missing: Vec<_> = messages.iter().filter(|message| !received.contains(message)).collect();
            format!("{} misses {missing:?}", self.state.name)
        })
    }
}

impl ClientState {
    async fn connect(&self, broker: SocketAddr) -> Result<MqttTestClient> {
        let topic = format!("status/{}", self.name).parse()?;
        let properties = PublishProperties::default();
        let will = Will {
            qos: QoS::AtLeastOnce,
            retain: true,
            topic,
            payload: "offline".into(),
            delay_s: 0,
            properties,
        };
        let login = mqtt::login(Version::V311, &self.name, Some(PASSWORD))?;
        let connect =
            Connect { client_id: self.name.parse()?, clean_start: false, will: Some(will), ..login };
        MqttTestClient::connect_with(broker, self.tls.clone(), connect).await?.ok().context("rejected")
    }

    /// Serves one connection until it fails.
    async fn run(&self, broker: SocketAddr) -> Result<()> {
        let mut client = self.connect(broker).await?;
        let online = packets::publish(&format!("status/{}", self.name), "online", QoS::AtLeastOnce)?;
        client
            .send(&Packet::Publish(Publish { retain: true, packet_id: Some(PacketId::FIRST), ..online }))
            .await?;
        ensure!(matches!(self.response(&mut client).await?, Packet::PubAck(_)));
        let subscribe = packets::subscribe(PacketId::FIRST, [self.filter.as_str()], QoS::AtLeastOnce)?;
        client.send(&subscribe).await?;
        let response = self.response(&mut client).await?;
        ensure!(matches!(response, Packet::SubAck(ack) if !ack.reasons[0].is_error()));
        loop {
            let number = self.acknowledged.lock().len();
            let topic = &self.topics[number % self.topics.len()];
            client.publish(topic, &number.to_string()).await?;
            let response = self.response(&mut client).await?;
            ensure!(matches!(response, Packet::PubAck(_)));
            self.acknowledged.lock().push(format!("{topic} {number}"));
            sleep(INTERVAL).await;
        }
    }

    /// Records and acknowledges messages until another packet arrives.
    async fn response(&self, client: &mut MqttTestClient) -> Result<Packet> {
        loop {
            let packet = client.receive().await?;
            let Packet::Publish(message) = packet else { return Ok(packet) };
            self.received.lock().push(text(&message));
            if let Some(id) = message.packet_id {
                client.send(&Packet::PubAck(Ack::new(id, ReasonCode::Success))).await?;
            }
        }
    }
}
