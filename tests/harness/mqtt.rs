//! A client that exposes wire-level details: reason codes, TLS alerts, and bytes received after a cut.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use revoq_credentials::pem;
use revoq_mqtt::{
    Ack, ClientId, Connect, Disconnect, Packet, PacketId, Peek, Publish, QoS, ReasonCode, Version, decode,
    encode, peek,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::packets;

/// Long enough for a busy machine. Anything slower is considered hung.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
const PACKET_MAX: u32 = 32 * 1024 * 1024;

/// A client certificate chain and its key.
pub struct LeafCertificate {
    /// DER, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl LeafCertificate {
    /// Parses a PEM chain and its PEM key.
    pub fn from_pem(chain: &str, key: &str) -> Result<LeafCertificate> {
        let chain = pem::decode_all("chain", pem::CERTIFICATE, chain).with_context(|| chain.to_owned())?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
        Ok(LeafCertificate { chain: chain.into_iter().map(Into::into).collect(), key })
    }
}

impl Clone for LeafCertificate {
    fn clone(&self) -> LeafCertificate {
        LeafCertificate { chain: self.chain.clone(), key: self.key.clone_key() }
    }
}

/// Builds a TLS configuration. Clients that share a configuration also share its session tickets.
pub fn tls(
    root: &CertificateDer<'static>,
    leaf: Option<&LeafCertificate>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .with_root_certificates(roots);
    Ok(Arc::new(match leaf {
        // `with_client_auth_cert` would reject an X.509 v1 certificate.
        Some(leaf) => {
            let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&leaf.key)?;
            let certified = rustls::sign::CertifiedKey::new(leaf.chain.clone(), key);
            builder.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)))
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Builds a PUBLISH, at QoS 1 if `packet_id` is given and at QoS 0 otherwise.
pub fn message(topic: &str, payload: &str, packet_id: Option<PacketId>) -> Result<Packet> {
    let qos = if packet_id.is_some() { QoS::AtLeastOnce } else { QoS::AtMostOnce };
    Ok(Packet::Publish(Publish { packet_id, ..packets::publish(topic, payload.to_owned(), qos)? }))
}

/// Builds a CONNECT with a username and an optional password.
///
/// The broker node assigns the client identifier, because an identifier derived from a token would appear in
/// logs.
pub fn login(version: Version, username: &str, password: Option<&str>) -> Result<Connect> {
    let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, "".parse()?) };
    connect.username = Some(username.parse()?);
    connect.password = password.map(|password| Bytes::copy_from_slice(password.as_bytes()));
    Ok(connect)
}

/// The reason a client was rejected.
#[derive(Debug)]
pub enum ConnectRejection {
    /// The connection ended before CONNACK; the text names the alert.
    Tls(String),
    /// CONNACK with this code.
    ConnAck(ReasonCode),
}

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEnd {
    /// DISCONNECT with this code, then the end of the stream.
    Disconnect(ReasonCode),
    /// The stream was closed or reset without DISCONNECT.
    Silent,
}

/// A connected MQTT client, over TLS or any other byte stream.
pub struct MqttTestClient<S = TlsStream<TcpStream>> {
    stream: S,
    version: Version,
    buffer: BytesMut,
    next_id: PacketId,
    session_present: bool,
}

impl MqttTestClient {
    /// Connects and waits for CONNACK. A rejection is the inner error, and any other failure is the outer
    /// error.
    pub async fn connect(
        address: SocketAddr,
        config: Arc<ClientConfig>,
        version: Version,
        client_id: &str,
    ) -> Result<Result<MqttTestClient, ConnectRejection>> {
        // The client does not ping by itself, and may be idle for the whole test.
        let connect = Connect { keepalive_s: 3_600, ..Connect::new(version, client_id.parse::<ClientId>()?) };
        MqttTestClient::connect_with(address, config, connect).await
    }

    /// Connects with a custom CONNECT.
    pub async fn connect_with(
        address: SocketAddr,
        config: Arc<ClientConfig>,
        connect: Connect,
    ) -> Result<Result<MqttTestClient, ConnectRejection>> {
        MqttTestClient::connect_over(connect_tls(address, config), connect).await
    }

    /// Whether the TLS session was resumed.
    pub fn is_resumed(&self) -> bool {
        self.stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed)
    }

    /// Returns the underlying stream, for tests that violate the protocol.
    pub fn into_stream(self) -> TlsStream<TcpStream> {
        self.stream
    }
}

/// Opens a TLS connection to a listener.
pub async fn connect_tls(
    address: SocketAddr,
    config: Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from("localhost").expect("localhost is a valid server name");
    TlsConnector::from(config).connect(name, tcp).await
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttTestClient<S> {
    /// Connects over the stream that `open` yields.
    pub async fn connect_over(
        open: impl Future<Output = std::io::Result<S>>,
        connect: Connect,
    ) -> Result<Result<MqttTestClient<S>, ConnectRejection>> {
        let version = connect.version;
        let attempt = async {
            let mut client = MqttTestClient::over(open.await?, version);
            client.send(&Packet::Connect(Box::new(connect))).await?;
            let packet = client.read().await?;
            Ok::<_, std::io::Error>((client, packet))
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, attempt)
            .await
            .context("timed out waiting for CONNACK")?
        {
            Err(error) => Ok(Err(ConnectRejection::Tls(error.to_string()))),
            Ok((_, None)) => Ok(Err(ConnectRejection::Tls("end of stream before CONNACK".to_owned()))),
            Ok((client, Some(Packet::ConnAck(ack)))) => Ok(match ack.reason {
                ReasonCode::Success => Ok(MqttTestClient { session_present: ack.session_present, ..client }),
                reason => Err(ConnectRejection::ConnAck(reason)),
            }),
            Ok((_, Some(other))) => bail!("CONNACK expected, not {other:?}"),
        }
    }

    /// Wraps a stream that needs no CONNECT of its own.
    pub fn over(stream: S, version: Version) -> MqttTestClient<S> {
        let buffer = BytesMut::new();
        let next_id = PacketId::FIRST;
        MqttTestClient { stream, version, buffer, next_id, session_present: false }
    }

    /// Whether CONNACK had the Session Present flag set.
    pub fn is_session_present(&self) -> bool {
        self.session_present
    }

    /// Sends a packet.
    pub async fn send(&mut self, packet: &Packet) -> std::io::Result<()> {
        self.send_all(std::slice::from_ref(packet)).await
    }

    /// Sends packets in one write.
    pub async fn send_all(&mut self, packets: &[Packet]) -> std::io::Result<()> {
        let mut out = BytesMut::new();
        for packet in packets {
            encode(packet, self.version, &mut out).map_err(std::io::Error::other)?;
        }
        self.stream.write_all(&out).await?;
        self.stream.flush().await
    }

    /// Waits for the next packet without a timeout. Returns `None` at the end of the stream.
    pub async fn read(&mut self) -> std::io::Result<Option<Packet>> {
        loop {
            if let Peek::Frame(size) = peek(&self.buffer, PACKET_MAX).map_err(std::io::Error::other)? {
                let frame = self.buffer.split_to(size).freeze();
                return decode(frame, self.version).map(Some).map_err(std::io::Error::other);
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Receives the next packet. Fails on timeout or at end of stream.
    pub async fn receive(&mut self) -> Result<Packet> {
        let packet =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.read()).await.context("no packet arrived")??;
        packet.context("the stream ended")
    }

    /// The next packet, or `None` if the broker ends the session, by a reset or otherwise.
    pub async fn receive_or_end(&mut self) -> Result<Option<Packet>> {
        let read = tokio::time::timeout(RESPONSE_TIMEOUT, self.read()).await;
        Ok(read.context("timed out waiting for a packet or end of stream")?.unwrap_or(None))
    }

    /// Receives and acknowledges the next message, skipping other packets.
    pub async fn next_message(&mut self) -> Result<Publish> {
        loop {
            match self.receive().await? {
                Packet::Publish(publish) => {
                    let ack = publish.packet_id.map(|packet_id| Ack::new(packet_id, ReasonCode::Success));
                    match (ack, publish.qos) {
                        (Some(ack), QoS::AtLeastOnce) => self.send(&Packet::PubAck(ack)).await?,
                        (Some(ack), QoS::ExactlyOnce) => self.send(&Packet::PubRec(ack)).await?,
                        _ => {}
                    }
                    return Ok(publish);
                }
                Packet::PubRel(ack) => {
                    self.send(&Packet::PubComp(Ack::new(ack.packet_id, ReasonCode::Success))).await?;
                }
                _ => {}
            }
        }
    }

    /// Subscribes at QoS 1 and waits for SUBACK.
    pub async fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.subscribe_at(filter, QoS::AtLeastOnce).await
    }

    /// Subscribes and waits for SUBACK.
    pub async fn subscribe_at(&mut self, filter: &str, qos: QoS) -> Result<()> {
        let packet_id = self.next_id();
        self.send(&packets::subscribe(packet_id, [filter], qos)?).await?;
        match self.receive().await? {
            Packet::SubAck(ack) if ack.reasons.iter().all(|reason| (*reason as u8) < 0x80) => Ok(()),
            other => bail!("SUBACK expected, not {other:?}"),
        }
    }

    /// Publishes at QoS 1 and returns its packet identifier, without waiting for PUBACK.
    pub async fn publish(&mut self, topic: &str, payload: &str) -> Result<PacketId> {
        let packet_id = self.next_id();
        self.send(&message(topic, payload, Some(packet_id))?).await?;
        Ok(packet_id)
    }

    /// Publishes at QoS 1 and waits for PUBACK, discarding any incoming messages.
    pub async fn publish_acknowledged(&mut self, topic: &str, payload: &str) -> Result<()> {
        let id = self.publish(topic, payload).await?;
        loop {
            match self.receive().await? {
                Packet::PubAck(ack) if ack.packet_id == id => return Ok(()),
                Packet::Publish(_) => {}
                other => bail!("PUBACK expected, not {other:?}"),
            }
        }
    }

    /// Expects the next packet to be a PUBACK that reports success.
    pub async fn expect_puback(&mut self) -> Result<()> {
        match self.receive().await.context("waiting for PUBACK")? {
            Packet::PubAck(ack) if !ack.reason.is_error() => Ok(()),
            other => bail!("a successful PUBACK expected, not {other:?}"),
        }
    }

    /// Sends PINGREQ and waits for PINGRESP.
    pub async fn ping(&mut self) -> Result<()> {
        self.send(&Packet::PingReq).await?;
        loop {
            match self.receive().await? {
                Packet::PingResp => return Ok(()),
                Packet::Publish(_) => {}
                other => bail!("PINGRESP expected, not {other:?}"),
            }
        }
    }

    /// Waits until the broker ends the session.
    pub async fn ended(self) -> Result<SessionEnd> {
        let listen = self.listen(|_| ());
        tokio::time::timeout(RESPONSE_TIMEOUT, listen).await.context("the session did not end")
    }

    /// Waits until the broker ends the session, which it must do by DISCONNECT with `reason`.
    pub async fn disconnected(self, reason: ReasonCode) -> Result<()> {
        let end = self.ended().await?;
        ensure!(end == SessionEnd::Disconnect(reason), "DISCONNECT with {reason:?} expected, not {end:?}");
        Ok(())
    }

    /// Passes each message to `each`, without acknowledging it, until the broker ends the session.
    pub async fn listen(mut self, mut each: impl FnMut(Publish)) -> SessionEnd {
        let mut end = SessionEnd::Silent;
        while let Ok(Some(packet)) = self.read().await {
            match packet {
                Packet::Publish(publish) => each(publish),
                Packet::Disconnect(Disconnect { reason, .. }) => end = SessionEnd::Disconnect(reason),
                _ => {}
            }
        }
        end
    }

    fn next_id(&mut self) -> PacketId {
        let id = self.next_id;
        self.next_id = id.next();
        id
    }
}
