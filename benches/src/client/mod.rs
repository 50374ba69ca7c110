//! A minimal MQTT 5.0 client that observes incoming messages and the end of its session.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use bytes::BytesMut;
use revoq_mqtt::{ConnAck, Connect, Packet, Peek, ReasonCode, Version, decode, encode, peek};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

const PACKET_MAX: u32 = 64 * 1024;

pub(crate) type MqttStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

pub(crate) struct MqttClient {
    stream: MqttStream,
    buffer: BytesMut,
}

impl MqttClient {
    /// Connects and waits for a successful CONNACK.
    pub(crate) async fn connect(
        address: SocketAddr,
        tls: Arc<ClientConfig>,
        client_id: &str,
    ) -> Result<MqttClient> {
        let tcp = TcpStream::connect(address).await?;
        let connect = Connect { keepalive_s: 0, ..Connect::new(Version::V5, client_id.parse()?) };
        let opened = MqttClient::open(tcp, tls, connect).await;
        Ok(opened.with_context(|| format!("connecting {client_id}"))?.0)
    }

    /// Performs the TLS handshake, sends `connect`, and waits for a successful CONNACK.
    pub(crate) async fn open(
        tcp: TcpStream,
        tls: Arc<ClientConfig>,
        connect: Connect,
    ) -> Result<(MqttClient, ConnAck)> {
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from("localhost").expect("a valid server name");
        let stream = TlsConnector::from(tls).connect(name, tcp).await?;
        MqttClient::over(Either::Right(Box::new(stream)), connect).await
    }

    /// Sends `connect`, and waits for a successful CONNACK.
    pub(crate) async fn over(stream: MqttStream, connect: Connect) -> Result<(MqttClient, ConnAck)> {
        let mut client = MqttClient { stream, buffer: BytesMut::new() };
        client.send(&Packet::Connect(Box::new(connect))).await?;
        match client.read().await? {
            Some(Packet::ConnAck(ack)) if ack.reason == ReasonCode::Success => Ok((client, ack)),
            Some(Packet::ConnAck(ack)) => bail!("the connection was rejected: {:?}", ack.reason),
            other => bail!("no CONNACK: {}", unexpected(other)),
        }
    }

    pub(crate) async fn send(&mut self, packet: &Packet) -> Result<()> {
        self.send_all(std::slice::from_ref(packet)).await
    }

    /// Whether the next packet has already been received.
    pub(crate) fn has_packet(&self) -> bool {
        matches!(peek(&self.buffer, PACKET_MAX), Ok(Peek::Frame(_)))
    }

    /// Makes room to receive many packets with one read.
    pub(crate) fn reserve(&mut self) {
        self.buffer.reserve(PACKET_MAX as usize);
    }

    /// Sends packets in one write.
    pub(crate) async fn send_all(&mut self, packets: &[Packet]) -> Result<()> {
        let mut out = BytesMut::new();
        for packet in packets {
            encode(packet, Version::V5, &mut out)?;
        }
        self.stream.write_all(&out).await?;
        Ok(self.stream.flush().await?)
    }

    /// Reads the next packet. Returns `None` at the end of the stream.
    pub(crate) async fn read(&mut self) -> Result<Option<Packet>> {
        loop {
            if let Peek::Frame(size) = peek(&self.buffer, PACKET_MAX)? {
                return Ok(Some(decode(self.buffer.split_to(size).freeze(), Version::V5)?));
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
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

/// Describes a result of [`MqttClient::read`] that the client cannot continue from.
pub(crate) fn unexpected(packet: Option<Packet>) -> anyhow::Error {
    match packet {
        None => anyhow!("the broker closed the connection"),
        Some(Packet::Disconnect(end)) => anyhow!("disconnected by the broker ({})", end.reason.name()),
        Some(other) => anyhow!("unexpected {other:?}"),
    }
}
