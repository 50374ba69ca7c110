//! The layers between a socket and MQTT: connection limits, handshakes and byte streams.

pub(crate) mod directory;
mod handshake;
mod limiter;
mod listener_rules;
mod newcomers;
mod opening;
mod proxy;
pub(crate) mod quic;
mod slots;
mod stream;
pub(crate) mod tls;
pub(crate) mod websocket;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use revoq_credentials::{Fingerprint, Millis, Principal, UnregisteredCertificate};
use rustls::CertificateError;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;

pub(crate) use handshake::ClientHandshakeContext;
pub(crate) use limiter::{ConnectionLimit, ConnectionLimiter, ConnectionPermit, canonical, network};
pub(crate) use listener_rules::ListenerRules;
pub(crate) use opening::OpeningBytes;
pub(crate) use stream::TransportStream;

pub(crate) use crate::config::TopicToken;
use crate::registry::ClientTransportKind;
use tls::{ClientTlsAcceptor, FirstUseCandidate};
use websocket::WebSocketOptions;

/// A connection accepted by a listener.
pub(crate) enum IncomingConnection {
    /// A TCP socket, its peer address and its transport layers.
    Socket(TcpStream, SocketAddr, Arc<TransportLayers>),
    /// An incoming QUIC connection, whether it may have data streams, and its listener's rules.
    Quic(Box<quinn::Incoming>, bool, ListenerRules),
    /// A tunnel from the control plane, which has identified the bridge.
    Tunnel(Box<DuplexStream>, Box<PeerInfo>),
}

/// A listener's `topic_token` and `topic_token_required` options.
pub(crate) struct ListenerTopicToken {
    pub(crate) pattern: TopicToken,
    pub(crate) is_required: bool,
}

impl IncomingConnection {
    /// Returns the address of the client, or of its proxy.
    fn peer(&self) -> SocketAddr {
        match self {
            IncomingConnection::Socket(_, address, _) => *address,
            IncomingConnection::Quic(incoming, ..) => canonical(incoming.remote_address()),
            IncomingConnection::Tunnel(_, peer_info) => peer_info.address,
        }
    }

    pub(crate) fn topic_token(&self) -> Option<ListenerTopicToken> {
        match self {
            IncomingConnection::Socket(_, _, layers) => Some(ListenerTopicToken {
                pattern: layers.topic_token.clone()?,
                is_required: layers.topic_token_required,
            }),
            IncomingConnection::Quic(..) | IncomingConnection::Tunnel(..) => None,
        }
    }
}

/// The layers between the socket and MQTT, outermost first, and the listener's authentication options.
#[derive(Default)]
pub(crate) struct TransportLayers {
    /// Whether a PROXY protocol header is expected.
    pub(crate) proxy: bool,
    pub(crate) tls: Option<ClientTlsAcceptor>,
    pub(crate) websocket: Option<WebSocketOptions>,
    /// The position of the token in the topics of clients that connect without credentials.
    pub(crate) topic_token: Option<TopicToken>,
    /// Whether every client needs its own token to publish to those topics.
    pub(crate) topic_token_required: bool,
    pub(crate) rules: ListenerRules,
    /// Set if the listener serves EST instead of MQTT.
    pub(crate) est: Option<EstOptions>,
}

impl TransportLayers {
    /// Returns whether this is plain MQTT over TCP, which has no handshake.
    pub(crate) fn is_plain_tcp(&self) -> bool {
        !self.proxy && self.tls.is_none() && self.websocket.is_none()
    }

    /// Returns whether `peer` is a proxy whose HTTP headers name the client.
    pub(crate) fn trusts(&self, peer: SocketAddr) -> bool {
        self.websocket.as_ref().is_some_and(|options| options.trusted_proxies.contains(peer.ip()))
    }
}

/// The options of an EST listener.
#[derive(Clone, Copy)]
pub(crate) struct EstOptions {
    /// Whether the base64 in responses has line breaks.
    pub(crate) wraps_lines: bool,
}

/// The client's identity, as established by the transport handshake.
#[derive(Debug)]
pub(crate) enum HandshakeIdentity {
    /// The client presented no certificate.
    Anonymous,
    /// The client holds the key of a certificate issued by one of our authorities. The DER is kept for the
    /// usage report, in case the control plane has no row for it.
    Issued(Principal, Bytes),
    /// Likewise, but a recovery may have lost the row of this certificate.
    Unrecorded(Principal, Box<UnregisteredCertificate>),
    /// The client holds the key of some other certificate, which may be registered.
    UnknownLeaf {
        fingerprint: Fingerprint,
        not_after: Millis,
        /// Stands for the tenant until the certificate is looked up.
        issuer: revoq_overload::Share,
        /// Used if the certificate is not registered.
        candidate: Option<Box<FirstUseCandidate>>,
    },
    /// The client is a bridge of the control plane.
    Bridge(Principal),
    /// A resumed handshake restored a certificate that would no longer be accepted.
    Invalid(CertificateError),
}

impl HandshakeIdentity {
    /// The DER of an issued certificate that was accepted without a lookup.
    pub(crate) fn issued_leaf(&self) -> Option<&Bytes> {
        if let HandshakeIdentity::Issued(_, leaf) = self { Some(leaf) } else { None }
    }
}

/// A connected client's address, transport and handshake identity.
pub(crate) struct PeerInfo {
    pub(crate) identity: HandshakeIdentity,
    pub(crate) address: SocketAddr,
    pub(crate) transport: ClientTransportKind,
    pub(crate) listener: ListenerRules,
}
