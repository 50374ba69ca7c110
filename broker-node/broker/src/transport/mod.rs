//! The layers between a socket and MQTT: connection limits, handshakes and byte streams.

mod handshake;
mod proxy;
pub(crate) mod quic;
mod slots;
mod stream;
pub(crate) mod tls;
pub(crate) mod websocket;

use std::net::SocketAddr;
use std::sync::Arc;

use revoq_credentials::{Fingerprint, Millis, Principal};
use rustls::CertificateError;
use tokio::net::TcpStream;

pub(crate) use handshake::Handshake;
pub(crate) use slots::{Slot, Slots, canonical, network};
pub(crate) use stream::Stream;

use crate::access::Transport;
pub(crate) use crate::config::{OwnToken, TopicToken};
use tls::{Acceptor, Candidate};
use websocket::Terms;

/// A connection accepted by a listener.
pub(crate) enum Entrance {
    /// A TCP socket, its peer address and its transport layers.
    Socket(TcpStream, SocketAddr, Arc<Layers>),
    /// An incoming QUIC connection, and whether it may have data streams.
    Quic(Box<quinn::Incoming>, bool),
}

impl Entrance {
    /// Returns the listener's `topic_token` and `topic_token_required` options.
    pub(crate) fn topic_token(&self) -> Option<(TopicToken, bool)> {
        match self {
            Entrance::Socket(_, _, layers) => {
                Some((layers.topic_token.clone()?, layers.topic_token_required))
            }
            Entrance::Quic(..) => None,
        }
    }
}

/// The layers between the socket and MQTT, outermost first, and the listener's authentication options.
#[derive(Default)]
pub(crate) struct Layers {
    /// Whether a PROXY protocol header is expected.
    pub(crate) proxy: bool,
    pub(crate) tls: Option<Acceptor>,
    pub(crate) websocket: Option<Terms>,
    /// The position of the token in the topics of clients that connect without credentials.
    pub(crate) topic_token: Option<TopicToken>,
    /// Whether every client needs its own token to publish to those topics.
    pub(crate) topic_token_required: bool,
}

impl Layers {
    /// Returns whether this is plain MQTT over TCP, which has no handshake.
    pub(crate) fn are_none(&self) -> bool {
        !self.proxy && self.tls.is_none() && self.websocket.is_none()
    }
}

/// The client's identity, as established by the transport handshake.
#[derive(Debug)]
pub(crate) enum Evidence {
    /// The client presented no certificate.
    Anonymous,
    /// The client holds the key of a certificate issued by one of our authorities.
    Vouched(Principal),
    /// The client holds the key of some other certificate, which may be registered.
    Leaf {
        fingerprint: Fingerprint,
        not_after: Millis,
        /// Used if the certificate is not registered.
        candidate: Option<Box<Candidate>>,
    },
    /// A resumed handshake restored a certificate that would no longer be accepted.
    Invalid(CertificateError),
}

/// A connected client's address, transport and handshake identity.
pub(crate) struct Arrival {
    pub(crate) evidence: Evidence,
    pub(crate) address: SocketAddr,
    pub(crate) transport: Transport,
}
