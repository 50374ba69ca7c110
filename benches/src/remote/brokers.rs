//! MQTT 5.0 connections over mutual TLS to the brokers of an existing cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_credentials::pem;
use revoq_mqtt::{Connect, Version};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use super::arguments::ClusterArguments;
use super::tenant::Device;
use crate::client::tls::{self, with_certificate};
use crate::client::{BufferedStream, MqttClient, Socket};

/// How long a broker may take to accept a connection or subscription, or to cut a session.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pings are sent at half this interval, which also keeps load balancers from closing idle connections.
const KEEPALIVE_S: u16 = 100;
/// The sessions of a killed worker expire even if nobody cleans up.
const SESSION_EXPIRY_S: u32 = 3_600;

/// The brokers' addresses, and the parameters that all connections share.
pub(super) struct Brokers {
    listeners: Vec<Listener>,
    tls: ClientConfig,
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
        let tls =
            tls::config_for(&read_roots(arguments.ca.as_deref(), cluster_root)?, rustls::DEFAULT_VERSIONS);
        let tls = tls.context("--ca must hold CA certificates, in PEM or DER")?;
        let mut listeners = Vec::new();
        for given in &arguments.brokers {
            listeners.push(Listener::resolve(given, arguments.server_name.as_deref()).await?);
        }
        Ok(Brokers { listeners, tls, is_persistent: arguments.workload.persistent })
    }

    pub(super) fn count(&self) -> usize {
        self.listeners.len()
    }

    /// Connects to broker `index`, modulo their number. Also returns the time from TCP connect to CONNACK.
    pub(super) async fn connect(&self, index: usize, device: &Device) -> Result<(MqttClient, Duration)> {
        let listener = &self.listeners[index % self.listeners.len()];
        let tls = with_certificate(&self.tls, device.leaf.clone())?;
        let mut connect = Connect::new(Version::V5, device.name.parse()?);
        connect.keepalive_s = KEEPALIVE_S;
        connect.clean_start = !self.is_persistent;
        connect.properties.session_expiry_s = self.is_persistent.then_some(SESSION_EXPIRY_S);
        let started = Instant::now();
        let opened = timeout(RESPONSE_TIMEOUT, Box::pin(open(listener, tls, connect))).await;
        let client = opened.context("no CONNACK").flatten();
        Ok((client.with_context(|| format!("connecting to {}", listener.given))?, started.elapsed()))
    }
}

async fn open(listener: &Listener, tls: Arc<ClientConfig>, connect: Connect) -> Result<MqttClient> {
    let tcp = TcpStream::connect(listener.addresses.as_slice()).await?;
    tcp.set_nodelay(true)?;
    let tls = Box::new(ClientConnection::new(tls, listener.server_name.clone())?);
    let stream = BufferedStream::open(Socket::Tokio(tcp), Some(tls)).await;
    let stream = stream.context("the TLS handshake failed; check --broker, --ca and --server-name")?;
    Ok(MqttClient::over(stream, connect).await.context("not accepted; see `revoqctl session refused`")?.0)
}
