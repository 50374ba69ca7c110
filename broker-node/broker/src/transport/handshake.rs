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

use super::limiter::{canonical, network};
use super::quic::QuicConnection;
use super::tls::{
    CertificateIdentity, CertificateRejection, ClientTlsAcceptor, ClientTrustStore, HandshakeFailureCause,
    TlsSocket, WRITE_BUFFER_MAX,
};
use super::websocket::{self, WebSocketOptions};
use super::{
    ConnectionPermit, HandshakeIdentity, IncomingConnection, PeerInfo, TransportLayers, TransportStream,
    proxy,
};
use crate::access::{ClientTransportKind, RefusalLog, RefusedClient};
use crate::clock;
use crate::metrics::Metrics;

/// How long the client has to read the alert or HTTP response after a failed handshake.
const REJECTION_LINGER: Duration = Duration::from_secs(1);
/// The maximum number of bytes to read and discard during that time.
const REJECTION_LINGER_BYTES: u64 = 64 * 1024;

/// The node's configuration and shared state for client handshakes.
pub(crate) struct ClientHandshakeContext {
    /// The time limit for all handshakes of one connection.
    pub(crate) timeout: Duration,
    /// The maximum MQTT packet size in bytes, which a WebSocket message must be able to hold.
    pub(crate) packet_size_max: u32,
    /// Identifies clients by certificate.
    pub(crate) trust: Arc<ClientTrustStore>,
    /// Records failed handshakes.
    pub(crate) refusals: Arc<RefusalLog>,
    pub(crate) metrics: Arc<Metrics>,
}

impl ClientHandshakeContext {
    /// Performs all handshakes. On failure, counts the cause and returns `None`.
    pub(crate) async fn perform(
        &self,
        connection_permit: &ConnectionPermit,
        incoming_connection: IncomingConnection,
    ) -> Option<(TransportStream, PeerInfo)> {
        let incoming_connection = match incoming_connection {
            IncomingConnection::Socket(socket, address, layers) if layers.is_plain_tcp() => {
                let peer_info = PeerInfo {
                    identity: HandshakeIdentity::Anonymous,
                    address,
                    transport: ClientTransportKind::Tcp,
                };
                return Some((TransportStream::Plain(socket), peer_info));
            }
            incoming_connection => incoming_connection,
        };
        let Ok(permit) = connection_permit.limiter().handshakes.try_acquire() else {
            self.metrics.limits.handshakes.inc();
            return None;
        };
        let rejection = Arc::<CertificateRejection>::default();
        let attempt = HandshakeAttempt {
            handshake: self,
            connection_permit,
            hello_address: OnceLock::new(),
            rejection: &rejection,
        };
        let accepted = async {
            match incoming_connection {
                IncomingConnection::Socket(socket, address, layers) => {
                    attempt.accept(socket, address, &layers).await
                }
                IncomingConnection::Quic(incoming, multi_stream) => {
                    attempt.accept_quic(*incoming, multi_stream).await
                }
            }
        };
        let accepted = tokio::time::timeout(self.timeout, rejection.clone().scope(accepted)).await;
        drop(permit);
        match accepted {
            Ok(Ok(accepted)) => Some(accepted),
            Ok(Err(HandshakeFailure::Closed)) => None,
            Ok(Err(HandshakeFailure::ErrorSent(stream))) => {
                let _ = tokio::time::timeout(REJECTION_LINGER, linger(stream)).await;
                None
            }
            Err(elapsed) => {
                self.metrics.handshakes.timed_out.inc();
                if let Some(address) = attempt.hello_address.get() {
                    attempt.record_failure(*address, HandshakeFailureCause::TOO_SLOW, &elapsed);
                }
                None
            }
        }
    }

    /// Identifies the client from the connection's certificate chain. The verifier cannot supply this,
    /// because resumed handshakes skip it.
    fn identify(&self, chain: Option<&[CertificateDer<'_>]>) -> HandshakeIdentity {
        let Some((chain, leaf)) = chain.and_then(|chain| Some((chain, chain.first()?))) else {
            return HandshakeIdentity::Anonymous;
        };
        match self.trust.identify(leaf, clock::now().millis()) {
            Ok(CertificateIdentity::Issued(principal)) => HandshakeIdentity::Issued(principal),
            Ok(CertificateIdentity::Unknown { fingerprint, not_after }) => HandshakeIdentity::UnknownLeaf {
                fingerprint,
                not_after,
                candidate: self.trust.candidate(chain),
            },
            Err(error) => HandshakeIdentity::Invalid(error),
        }
    }
}

/// The outcome of a failed handshake.
enum HandshakeFailure {
    /// There is no error to send, or the peer has gone.
    Closed,
    /// An error was sent, and the client needs time to read it.
    ErrorSent(Box<dyn AsyncStream>),
}

trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for S {}

/// The handshakes of one connection.
struct HandshakeAttempt<'a> {
    handshake: &'a ClientHandshakeContext,
    connection_permit: &'a ConnectionPermit,
    /// The client's address, set once it has sent a `ClientHello`.
    hello_address: OnceLock<SocketAddr>,
    /// The verifier's reason for rejecting the client's certificate, if any.
    rejection: &'a CertificateRejection,
}

impl HandshakeAttempt<'_> {
    async fn accept(
        &self,
        mut socket: TcpStream,
        peer: SocketAddr,
        layers: &TransportLayers,
    ) -> Result<(TransportStream, PeerInfo), HandshakeFailure> {
        let address = if layers.proxy { self.client_address(&mut socket, peer).await? } else { peer };
        let peer_info = |identity, transport| PeerInfo { identity, address, transport };
        let Some(tls) = &layers.tls else {
            let peer_info = peer_info(HandshakeIdentity::Anonymous, ClientTransportKind::WebSocket);
            return match &layers.websocket {
                Some(options) => {
                    Ok((TransportStream::WebSocket(self.upgrade(socket, options).await?), peer_info))
                }
                None => Ok((
                    TransportStream::Plain(socket),
                    PeerInfo { transport: ClientTransportKind::Tcp, ..peer_info },
                )),
            };
        };
        let stream = self.accept_tls(socket, address, tls).await?;
        let connection = stream.get_ref().1;
        let identity = self.handshake.identify(connection.peer_certificates());
        let peer_info = peer_info(identity, transport(connection, layers.websocket.is_some()));
        match &layers.websocket {
            Some(options) => {
                Ok((TransportStream::SecureWebSocket(self.upgrade(stream, options).await?), peer_info))
            }
            None => Ok((TransportStream::Tls(Box::new(stream)), peer_info)),
        }
    }

    /// Returns the client address from the PROXY header, or the load balancer's address if the header has
    /// none.
    async fn client_address(
        &self,
        socket: &mut TcpStream,
        peer: SocketAddr,
    ) -> Result<SocketAddr, HandshakeFailure> {
        let named = proxy::read(socket).await.map_err(|fault| {
            tracing::debug!(%peer, %fault, "connection closed: no valid PROXY header");
            self.handshake.metrics.handshakes.no_proxy_header.inc();
            HandshakeFailure::Closed
        })?;
        let address = canonical(named.unwrap_or(peer));
        if self.connection_permit.set_address(address) { Ok(address) } else { Err(HandshakeFailure::Closed) }
    }

    async fn accept_tls(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        tls: &ClientTlsAcceptor,
    ) -> Result<TlsStream<TlsSocket>, HandshakeFailure> {
        let handshakes = &self.handshake.metrics.handshakes;
        let mut socket = TlsSocket::new(socket);
        let accepted = match socket.read_client_hello().await {
            Ok(()) => {
                self.hello_address.get_or_init(|| address);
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
            Err((_, socket)) if socket.is_silent() => Err(HandshakeFailure::Closed),
            Err((error, socket)) if socket.is_not_tls() => {
                handshakes.not_tls.inc();
                self.record_failure(address, HandshakeFailureCause::NO_TLS, &error);
                Err(HandshakeFailure::Closed)
            }
            Err((error, socket)) => {
                handshakes.failed.inc();
                self.record_failure(address, HandshakeFailureCause::of(&error), &error);
                Err(HandshakeFailure::ErrorSent(Box::new(socket)))
            }
        }
    }

    async fn upgrade<S: AsyncStream + 'static>(
        &self,
        stream: S,
        options: &WebSocketOptions,
    ) -> Result<Box<websocket::WebSocket<S>>, HandshakeFailure> {
        match websocket::upgrade(stream, options, self.handshake.packet_size_max).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(websocket::WebSocketUpgradeError::Disconnected) => Err(HandshakeFailure::Closed),
            Err(websocket::WebSocketUpgradeError::ErrorSent(stream)) => {
                self.handshake.metrics.handshakes.no_websocket.inc();
                Err(HandshakeFailure::ErrorSent(Box::new(stream)))
            }
        }
    }

    /// Performs the QUIC handshake and accepts the client's first stream, which appears with its first byte.
    async fn accept_quic(
        &self,
        incoming: quinn::Incoming,
        multi_stream: bool,
    ) -> Result<(TransportStream, PeerInfo), HandshakeFailure> {
        let address = canonical(incoming.remote_address());
        let connecting = async { incoming.accept()?.await };
        let connection = connecting.await.map_err(|error| {
            self.handshake.metrics.handshakes.failed.inc();
            self.record_failure(address, HandshakeFailureCause::of_quic(&error, self.rejection), &error);
            HandshakeFailure::Closed
        })?;
        self.handshake.metrics.handshakes.quic.inc();
        let streams = connection.accept_bi().await.map_err(|_| HandshakeFailure::Closed)?;
        let identity = connection.peer_identity();
        let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
        let peer_info = PeerInfo {
            identity: self.handshake.identify(chain.as_ref().map(|chain| &chain[..])),
            address: canonical(connection.remote_address()),
            transport: ClientTransportKind::Quic,
        };
        Ok((
            TransportStream::Quic(Box::new(QuicConnection::new(connection, streams, multi_stream))),
            peer_info,
        ))
    }

    /// Counts a failure by cause and records it for the operator. Repeats are only logged at debug level.
    fn record_failure(&self, address: SocketAddr, cause: HandshakeFailureCause, error: &dyn Display) {
        self.handshake.metrics.handshake_failures(cause.name).inc();
        let HandshakeFailureCause { name, remedy } = cause;
        let now = clock::now();
        let (device, cause) = (self.rejection.device(), name.to_owned());
        let refusal = RefusedClient { time: now.millis(), address, device, client_id: String::new(), cause };
        let owner = refusal.device_path();
        if self.handshake.refusals.record(refusal, network(address.ip()), now.boot) {
            tracing::info!(address = %address.ip(), device = owner, cause = name, remedy, %error, "handshake failed");
        } else {
            tracing::debug!(%address, device = owner, cause = name, %error, "handshake failed");
        }
    }
}

/// Lets the client read the error. Closing a socket with unread data sends a reset, which may make the client
/// lose the error.
async fn linger(mut stream: Box<dyn AsyncStream>) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let mut left = REJECTION_LINGER_BYTES;
    let mut discarded = [0; 512];
    while let Ok(count @ 1..) = stream.read(&mut discarded).await {
        left = left.saturating_sub(count as u64);
        if left == 0 {
            return;
        }
    }
}

fn transport(connection: &ServerConnection, is_websocket: bool) -> ClientTransportKind {
    match (connection.protocol_version(), is_websocket) {
        (Some(ProtocolVersion::TLSv1_2), false) => ClientTransportKind::Tls12,
        (Some(ProtocolVersion::TLSv1_2), true) => ClientTransportKind::SecureWebSocket12,
        (_, false) => ClientTransportKind::Tls13,
        (_, true) => ClientTransportKind::SecureWebSocket13,
    }
}
