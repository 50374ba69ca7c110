//! Runs a set of clients against a broker, and records who connects and who receives what.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use revoq_mqtt::{Connect, Packet, PacketId, QoS, Version};
use revoq_tests::mqtt::{login, message, tls};
use revoq_tests::transports::{TransportStream, open};
use revoq_tests::{LeafCertificate, MqttTestClient, packets};

use super::installation::{Installation, LISTENERS, MARKER, address};

const TOPICS: [&str; 19] = [
    "a",
    "a/",
    "a/b",
    "a/ann",
    "a/bob/z",
    "a/a/b",
    "a/b/b",
    "a/Jörg M",
    "a/pump",
    "a/x-valve",
    "a/%u",
    "a/c0",
    "a/c2",
    "ann",
    "ann/b",
    "valve/b",
    "z/z",
    "$s/b",
    "$s/ann",
];

/// One way to connect.
#[derive(Clone, Default)]
pub(super) struct Attempt {
    pub(super) listener: usize,
    pub(super) login: Option<(&'static str, &'static str)>,
    pub(super) certificate: Option<(&'static str, LeafCertificate)>,
}

struct Client {
    name: String,
    connection: MqttTestClient<TransportStream>,
}

/// Records the messages of one round. Those of earlier rounds may still be retained.
struct Transcript {
    round: String,
    lines: BTreeSet<String>,
}

impl Transcript {
    async fn read_until(&mut self, client: &mut Client, is_last: impl Fn(&Packet) -> bool) -> Result<()> {
        loop {
            let packet = client.connection.receive().await.with_context(|| client.name.clone())?;
            match &packet {
                Packet::Publish(publish) if publish.payload.starts_with(self.round.as_bytes()) => {
                    let verb = if publish.retain { "finds retained" } else { "receives" };
                    let topic = publish.topic.as_str();
                    let payload = String::from_utf8_lossy(&publish.payload);
                    self.lines.insert(format!("{} {verb} {topic}: {payload}", client.name));
                }
                Packet::SubAck(ack) => {
                    self.lines.extend([format!("{} subscribes: {:?}", client.name, ack.reasons)]);
                }
                _ => {}
            }
            if is_last(&packet) {
                return Ok(());
            }
        }
    }

    async fn subscribe(&mut self, clients: &mut [Client]) -> Result<()> {
        for client in clients {
            let subscribe = packets::subscribe(PacketId::FIRST, ["#", "$s/+", MARKER], QoS::AtMostOnce)?;
            client.connection.send(&subscribe).await?;
            self.read_until(client, |packet| matches!(packet, Packet::SubAck(_))).await?;
        }
        Ok(())
    }

    async fn publish(&mut self, client: &mut Client, topic: &str, retain: bool) -> Result<()> {
        let mut packet = message(topic, &format!("{}{}", self.round, client.name), Some(PacketId::FIRST))?;
        if let Packet::Publish(publish) = &mut packet {
            publish.retain = retain;
        }
        client.connection.send(&packet).await?;
        self.read_until(client, |packet| matches!(packet, Packet::PubAck(_))).await
    }

    /// Reads everything that precedes a new marker.
    async fn drain(&mut self, clients: &mut [Client]) -> Result<()> {
        clients
            .first_mut()
            .context("no client connected")?
            .connection
            .send(&message(MARKER, "", None)?)
            .await?;
        for client in clients {
            self.read_until(client, |it| matches!(it, Packet::Publish(it) if it.topic.as_str() == MARKER))
                .await?;
        }
        Ok(())
    }
}

impl Attempt {
    /// Returns `None` if the broker rejects the client.
    pub(super) async fn connect(
        &self,
        source: &Installation,
        n: usize,
    ) -> Result<Option<MqttTestClient<TransportStream>>> {
        self.connect_as(source, [Version::V5, Version::V311, Version::V5][n % 3], &format!("c{n}")).await
    }

    async fn connect_as(
        &self,
        source: &Installation,
        version: Version,
        client_id: &str,
    ) -> Result<Option<MqttTestClient<TransportStream>>> {
        let client_id = client_id.parse()?;
        let connect = match self.login {
            Some((username, password)) => Connect { client_id, ..login(version, username, Some(password))? },
            None => Connect::new(version, client_id),
        };
        let leaf = self.certificate.as_ref().map(|(_, leaf)| leaf);
        let tls = tls(&source.root.chain[0], leaf, rustls::ALL_VERSIONS)?;
        let stream = open(LISTENERS[self.listener].0, address(self.listener), tls);
        Ok(MqttTestClient::connect_over(stream, Connect { keepalive_s: 600, ..connect }).await?.ok())
    }
}

pub(super) async fn observe(
    source: &Installation,
    attempts: &[Attempt],
    seed: u64,
) -> Result<BTreeSet<String>> {
    let mut transcript = Transcript { round: format!("seed {seed} from "), lines: BTreeSet::new() };
    let mut clients = Vec::new();
    for (n, attempt) in attempts.iter().enumerate() {
        let certificate = attempt.certificate.as_ref().map(|(name, _)| name);
        let name = format!("c{n} (listener {}, {:?}, {certificate:?})", attempt.listener, attempt.login);
        match attempt.connect(source, n).await? {
            Some(connection) => clients.push(Client { name, connection }),
            None => transcript.lines.extend([format!("! {name} is rejected")]),
        }
    }
    // No pattern applies to a client identifier with a wildcard. Such clients cannot receive the marker, so
    // they only publish.
    let mut publishers = Vec::new();
    for (n, attempt) in attempts.iter().enumerate().step_by(6) {
        let name = format!("c{n}+");
        let connection = attempt.connect_as(source, Version::V5, &name).await?;
        publishers.extend(connection.map(|connection| Client { name, connection }));
    }
    transcript.subscribe(&mut clients).await?;
    for (n, client) in clients.iter_mut().chain(&mut publishers).enumerate() {
        for (m, topic) in TOPICS.into_iter().enumerate() {
            transcript.publish(client, topic, n % 5 == m % 5).await?;
        }
    }
    transcript.drain(&mut clients).await?;
    transcript.subscribe(&mut clients).await?;
    transcript.drain(&mut clients).await?;
    Ok(transcript.lines)
}
