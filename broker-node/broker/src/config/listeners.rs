//! Listener configuration.

use std::net::SocketAddr;
use std::str::FromStr;

use revoq_credentials::TenantName;

use super::{Config, TopicToken, TrustedProxies};
use crate::error::Error;

/// The transport protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListenerKind {
    /// MQTT over TCP.
    Tcp,
    /// MQTT over TLS.
    Tls,
    /// MQTT over WebSocket, RFC 6455 and MQTT 5.0 section 6.
    WebSocket,
    /// MQTT over WebSocket over TLS.
    SecureWebSocket,
    /// MQTT over QUIC.
    Quic,
}

impl ListenerKind {
    /// Every kind.
    pub const ALL: [ListenerKind; 5] = [
        ListenerKind::Tcp,
        ListenerKind::Tls,
        ListenerKind::WebSocket,
        ListenerKind::SecureWebSocket,
        ListenerKind::Quic,
    ];

    /// Returns the name used in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ListenerKind::Tcp => "tcp",
            ListenerKind::Tls => "tls",
            ListenerKind::WebSocket => "ws",
            ListenerKind::SecureWebSocket => "wss",
            ListenerKind::Quic => "quic",
        }
    }

    pub(super) fn names() -> String {
        ListenerKind::ALL.map(ListenerKind::name).join(", ")
    }

    /// Returns the description used in error messages.
    pub(crate) fn description(self) -> &'static str {
        match self {
            ListenerKind::Tcp => "MQTT over TCP",
            ListenerKind::Tls => "MQTT over TLS",
            ListenerKind::WebSocket => "MQTT over WebSocket",
            ListenerKind::SecureWebSocket => "MQTT over WebSocket and TLS",
            ListenerKind::Quic => "MQTT over QUIC",
        }
    }

    /// Returns whether the listener needs a server certificate.
    pub(crate) fn is_secure(self) -> bool {
        matches!(self, ListenerKind::Tls | ListenerKind::SecureWebSocket | ListenerKind::Quic)
    }

    pub(crate) fn is_websocket(self) -> bool {
        matches!(self, ListenerKind::WebSocket | ListenerKind::SecureWebSocket)
    }
}

impl FromStr for ListenerKind {
    type Err = String;

    fn from_str(text: &str) -> Result<ListenerKind, String> {
        let known = ListenerKind::ALL.into_iter().find(|kind| kind.name() == text);
        known.ok_or_else(|| format!("expected one of {}", ListenerKind::names()))
    }
}

/// How a listener treats passwords, tokens and JWTs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoginMode {
    /// They are verified if present, and the cluster settings decide about other clients.
    #[default]
    Optional,
    /// Every client needs one, even if it has a certificate.
    Required,
    /// The username and password of CONNECT are ignored, and no other login is accepted.
    Ignored,
}

impl FromStr for LoginMode {
    type Err = String;

    fn from_str(text: &str) -> Result<LoginMode, String> {
        match text {
            "optional" => Ok(LoginMode::Optional),
            "required" => Ok(LoginMode::Required),
            "ignored" => Ok(LoginMode::Ignored),
            _ => Err("expected optional, required or ignored".to_owned()),
        }
    }
}

/// The configuration of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The transport protocol: `tcp`, `tls`, `ws`, `wss` or `quic`.
    pub kind: ListenerKind,
    /// The address to listen on.
    pub address: SocketAddr,
    /// WebSocket only: the URL path. Defaults to [`Config::ws_path`].
    pub path: Option<String>,
    /// WebSocket only: the allowed values of the `Origin` header. Defaults to [`Config::ws_origins`].
    pub origins: Option<Vec<String>>,
    /// All kinds except QUIC: whether each connection starts with a PROXY protocol header. Defaults to
    /// [`Config::proxy_protocol`].
    pub proxy_protocol: Option<bool>,
    /// QUIC only: whether connections may have data streams. Defaults to [`Config::quic_multi_stream`].
    pub multi_stream: Option<bool>,
    /// All kinds except QUIC: the topic pattern in which clients without other credentials send a token, such
    /// as `kp1/+/+/{token}/#`.
    pub topic_token: Option<TopicToken>,
    /// With `topic_token`: clients with a certificate need a token too, and a client may publish only under
    /// its own token.
    pub topic_token_required: bool,
    /// Secure kinds only: whether clients are asked for a certificate while `client_certificate` is `optional`.
    /// Defaults to [`Config::wss_request_certificate`] for secure WebSocket, and to true otherwise.
    pub request_certificate: Option<bool>,
    /// WebSocket only: the proxies whose headers name the client. Defaults to [`Config::trusted_proxies`].
    pub trusted_proxies: Option<TrustedProxies>,
    /// The only tenant that the listener serves. Its usernames are literal, so a slash names no tenant.
    pub tenant: Option<TenantName>,
    /// Secure kinds only: rejects clients without a certificate, whatever `client_certificate` allows.
    pub require_certificate: bool,
    /// The treatment of passwords, tokens and JWTs: `optional` (the default), `required` even with a
    /// certificate, or `ignored`.
    pub login: LoginMode,
    /// TLS and secure WebSocket only: replaces the node's limit, also with `off`.
    pub tls_record_size_max: Option<Option<usize>>,
    /// TLS only: whether each MQTT packet is sent in a record of its own.
    pub tls_record_per_packet: bool,
}

impl Listener {
    /// Creates a listener with default settings.
    #[must_use]
    pub fn new(kind: ListenerKind, address: SocketAddr) -> Listener {
        Listener {
            kind,
            address,
            path: None,
            origins: None,
            proxy_protocol: None,
            multi_stream: None,
            topic_token: None,
            topic_token_required: false,
            request_certificate: None,
            trusted_proxies: None,
            tenant: None,
            require_certificate: false,
            login: LoginMode::Optional,
            tls_record_size_max: None,
            tls_record_per_packet: false,
        }
    }

    pub(super) fn has_records(&self) -> bool {
        matches!(self.kind, ListenerKind::Tls | ListenerKind::SecureWebSocket)
    }
}

impl Config {
    /// Returns the limit on the size of a listener's TLS records.
    pub(crate) fn record_size_max(&self, listener: &Listener) -> Option<usize> {
        listener.tls_record_size_max.unwrap_or(self.tls_record_size_max).filter(|_| listener.has_records())
    }

    /// Returns the listeners of the `*_listen` keys, each in the configured order, followed by
    /// [`Config::listeners`].
    #[must_use]
    pub fn all_listeners(&self) -> Vec<Listener> {
        let simple = [
            (ListenerKind::Tls, &self.tls_listen),
            (ListenerKind::Tcp, &self.tcp_listen),
            (ListenerKind::WebSocket, &self.ws_listen),
            (ListenerKind::SecureWebSocket, &self.wss_listen),
            (ListenerKind::Quic, &self.quic_listen),
        ];
        let each = simple
            .into_iter()
            .flat_map(|(kind, addresses)| addresses.iter().map(move |address| Listener::new(kind, *address)));
        each.chain(self.listeners.iter().cloned()).collect()
    }

    pub(super) fn check_listeners(&self) -> Result<(), Error> {
        if self.all_listeners().is_empty() {
            let kinds: Vec<_> = ListenerKind::ALL.map(|kind| format!("{}_listen", kind.name())).into();
            let problem =
                format!("no listener is enabled, so no client can connect; set one of {}", kinds.join(", "));
            return Err(Error::Incomplete(problem));
        }
        Ok(())
    }
}
