//! The node's startup configuration. All other settings come from the control plane.

mod keys;
mod limits;
mod listeners;
mod load;
mod memory;
mod passphrase;
mod tables;
#[cfg(test)]
mod tests;
mod trusted_proxies;
mod values;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use revoq_proto::listen::everywhere;
use revoq_proto::secret::Secret;
use revoq_routing::SharedSubscriptionStrategy;

use crate::error::Error;
pub use listeners::{Listener, ListenerKind, LoginMode};
pub use load::CommandLine;
pub(crate) use memory::{QUIC_WEIGHT, connection_weight_max};
pub use passphrase::Passphrase;
pub use revoq_credentials::settings::TopicToken;
pub use trusted_proxies::TrustedProxies;
pub(crate) use values::with_port;

/// The configuration of a broker node.
#[derive(Clone)]
pub struct Config {
    /// The node's name in the cluster: up to 64 letters, digits and `._:@-`. Default: the host name.
    pub name: String,
    /// The addresses of the replicas, as `host:port`.
    pub control_plane: Vec<String>,
    /// A secret token from `revoqctl cluster join`.
    pub join_token: Option<String>,
    /// A secret shared with the replicas, as an alternative to a token.
    pub join_secret: Option<Secret>,
    /// A node certificate, as an alternative to a token.
    pub identity: Option<IdentityFiles>,
    /// A local directory that survives a restart of the process. It lets the next process prove that this
    /// process has exited, so that fences need not wait for the exited process. None by default.
    pub runtime_directory: Option<PathBuf>,
    /// Addresses for MQTT over TLS. Default: port 8883 on all interfaces, IPv4 and IPv6.
    pub tls_listen: Vec<SocketAddr>,
    /// Addresses for MQTT over unencrypted TCP. None by default.
    pub tcp_listen: Vec<SocketAddr>,
    /// Addresses for MQTT over unencrypted WebSocket. None by default.
    pub ws_listen: Vec<SocketAddr>,
    /// Addresses for MQTT over secure WebSocket. None by default.
    pub wss_listen: Vec<SocketAddr>,
    /// UDP addresses for MQTT over QUIC. None by default.
    pub quic_listen: Vec<SocketAddr>,
    /// The address for certificate enrolment over EST (RFC 7030). None by default.
    pub est_listen: Option<SocketAddr>,
    /// Whether the base64 in EST responses has line breaks, which libest needs and strongSwan 5.9.8 rejects.
    /// Default: false.
    pub est_wrap_lines: bool,
    /// Whether a QUIC connection may have up to [`Limits::quic_streams_max`] data streams in addition to the
    /// control stream. Default: false.
    pub quic_multi_stream: bool,
    /// Whether the default limits scale with the memory that is available to the process.
    pub limits_by_memory: bool,
    /// Additional listeners, each with its own settings.
    pub listeners: Vec<Listener>,
    /// The URL path for WebSocket connections. Default: `/mqtt`.
    pub ws_path: String,
    /// The allowed values of the `Origin` header. Empty, the default, allows all. Clients that send no
    /// `Origin` are not browsers, and are always allowed.
    pub ws_origins: Vec<String>,
    /// The proxies whose `Forwarded` and `X-Forwarded-For` headers name a WebSocket client. None by default.
    pub trusted_proxies: TrustedProxies,
    /// Whether secure WebSocket listeners request a client certificate while it is optional. Browsers need
    /// `false`. Default: true.
    pub wss_request_certificate: bool,
    /// Whether each connection starts with a PROXY protocol header, version 1 or 2. Does not apply to QUIC.
    /// Default: false.
    pub proxy_protocol: bool,
    /// The address for health checks and metrics. Default: port 7480 on loopback, because the metrics name every tenant.
    pub http_listen: Option<SocketAddr>,
    /// Server certificate files, each with its chain, as PEM (leaf first) or PKCS#12. The node selects one by
    /// SNI and by the client's algorithms, and falls back to the first.
    /// If the list is empty, the control plane issues a certificate.
    pub tls_certificate: Vec<PathBuf>,
    /// The private keys for `tls_certificate`, in the same order. Empty if each of those files contains its
    /// key.
    pub tls_key: Vec<PathBuf>,
    /// The secret passphrase for encrypted certificate and key files.
    pub tls_passphrase: Option<Passphrase>,
    /// DNS names and IP addresses of the certificate that the control plane issues. Default: the node's name.
    pub tls_names: Vec<String>,
    /// The maximum content size of a TLS record sent to clients, 512 to 16,384 bytes, for devices with small
    /// buffers (RFC 6066 section 4). Does not apply to QUIC, which has no records. By default, data is sent in
    /// records of 2,048 bytes, and no handshake message is cut.
    pub tls_record_size_max: Option<usize>,
    /// The address for links from other broker nodes. Default: an ephemeral port on all interfaces. With
    /// `None`, messages stay on this node.
    pub mesh_listen: Option<SocketAddr>,
    /// The `host` or `host:port` at which other broker nodes reach this one. Default: the address of
    /// `mesh_listen` or, if that is a wildcard, the local address used to reach the control plane.
    pub advertise: Option<String>,
    /// How often the `$SYS` topics are published. Default: every 10 seconds.
    pub sys_interval: Option<Duration>,
    /// How shared subscriptions choose the member that gets a message.
    pub shared_strategy: SharedSubscriptionStrategy,
    /// Threads that serve connections, 1 to 1024. Default: the CPU count. Only
    /// the `revoq-broker` binary uses this. As a library, the node runs on the caller's runtime.
    pub worker_threads: Option<usize>,
    /// How clients are disconnected at shutdown. Default: all at once.
    pub drain: Drain,
    /// Resource limits and optional MQTT features.
    pub limits: Limits,
}

/// The files of a node certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFiles {
    /// The id that the cluster assigned to this node.
    pub node: u64,
    /// The certificate, PEM, leaf first.
    pub certificate: PathBuf,
    /// The private key, PEM, PKCS#8.
    pub key: PathBuf,
    /// The certificate of the cluster authority, PEM.
    pub authority: PathBuf,
}

/// Limits on the resources that peers can consume. A metric counts how often each is hit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum connections across all listeners. Further ones are closed immediately.
    pub connections_max: usize,
    /// The maximum connections per address. Further ones are closed immediately. Zero means no limit, which
    /// suits devices behind NAT.
    pub connections_per_address_max: usize,
    /// The maximum new connections per second, which may all arrive in one burst. Further ones are closed
    /// immediately. `None` means no limit.
    pub connect_rate_max: Option<u32>,
    /// The maximum new connections per second from one IPv4 address or IPv6 /64. Further ones are closed
    /// before the handshake.
    pub connect_rate_per_address_max: Option<u32>,
    /// The maximum concurrent handshakes, including those that have not received a byte yet. At the limit, the
    /// least advanced handshake is dropped.
    pub handshakes_max: usize,
    /// The time limit from accepting a connection to the end of the TLS handshake.
    pub handshake_timeout: Duration,
    /// The time limit from the end of the handshake to CONNECT.
    pub connect_timeout: Duration,
    /// The maximum size of an MQTT packet, in bytes.
    pub packet_size_max: u32,
    /// The maximum messages in a connection's mailbox, before they reach its session. Beyond it, QoS 0
    /// messages are dropped, and a QoS 1 or 2 message disconnects the client.
    pub mailbox_messages_max: usize,
    /// The maximum size of the messages in a connection's mailbox, in bytes.
    pub mailbox_bytes_max: usize,
    /// The memory of the messages queued for all connected clients, in bytes. Beyond it, the clients with the
    /// largest queues are disconnected.
    pub outbound_bytes_max: usize,
    /// The maximum data streams per QUIC connection, 1 to [`revoq_session::DATA_STREAMS_MAX`]. QUIC itself
    /// enforces this.
    pub quic_streams_max: u32,
    /// The maximum sessions of offline clients. Further sessions end with their connection.
    pub sessions_away_max: usize,
    /// Per-session limits and optional MQTT features. `packet_size_max` and `connect_timeout` above override
    /// the corresponding fields.
    pub session: revoq_session::Config,
    /// The maximum bytes queued for all offline clients. Further messages are dropped.
    pub queued_bytes_max: usize,
    /// The maximum retained messages per tenant. Further messages are delivered, but not retained.
    pub retained_messages_max: usize,
    /// The maximum bytes of retained messages per tenant, counting topic, properties and payload.
    pub retained_bytes_max: usize,
    /// The maximum bytes queued for each other broker node. QoS 0 messages may use half of this.
    pub mesh_queue_bytes_max: usize,
    /// The maximum concurrent credential lookups. Further lookups wait up to 10 seconds, and then the client
    /// is refused as busy.
    pub lookups_max: usize,
    /// The maximum cached results for each kind of lookup.
    pub lookups_cached_max: usize,
    /// The maximum verified client certificates to cache, so that resumed handshakes need not verify the
    /// chain again.
    pub identities_cached_max: usize,
    /// The maximum memory for verifying Argon2id password hashes concurrently, in bytes.
    pub hashing_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 1_000_000,
            connections_per_address_max: 0,
            connect_rate_max: None,
            connect_rate_per_address_max: None,
            handshakes_max: 8192,
            handshake_timeout: Duration::from_secs(60),
            connect_timeout: Duration::from_secs(10),
            packet_size_max: 1024 * 1024,
            mailbox_messages_max: 100_000,
            mailbox_bytes_max: 4 * 1024 * 1024,
            session: revoq_session::Config {
                authentication_methods: &[
                    crate::scram::METHOD,
                    revoq_credentials::login::jwt::AUTHENTICATION_METHOD,
                ],
                session_expiry_s_max: 7 * 24 * 3600,
                ..revoq_session::Config::default()
            },
            quic_streams_max: 16,
            sessions_away_max: 1_000_000,
            outbound_bytes_max: 1024 * 1024 * 1024,
            queued_bytes_max: 1024 * 1024 * 1024,
            retained_messages_max: 1_000_000,
            retained_bytes_max: 256 * 1024 * 1024,
            mesh_queue_bytes_max: 64 * 1024 * 1024,
            lookups_max: 256,
            lookups_cached_max: 65_536,
            identities_cached_max: 65_536,
            hashing_bytes_max: 1024 * 1024 * 1024,
        }
    }
}

/// How a node disconnects its clients at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Drain {
    /// How long the node keeps accepting clients after it reports not ready, so that load balancers have time
    /// to react.
    pub delay: Duration,
    /// The period after `delay` over which all clients are disconnected, at an even rate.
    pub duration: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            name: String::new(),
            control_plane: Vec::new(),
            join_token: None,
            join_secret: None,
            identity: None,
            runtime_directory: None,
            tls_listen: vec![everywhere(8883)],
            tcp_listen: Vec::new(),
            ws_listen: Vec::new(),
            wss_listen: Vec::new(),
            quic_listen: Vec::new(),
            est_listen: None,
            est_wrap_lines: false,
            quic_multi_stream: false,
            limits_by_memory: false,
            listeners: Vec::new(),
            ws_path: "/mqtt".to_owned(),
            ws_origins: Vec::new(),
            trusted_proxies: TrustedProxies::default(),
            wss_request_certificate: true,
            proxy_protocol: false,
            http_listen: Some((std::net::Ipv4Addr::LOCALHOST, 7480).into()),
            tls_certificate: Vec::new(),
            tls_key: Vec::new(),
            tls_passphrase: None,
            tls_names: Vec::new(),
            tls_record_size_max: None,
            mesh_listen: Some(everywhere(0)),
            advertise: None,
            sys_interval: Some(Duration::from_secs(10)),
            shared_strategy: SharedSubscriptionStrategy::default(),
            worker_threads: None,
            drain: Drain::default(),
            limits: Limits::default(),
        }
    }
}

impl Config {
    /// Applies the settings in a file, which may be incomplete. [`Config::check`] reports missing settings.
    ///
    /// # Errors
    /// [`Error::Config`] and related variants, which name the file, key and value.
    pub fn read(&mut self, file: &Path) -> Result<(), Error> {
        load::read_file(self, file)
    }

    /// Returns the names of all keys, as spelled in a file.
    pub fn keys() -> impl Iterator<Item = &'static str> {
        keys::LOADER.keys().map(|key| key.name)
    }

    /// Checks that the required keys are set and are consistent with each other.
    ///
    /// # Errors
    /// [`Error::Incomplete`].
    pub fn check(&self) -> Result<(), Error> {
        let incomplete = |text: &str| Err(Error::Incomplete(text.to_owned()));
        if self.control_plane.is_empty() {
            return incomplete("control_plane is missing: specify at least one replica as host:port");
        }
        let ways = [self.join_token.is_some(), self.join_secret.is_some(), self.identity.is_some()];
        if ways.iter().filter(|is_given| **is_given).count() != 1 {
            return incomplete(
                "set either join_token, join_secret or the identity_* keys to join the cluster, but only one",
            );
        }
        let certificates = self.tls_certificate.len();
        let keys = self.tls_key.len();
        // If no key files are given, each certificate file is checked for a key when it is read.
        if keys > 0 && certificates != keys {
            return incomplete(&format!(
                "tls_certificate and tls_key must list the same number of files, but {certificates} and {keys} are given"
            ));
        }
        self.check_listeners()
    }
}

impl std::fmt::Debug for Config {
    // The join token and the passphrase stay out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("name", &self.name)
            .field("control_plane", &self.control_plane)
            .field("listeners", &self.all_listeners())
            .field("http_listen", &self.http_listen)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
