//! Transport handshakes: TLS, WebSocket, WebSocket over TLS, and QUIC.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::{HandshakeKind, ProtocolVersion, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::quic::Quic;
use super::slots::{canonical, network};
use super::tls::{Acceptor, Cause, Identity, Objection, TlsSocket, Trust, WRITE_BUFFER_MAX};
use super::websocket::{self, Terms};
use super::{Arrival, Entrance, Evidence, Layers, Slot, Stream, proxy};
use crate::access::{Refusal, Refusals, Transport};
use crate::clock;
use crate::metrics::Metrics;

/// How long the client has to read the alert or HTTP response after a failed handshake.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);
/// The maximum number of bytes to read and discard during that time.
const REFUSAL_LINGER_BYTES: u64 = 64 * 1024;

/// The node's configuration and shared state for client handshakes.
pub(crate) struct Handshake {
    /// The time limit for all handshakes of one connection.
    pub(crate) timeout: Duration,
    /// The maximum MQTT packet size in bytes, which a WebSocket message must be able to hold.
    pub(crate) packet_size_max: u32,
    /// Identifies clients by certificate.
    pub(crate) trust: Arc<Trust>,
    /// Records failed handshakes.
    pub(crate) refusals: Arc<Refusals>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Handshake {
    /// Performs all handshakes. On failure, counts the cause and returns `None`.
    pub(crate) async fn perform(&self, slot: &Slot, entrance: Entrance) -> Option<(Stream, Arrival)> {
        let entrance = match entrance {
            Entrance::Socket(socket, address, layers) if layers.are_none() => {
                let arrival = Arrival { evidence: Evidence::Anonymous, address, transport: Transport::Tcp };
                return Some((Stream::Plain(socket), arrival));
            }
            entrance => entrance,
        };
        let Ok(permit) = slot.slots().handshakes.try_acquire() else {
            self.metrics.limits.handshakes.inc();
            return None;
        };
        let objection = Arc::<Objection>::default();
        let attempt = Attempt { handshake: self, slot, greeted: OnceLock::new(), objection: &objection };
        let accepted = async {
            match entrance {
                Entrance::Socket(socket, address, layers) => attempt.accept(socket, address, &layers).await,
                Entrance::Quic(incoming, multi_stream) => attempt.accept_quic(*incoming, multi_stream).await,
            }
        };
        let accepted = tokio::time::timeout(self.timeout, objection.clone().within(accepted)).await;
        drop(permit);
        match accepted {
            Ok(Ok(accepted)) => Some(accepted),
            Ok(Err(NoConnection::Closed)) => None,
            Ok(Err(NoConnection::Told(wire))) => {
                let _ = tokio::time::timeout(REFUSAL_LINGER, linger(wire)).await;
                None
            }
            Err(late) => {
                self.metrics.handshakes.timed_out.inc();
                if let Some(address) = attempt.greeted.get() {
                    attempt.tell(*address, Cause::TOO_SLOW, &late);
                }
                None
            }
        }
    }

    /// Identifies the client from the connection's certificate chain. The verifier cannot supply this,
    /// because resumed handshakes skip it.
    fn evidence(&self, chain: Option<&[CertificateDer<'_>]>) -> Evidence {
        let Some((chain, leaf)) = chain.and_then(|chain| Some((chain, chain.first()?))) else {
            return Evidence::Anonymous;
        };
        match self.trust.identify(leaf, clock::now().millis()) {
            Ok(Identity::Vouched(principal)) => Evidence::Vouched(principal),
            Ok(Identity::Unknown { fingerprint, not_after }) => {
                Evidence::Leaf { fingerprint, not_after, candidate: self.trust.candidate(chain) }
            }
            Err(error) => Evidence::Invalid(error),
        }
    }
}

/// The outcome of a failed handshake.
enum NoConnection {
    /// There is no error to send, or the peer has gone.
    Closed,
    /// An error was sent, and the client needs time to read it.
    Told(Box<dyn Wire>),
}

trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Wire for S {}

/// The handshakes of one connection.
struct Attempt<'a> {
    handshake: &'a Handshake,
    slot: &'a Slot,
    /// The client's address, set once it has sent a `ClientHello`.
    greeted: OnceLock<SocketAddr>,
    /// The verifier's reason for rejecting the client's certificate, if any.
    objection: &'a Objection,
}

impl Attempt<'_> {
    async fn accept(
        &self,
        mut socket: TcpStream,
        peer: SocketAddr,
        layers: &Layers,
    ) -> Result<(Stream, Arrival), NoConnection> {
        let address = if layers.proxy { self.client_address(&mut socket, peer).await? } else { peer };
        let arrival = |evidence, transport| Arrival { evidence, address, transport };
        let Some(tls) = &layers.tls else {
            let arrival = arrival(Evidence::Anonymous, Transport::WebSocket);
            return match &layers.websocket {
                Some(terms) => Ok((Stream::WebSocket(self.upgrade(socket, terms).await?), arrival)),
                None => Ok((Stream::Plain(socket), Arrival { transport: Transport::Tcp, ..arrival })),
            };
        };
        let stream = self.secure(socket, address, tls).await?;
        let connection = stream.get_ref().1;
        let evidence = self.handshake.evidence(connection.peer_certificates());
        let arrival = arrival(evidence, transport(connection, layers.websocket.is_some()));
        match &layers.websocket {
            Some(terms) => Ok((Stream::SecureWebSocket(self.upgrade(stream, terms).await?), arrival)),
            None => Ok((Stream::Tls(Box::new(stream)), arrival)),
        }
    }

    /// Returns the client address from the PROXY header, or the load balancer's address if the header has
    /// none.
    async fn client_address(
        &self,
        socket: &mut TcpStream,
        peer: SocketAddr,
    ) -> Result<SocketAddr, NoConnection> {
        let named = proxy::read(socket).await.map_err(|fault| {
            tracing::debug!(%peer, %fault, "connection closed: no valid PROXY header");
            self.handshake.metrics.handshakes.no_proxy_header.inc();
            NoConnection::Closed
        })?;
        let address = canonical(named.unwrap_or(peer));
        if self.slot.arrive(address) { Ok(address) } else { Err(NoConnection::Closed) }
    }

    async fn secure(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        tls: &Acceptor,
    ) -> Result<TlsStream<TlsSocket>, NoConnection> {
        let handshakes = &self.handshake.metrics.handshakes;
        let mut socket = TlsSocket::new(socket);
        let accepted = match socket.greet().await {
            Ok(()) => {
                self.greeted.get_or_init(|| address);
                tls.accept(socket).await
            }
            Err(error) => Err((error, socket)),
        };
        match accepted {
            Ok(mut stream) => {
                let (socket, connection) = stream.get_mut();
                socket.open();
                connection.set_buffer_limit(Some(WRITE_BUFFER_MAX));
                match connection.handshake_kind() {
                    Some(HandshakeKind::Resumed) => handshakes.resumed.inc(),
                    _ => handshakes.full.inc(),
                };
                Ok(stream)
            }
            Err((_, socket)) if socket.is_silent() => Err(NoConnection::Closed),
            Err((error, socket)) if socket.is_foreign() => {
                handshakes.not_tls.inc();
                self.tell(address, Cause::NO_TLS, &error);
                Err(NoConnection::Closed)
            }
            Err((error, socket)) => {
                handshakes.failed.inc();
                self.tell(address, Cause::of(&error), &error);
                Err(NoConnection::Told(Box::new(socket)))
            }
        }
    }

    async fn upgrade<S: Wire + 'static>(
        &self,
        stream: S,
        terms: &Terms,
    ) -> Result<Box<websocket::WebSocket<S>>, NoConnection> {
        match websocket::upgrade(stream, terms, self.handshake.packet_size_max).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(websocket::NoWebSocket::Gone) => Err(NoConnection::Closed),
            Err(websocket::NoWebSocket::Told(stream)) => {
                self.handshake.metrics.handshakes.no_websocket.inc();
                Err(NoConnection::Told(Box::new(stream)))
            }
        }
    }

    /// Performs the QUIC handshake and accepts the client's first stream, which appears with its first byte.
    async fn accept_quic(
        &self,
        incoming: quinn::Incoming,
        multi_stream: bool,
    ) -> Result<(Stream, Arrival), NoConnection> {
        let address = canonical(incoming.remote_address());
        let connecting = async { incoming.accept()?.await };
        let connection = connecting.await.map_err(|error| {
            self.handshake.metrics.handshakes.failed.inc();
            self.tell(address, Cause::of_quic(&error, self.objection), &error);
            NoConnection::Closed
        })?;
        self.handshake.metrics.handshakes.quic.inc();
        let streams = connection.accept_bi().await.map_err(|_| NoConnection::Closed)?;
        let identity = connection.peer_identity();
        let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
        let arrival = Arrival {
            evidence: self.handshake.evidence(chain.as_ref().map(|chain| &chain[..])),
            address: canonical(connection.remote_address()),
            transport: Transport::Quic,
        };
        Ok((Stream::Quic(Box::new(Quic::new(connection, streams, multi_stream))), arrival))
    }

    /// Counts a failure by cause and records it for the operator. Repeats are only logged at debug level.
    fn tell(&self, address: SocketAddr, cause: Cause, error: &dyn Display) {
        self.handshake.metrics.handshake_failures(cause.name).inc();
        let Cause { name, remedy } = cause;
        let now = clock::now();
        let (device, cause) = (self.objection.device(), name.to_owned());
        let refusal = Refusal { time: now.millis(), address, device, client_id: String::new(), cause };
        let who = refusal.who();
        if self.handshake.refusals.note(refusal, network(address.ip()), now.boot) {
            tracing::info!(address = %address.ip(), device = who, cause = name, remedy, %error, "handshake failed");
        } else {
            tracing::debug!(%address, device = who, cause = name, %error, "handshake failed");
        }
    }
}

/// Lets the client read the error. Closing a socket with unread data sends a reset, which may lose it.
async fn linger(mut wire: Box<dyn Wire>) {
    if wire.shutdown().await.is_err() {
        return;
    }
    let mut left = REFUSAL_LINGER_BYTES;
    let mut scrap = [0; 512];
    while let Ok(count @ 1..) = wire.read(&mut scrap).await {
        left = left.saturating_sub(count as u64);
        if left == 0 {
            return;
        }
    }
}

fn transport(connection: &ServerConnection, is_websocket: bool) -> Transport {
    match (connection.protocol_version(), is_websocket) {
        (Some(ProtocolVersion::TLSv1_2), false) => Transport::Tls12,
        (Some(ProtocolVersion::TLSv1_2), true) => Transport::SecureWebSocket12,
        (_, false) => Transport::Tls13,
        (_, true) => Transport::SecureWebSocket13,
    }
}
