//! MQTT 5.0 connections over mutual TLS to the brokers of an existing cluster.

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::BytesMut;
use revoq_mqtt::{Connect, PACKET_SIZE_MAX, Packet, Peek, Version, decode, encode, peek};
use revoq_proto::pem;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::arguments::ClusterArguments;
use super::tenant::Device;

/// How long a broker may take to accept a connection or subscription, or to cut a session.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pings are sent at half this interval, which also keeps load balancers from closing idle connections.
const KEEPALIVE_S: u16 = 100;
/// The sessions of a killed worker expire even if nobody cleans up.
const SESSION_EXPIRY_S: u32 = 3_600;
const READ_BYTES: usize = 2_048;

/// The brokers' addresses, and the parameters that all connections share.
pub(super) struct Brokers {
    listeners: Vec<Listener>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    is_persistent: bool,
}

pub(crate) struct Listener {
    given: String,
    /// Resolved once, so that connect times exclude DNS.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) server_name: ServerName<'static>,
}

impl Listener {
    pub(crate) async fn resolve(given: &str, server_name: Option<&str>) -> Result<Listener> {
        ensure!(
            revoq_proto::client::check_address(given).is_ok(),
            "--broker {given:?}: expected HOST:PORT, such as mqtt.example.com:8883"
        );
        let (host, _) = given.rsplit_once(':').expect("the address was checked");
        let name = server_name.unwrap_or(host.trim_matches(['[', ']']));
        let server_name = ServerName::try_from(name.to_owned())
            .with_context(|| format!("{name:?} is not a TLS server name: give one with --server-name"))?;
        let addresses = lookup_host(given).await.with_context(|| format!("resolving --broker {given}"))?;
        Ok(Listener { given: given.to_owned(), addresses: addresses.collect(), server_name })
    }
}

/// Returns the certificates of `--ca`, or else the cluster's root, in DER.
pub(crate) fn read_roots(ca: Option<&Path>, cluster_root: &str) -> Result<Vec<Vec<u8>>> {
    match ca {
        Some(path) => revoq_admin::files::read_certificates(path).context("--ca"),
        None => Ok(pem::decode_all("authority", pem::CERTIFICATE, cluster_root)?),
    }
}

impl Brokers {
    pub(super) async fn resolve(arguments: &ClusterArguments, cluster_root: &str) -> Result<Brokers> {
        let mut roots = RootCertStore::empty();
        for certificate in read_roots(arguments.ca.as_deref(), cluster_root)? {
            roots.add(certificate.into()).context("--ca must hold CA certificates, in PEM or DER")?;
        }
        let mut listeners = Vec::new();
        for given in &arguments.brokers {
            listeners.push(Listener::resolve(given, arguments.server_name.as_deref()).await?);
        }
        // The same key exchange as in the other benchmarks.
        let kx_groups = vec![aws_lc_rs::kx_group::X25519];
        let provider = Arc::new(CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() });
        Ok(Brokers {
            listeners,
            roots: Arc::new(roots),
            provider,
            is_persistent: arguments.workload.persistent,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.listeners.len()
    }

    /// Connects to broker `index`, modulo their number. Also returns the time from TCP connect to CONNACK.
    pub(super) async fn connect(&self, index: usize, device: &Device) -> Result<(Client, Duration)> {
        let listener = &self.listeners[index % self.listeners.len()];
        let key = PrivatePkcs8KeyDer::from(device.key.clone());
        let mut tls = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(vec![device.certificate.clone().into()], key.into())?;
        tls.resumption = Resumption::disabled();
        let mut connect = Connect::new(Version::V5, device.name.parse()?);
        connect.keepalive_s = KEEPALIVE_S;
        connect.clean_start = !self.is_persistent;
        connect.properties.session_expiry_s = self.is_persistent.then_some(SESSION_EXPIRY_S);
        let started = Instant::now();
        let opened = timeout(RESPONSE_TIMEOUT, Box::pin(Client::open(listener, tls, connect))).await;
        let client = opened.context("no CONNACK").flatten();
        Ok((client.with_context(|| format!("connecting to {}", listener.given))?, started.elapsed()))
    }
}

/// A connection that makes progress only while [`Client::next`] is polled.
pub(super) struct Client {
    stream: Box<TlsStream<TcpStream>>,
    input: BytesMut,
    output: BytesMut,
    ping_interval: Duration,
    last_queued: Instant,
    /// The broker's Receive Maximum.
    pub(super) receive_max: u16,
}

impl Client {
    async fn open(listener: &Listener, tls: ClientConfig, connect: Connect) -> Result<Client> {
        let tcp = TcpStream::connect(listener.addresses.as_slice()).await?;
        tcp.set_nodelay(true)?;
        let stream = TlsConnector::from(Arc::new(tls)).connect(listener.server_name.clone(), tcp).await;
        let stream = stream.context("the TLS handshake failed; check --broker, --ca and --server-name")?;
        let mut client = Client {
            stream: Box::new(stream),
            input: BytesMut::new(),
            output: BytesMut::new(),
            ping_interval: RESPONSE_TIMEOUT,
            last_queued: Instant::now(),
            receive_max: 0,
        };
        client.queue(&Packet::Connect(Box::new(connect)))?;
        let response = client.next().await.context("no CONNACK; see `revoqctl session refused`")?;
        let Packet::ConnAck(ack) = response else { bail!("expected CONNACK, but received {response:?}") };
        ensure!(!ack.reason.is_error(), "rejected ({}); see `revoqctl session refused`", ack.reason.name());
        let keepalive_s = ack.properties.server_keepalive_s.filter(|s| *s > 0).unwrap_or(KEEPALIVE_S);
        client.ping_interval = Duration::from_secs(keepalive_s.into()) / 2;
        client.receive_max = ack.properties.receive_max.map_or(u16::MAX, NonZeroU16::get);
        Ok(client)
    }

    /// Queues a packet for [`Client::next`] to write.
    pub(super) fn queue(&mut self, packet: &Packet) -> Result<()> {
        self.last_queued = Instant::now();
        encode(packet, Version::V5, &mut self.output)?;
        Ok(())
    }

    /// Returns the next packet, writing queued packets and pings while it waits. Fails when the connection
    /// ends. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Result<Packet> {
        loop {
            while let Peek::Frame(size) = peek(&self.input, PACKET_SIZE_MAX)? {
                match decode(self.input.split_to(size).freeze(), Version::V5)? {
                    Packet::PingResp => {}
                    Packet::Disconnect(end) => bail!("disconnected by the broker ({})", end.reason.name()),
                    packet => return Ok(packet),
                }
            }
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await?;
            self.input.reserve(READ_BYTES);
            match timeout_at(self.last_queued + self.ping_interval, self.stream.read_buf(&mut self.input))
                .await
            {
                Ok(read) => ensure!(read? > 0, "the broker closed the connection"),
                Err(_) => self.queue(&Packet::PingReq)?,
            }
        }
    }

    /// Keeps the connection alive until it ends, and returns the cause.
    pub(super) async fn closed(&mut self) -> anyhow::Error {
        loop {
            if let Err(error) = self.next().await {
                return error;
            }
        }
    }
}
