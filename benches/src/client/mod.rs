//! The MQTT client of all benchmarks. It runs on a tokio socket, or without a runtime for the `load` module.

mod quic;
mod socket;
mod stream;
pub(crate) mod tls;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use revoq_mqtt::{
    Ack, ConnAck, Connect, PACKET_SIZE_MAX, Packet, PacketId, Peek, Publish, QoS, ReasonCode, Subscribe,
    SubscribeOptions, Subscription, Topic, Version, decode, encode, peek,
};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

pub(crate) use quic::{QuicStream, Waiting};
pub(crate) use socket::Socket;
pub(crate) use stream::{BufferedStream, READ_BYTES};

const SESSION_EXPIRY_S: u32 = 24 * 3_600;

pub(crate) struct MqttClient {
    pub(crate) stream: BufferedStream,
    /// The broker's Receive Maximum.
    pub(crate) receive_max: u16,
    version: Version,
    keepalive_s: u16,
    last_queued: Instant,
}

impl MqttClient {
    /// Sends `connect`, and waits for a successful CONNACK.
    pub(crate) async fn over(stream: BufferedStream, connect: Connect) -> Result<(Self, ConnAck)> {
        let Connect { version, keepalive_s, .. } = connect;
        let mut client =
            MqttClient { stream, receive_max: 0, version, keepalive_s, last_queued: Instant::now() };
        client.send(&Packet::Connect(Box::new(connect))).await?;
        let ack = match client.read().await? {
            Some(Packet::ConnAck(ack)) if ack.reason == ReasonCode::Success => ack,
            Some(Packet::ConnAck(ack)) => bail!("the connection was rejected: {:?}", ack.reason),
            other => bail!("no CONNACK: {}", unexpected(other)),
        };
        client.receive_max = ack.properties.receive_max.map_or(u16::MAX, NonZeroU16::get);
        client.keepalive_s = ack.properties.server_keepalive_s.filter(|s| *s > 0).unwrap_or(keepalive_s);
        Ok((client, ack))
    }

    /// Appends a packet to the next write.
    pub(crate) fn queue(&mut self, packet: &Packet) -> Result<()> {
        self.last_queued = Instant::now();
        encode(packet, self.version, &mut self.stream.output)?;
        Ok(())
    }

    pub(crate) async fn send(&mut self, packet: &Packet) -> Result<()> {
        self.send_all(std::slice::from_ref(packet)).await
    }

    /// Sends packets in one write.
    pub(crate) async fn send_all(&mut self, packets: &[Packet]) -> Result<()> {
        self.last_queued = Instant::now();
        for packet in packets {
            encode(packet, self.version, &mut self.stream.output)?;
        }
        Ok(self.stream.flush().await?)
    }

    /// Returns the next packet if it has already been received.
    fn take_packet(&mut self) -> Result<Option<Packet>> {
        let Peek::Frame(size) = peek(&self.stream.input, PACKET_SIZE_MAX)? else { return Ok(None) };
        Ok(Some(decode(self.stream.input.split_to(size).freeze(), self.version)?))
    }

    /// Reads the next packet. Returns `None` at the end of the stream. This method is cancel safe.
    pub(crate) async fn read(&mut self) -> Result<Option<Packet>> {
        loop {
            if let Some(packet) = self.take_packet()? {
                return Ok(Some(packet));
            }
            if self.stream.fill().await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Subscribes at QoS 1, and waits for a successful SUBACK.
    pub(crate) async fn subscribe(&mut self, filter: &str) -> Result<()> {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        self.subscribe_all(&[filter], options).await.with_context(|| format!("subscribing to {filter}"))
    }

    /// Sends one SUBSCRIBE, and waits until each filter is granted the requested QoS.
    pub(crate) async fn subscribe_all(
        &mut self,
        filters: &[impl AsRef<str>],
        options: SubscribeOptions,
    ) -> Result<()> {
        let subscription = |filter: &str| Ok(Subscription { filter: filter.parse()?, options });
        let subscribe = Subscribe {
            packet_id: PacketId::FIRST,
            subscription_id: None,
            user_properties: Default::default(),
            subscriptions: filters.iter().map(AsRef::as_ref).map(subscription).collect::<Result<_>>()?,
        };
        self.send(&Packet::Subscribe(subscribe)).await?;
        let is_granted = |reason: &ReasonCode| *reason as u8 == options.qos as u8;
        match self.read().await? {
            Some(Packet::SubAck(ack)) if ack.reasons.iter().all(is_granted) => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Connects to a local server with MQTT 5.0 and a clean session.
    pub(crate) async fn connect(
        address: SocketAddr,
        tls: Arc<ClientConfig>,
        client_id: &str,
    ) -> Result<MqttClient> {
        let opened = MqttClient::open(address, Some(tls), clean(client_id)?).await;
        opened.with_context(|| format!("connecting {client_id}"))
    }

    /// Connects to a local server, and waits for a successful CONNACK.
    pub(crate) async fn open(
        address: SocketAddr,
        tls: Option<Arc<ClientConfig>>,
        connect: Connect,
    ) -> Result<MqttClient> {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let stream =
            BufferedStream::open(Socket::Tokio(tcp), tls.map(tls::to_localhost).transpose()?).await?;
        Ok(MqttClient::over(stream, connect).await?.0)
    }

    /// Sends a QoS 1 message, and waits for a successful PUBACK.
    pub(crate) async fn publish(&mut self, message: Publish) -> Result<()> {
        self.send(&Packet::Publish(message)).await?;
        match self.read().await? {
            Some(Packet::PubAck(ack)) if ack.reason.is_error() => bail!("PUBACK: {}", ack.reason.name()),
            Some(Packet::PubAck(_)) => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Receives at least one message, and acknowledges all in one write.
    pub(crate) async fn receive(&mut self) -> Result<Vec<Publish>> {
        let mut messages = Vec::new();
        let mut acks = Vec::new();
        let mut packet = self.read().await?;
        while messages.is_empty() || packet.is_some() {
            let Some(Packet::Publish(message)) = packet else { return Err(unexpected(packet)) };
            acks.extend(message.packet_id.map(|id| Packet::PubAck(Ack::new(id, ReasonCode::Success))));
            messages.push(message);
            packet = self.take_packet()?;
        }
        // A failed write may have acknowledged some messages, so they count. The next read fails too.
        let _ = self.send_all(&acks).await;
        Ok(messages)
    }

    /// Returns the next packet, writing queued packets and pings while it waits. Fails when the connection
    /// ends. The keep-alive must not be 0. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Packet> {
        loop {
            while let Some(packet) = self.take_packet()? {
                match packet {
                    Packet::PingResp => {}
                    Packet::Disconnect(_) => return Err(unexpected(Some(packet))),
                    packet => return Ok(packet),
                }
            }
            self.stream.flush().await?;
            let ping = self.last_queued + Duration::from_secs(self.keepalive_s.into()) / 2;
            match timeout_at(ping, self.stream.fill()).await.ok().transpose()? {
                Some(0) => return Err(unexpected(None)),
                Some(_) => {}
                None => self.queue(&Packet::PingReq)?,
            }
        }
    }

    /// Keeps the connection alive with [`MqttClient::next`] until it ends, and returns the cause.
    pub(crate) async fn closed(&mut self) -> anyhow::Error {
        loop {
            if let Err(error) = self.next().await {
                return error;
            }
        }
    }

    /// Reads until the broker ends the session. Returns the DISCONNECT reason code, or 0 without a
    /// DISCONNECT.
    pub(crate) async fn wait_for_disconnect(mut self) -> u8 {
        let mut reason = 0;
        while let Ok(Some(packet)) = self.read().await {
            if let Packet::Disconnect(disconnect) = packet {
                reason = disconnect.reason as u8;
            }
        }
        reason
    }
}

/// Returns the MQTT 5.0 CONNECT of a clean session without a keep-alive.
pub(crate) fn clean(client_id: &str) -> Result<Connect> {
    Ok(Connect { keepalive_s: 0, ..Connect::new(Version::V5, client_id.parse()?) })
}

/// Like [`clean`], for a persistent session.
pub(crate) fn persistent(client_id: &str) -> Result<Connect> {
    let mut connect = Connect { clean_start: false, ..clean(client_id)? };
    connect.properties.session_expiry_s = Some(SESSION_EXPIRY_S);
    Ok(connect)
}

/// Returns a QoS 1 message with the first packet identifier.
pub(crate) fn message(topic: Topic, payload: impl Into<Bytes>) -> Publish {
    let qos = QoS::AtLeastOnce;
    let packet_id = Some(PacketId::FIRST);
    let payload = payload.into();
    Publish { dup: false, qos, retain: false, topic, packet_id, properties: Default::default(), payload }
}

/// Describes a result of [`MqttClient::read`] that the client cannot continue from.
pub(crate) fn unexpected(packet: Option<Packet>) -> anyhow::Error {
    match packet {
        None => anyhow!("the broker closed the connection"),
        Some(Packet::Disconnect(end)) => anyhow!("disconnected by the broker ({})", end.reason.name()),
        Some(other) => anyhow!("unexpected {other:?}"),
    }
}
