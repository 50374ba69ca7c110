//! Transport handshakes: TLS, WebSocket, WebSocket over TLS, and QUIC.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use revoq_credentials::{UnregisteredCertificate, View};
use revoq_overload::{Share, Step};
use rustls::pki_types::CertificateDer;
use rustls::{HandshakeKind, ProtocolVersion, ServerConnection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::limiter::{canonical, network};
use super::quic::QuicConnection;
use super::slots::HandshakeSlot;
use super::tls::{
    CertificateIdentity, CertificateRejection, ClientTlsAcceptor, ClientTrustStore, FailureKind,
    HandshakeFailureCause, TlsSocket, WRITE_BUFFER_MAX,
};
use super::websocket::{self, WebSocketOptions};
use super::{
    ConnectionLimit, ConnectionPermit, HandshakeIdentity, IncomingConnection, ListenerRules, OpeningBytes,
    PeerInfo, TransportLayers, TransportStream, proxy,
};
use crate::clock;
use crate::history::Explanation;
use crate::history::{RefusalLog, RefusedClient};
use crate::metrics::Metrics;
use crate::overload::{self, StartedHandshake};
use crate::registry::ClientTransportKind;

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
    pub(crate) view: Arc<ArcSwap<View>>,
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
                    listener: layers.rules.clone(),
                };
                return Some((TransportStream::Plain(socket), peer_info));
            }
            incoming_connection => incoming_connection,
        };
        let limiter = connection_permit.limiter();
        let address = incoming_connection.peer();
        let Some(slot) = limiter.handshakes.acquire(clock::now().boot, connection_permit.arrival) else {
            limiter.refuse(address, ConnectionLimit::Handshakes);
            return None;
        };
        let rejection = Arc::<CertificateRejection>::default();
        let dropped = slot.dropped.clone();
        let mut attempt =
            HandshakeAttempt { handshake: self, connection_permit, slot, address, rejection: &rejection };
        let accepted =
            tokio::time::timeout(self.timeout, rejection.clone().scope(attempt.accept(incoming_connection)));
        let accepted = tokio::select! {
            biased;
            accepted = accepted => Some(accepted),
            () = dropped.notified() => None,
        };
        match accepted {
            Some(Ok(Ok(accepted))) => {
                connection_permit.set_in_handshake(false);
                return Some(accepted);
            }
            Some(Ok(Err(HandshakeFailure::Closed))) => {}
            Some(Ok(Err(HandshakeFailure::ErrorSent(stream)))) => {
                drop(attempt);
                let _ = tokio::time::timeout(REJECTION_LINGER, linger(stream)).await;
            }
            Some(Err(elapsed)) => {
                self.metrics.handshakes.timed_out.inc();
                let cause = if attempt.slot.has_started() {
                    HandshakeFailureCause::TOO_SLOW
                } else {
                    HandshakeFailureCause::NOTHING_RECEIVED
                };
                attempt.record_failure(cause, &elapsed);
            }
            None => limiter.refuse(attempt.address, ConnectionLimit::Handshakes),
        }
        None
    }

    /// Identifies the client from the connection's certificate chain. The verifier cannot supply this,
    /// because resumed handshakes skip it.
    fn identify(&self, chain: Option<&[CertificateDer<'_>]>) -> HandshakeIdentity {
        let Some((chain, leaf)) = chain.and_then(|chain| Some((chain, chain.first()?))) else {
            return HandshakeIdentity::Anonymous;
        };
        match self.trust.identify(leaf, clock::now().millis()) {
            Ok(CertificateIdentity::Issued(principal)) if self.view.load().may_be_unrecorded(&principal) => {
                let certificate = UnregisteredCertificate { leaf: leaf.to_vec(), intermediates: Vec::new() };
                HandshakeIdentity::Unrecorded(principal, Box::new(certificate))
            }
            Ok(CertificateIdentity::Issued(principal)) => {
                HandshakeIdentity::Issued(principal, leaf.to_vec().into())
            }
            Ok(CertificateIdentity::Unknown { fingerprint, not_after, issuer }) => {
                HandshakeIdentity::UnknownLeaf {
                    issuer,
                    fingerprint,
                    not_after,
                    candidate: self.trust.candidate(chain),
                }
            }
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
    slot: HandshakeSlot<'a>,
    /// The client's address as far as it is known, and until then its proxy's.
    address: SocketAddr,
    /// The client's certificate, and the verifier's reason for rejecting it, if any.
    rejection: &'a CertificateRejection,
}

impl<'a> HandshakeAttempt<'a> {
    async fn accept(
        &mut self,
        incoming: IncomingConnection,
    ) -> Result<(TransportStream, PeerInfo), HandshakeFailure> {
        match incoming {
            IncomingConnection::Socket(socket, _, layers) => self.accept_socket(socket, &layers).await,
            IncomingConnection::Quic(incoming, multi_stream, listener) => {
                self.accept_quic(*incoming, multi_stream, listener).await
            }
            IncomingConnection::Tunnel(stream, peer_info) => {
                Ok((TransportStream::Tunnel(stream), *peer_info))
            }
        }
    }

    async fn accept_socket(
        &mut self,
        mut socket: TcpStream,
        layers: &TransportLayers,
    ) -> Result<(TransportStream, PeerInfo), HandshakeFailure> {
        if layers.proxy {
            self.read_proxy_header(&mut socket).await?;
            if !layers.trusts(self.address) {
                self.apply_address_limits()?;
            }
        }
        let anonymous = HandshakeIdentity::Anonymous;
        let (stream, identity, transport) = match (&layers.tls, &layers.websocket) {
            (None, None) => (TransportStream::Plain(socket), anonymous, ClientTransportKind::Tcp),
            (None, Some(options)) => (
                TransportStream::WebSocket(self.upgrade(socket, options).await?),
                anonymous,
                ClientTransportKind::WebSocket,
            ),
            (Some(tls), websocket) => {
                let stream = self.accept_tls(socket, tls, &layers.rules, websocket.is_some()).await?;
                let connection = stream.get_ref().1;
                let identity = self.handshake.identify(connection.peer_certificates());
                let transport = transport(connection, websocket.is_some());
                let stream = match websocket {
                    Some(options) => TransportStream::SecureWebSocket(self.upgrade(stream, options).await?),
                    None => TransportStream::Tls(Box::new(stream)),
                };
                (stream, identity, transport)
            }
        };
        Ok((stream, PeerInfo { identity, address: self.address, transport, listener: layers.rules.clone() }))
    }

    /// Takes the client's address from the PROXY header, if the header has one.
    async fn read_proxy_header(&mut self, socket: &mut TcpStream) -> Result<(), HandshakeFailure> {
        let named = proxy::read(socket).await.map_err(|error| {
            if error != proxy::ProxyHeaderError::Disconnected {
                self.handshake.metrics.handshakes.no_proxy_header.inc();
                self.record_failure(HandshakeFailureCause::NO_PROXY_HEADER, &error);
            }
            HandshakeFailure::Closed
        })?;
        self.address = named.map_or(self.address, canonical);
        Ok(())
    }

    fn apply_address_limits(&self) -> Result<(), HandshakeFailure> {
        if self.connection_permit.set_address(self.address) { Ok(()) } else { Err(HandshakeFailure::Closed) }
    }

    /// Waits until admission control lets the handshake start, unless the peer has `left` by then.
    async fn await_turn(
        &mut self,
        listener: &ListenerRules,
        left: impl Future<Output = ()>,
    ) -> Result<StartedHandshake<'a>, HandshakeFailure> {
        let shedder = &self.connection_permit.limiter().shedder;
        let since = clock::now().boot;
        let turn = shedder.turn(Step::Handshake(network(self.address.ip())), Share::of(&listener.tenant));
        let turn = tokio::select! {
            biased;
            turn = turn => turn,
            () = left => return Err(HandshakeFailure::Closed),
        };
        if let Err(bottleneck) = turn {
            let name = overload::describe(bottleneck);
            let remedy = "if this lasts, see `revoqctl cluster status`";
            let cause = HandshakeFailureCause::new(name, remedy).of_kind(FailureKind::Overloaded);
            record_failure(&self.handshake.refusals, self.address, None, cause, None, &"connection closed");
            return Err(HandshakeFailure::Closed);
        }
        self.slot.start();
        self.connection_permit.set_in_handshake(true);
        Ok(shedder.begin_handshake(since))
    }

    async fn accept_tls(
        &mut self,
        socket: TcpStream,
        tls: &ClientTlsAcceptor,
        listener: &ListenerRules,
        is_websocket: bool,
    ) -> Result<TlsStream<TlsSocket>, HandshakeFailure> {
        let handshakes = &self.handshake.metrics.handshakes;
        let mut socket = TlsSocket::new(socket);
        let accepted = match socket.read_client_hello().await {
            Ok(()) if socket.is_silent() => return Err(HandshakeFailure::Closed),
            Ok(()) => {
                let started = self.await_turn(listener, until_closed(socket.tcp())).await?;
                let accepted = tls.accept(socket).await;
                started.end(
                    accepted.as_ref().err().is_none_or(|(error, _)| error.kind() == ErrorKind::InvalidData),
                );
                accepted
            }
            Err(error) => Err((error, socket)),
        };
        let (error, mut socket) = match accepted {
            Ok(mut stream) => {
                let (socket, connection) = stream.get_mut();
                socket.open();
                connection.set_buffer_limit(Some(WRITE_BUFFER_MAX));
                match connection.handshake_kind() {
                    Some(HandshakeKind::Resumed) => handshakes.resumed.inc(),
                    _ => handshakes.full.inc(),
                };
                return Ok(stream);
            }
            Err((_, socket)) if socket.is_silent() => return Err(HandshakeFailure::Closed),
            Err(failed) => failed,
        };
        if let Some(opening) = socket.other_protocol() {
            handshakes.not_tls.inc();
            let cause = opening.mismatch().filter(|_| opening == OpeningBytes::Proxy);
            self.record_failure(cause.unwrap_or(HandshakeFailureCause::NO_TLS), &error);
            return Err(HandshakeFailure::Closed);
        }
        if socket.is_health_check().await {
            handshakes.health_check.inc();
        } else {
            handshakes.failed.inc();
            let may_be_browser = is_websocket && tls.requests_optional_certificate();
            let (cause, detail) =
                HandshakeFailureCause::of(&error, self.rejection, socket.has_answered(), may_be_browser);
            self.record_detailed(cause, detail.as_deref(), &error);
        }
        Err(HandshakeFailure::ErrorSent(Box::new(socket)))
    }

    async fn upgrade<S: AsyncStream + 'static>(
        &mut self,
        stream: S,
        options: &WebSocketOptions,
    ) -> Result<Box<websocket::WebSocket<S>>, HandshakeFailure> {
        let handshakes = &self.handshake.metrics.handshakes;
        let (stream, headers) =
            match websocket::upgrade(stream, options, self.handshake.packet_size_max).await {
                Ok(upgraded) => upgraded,
                Err(websocket::WebSocketUpgradeError::Disconnected) => return Err(HandshakeFailure::Closed),
                Err(websocket::WebSocketUpgradeError::ErrorSent(stream, cause)) => {
                    handshakes.no_websocket.inc();
                    cause.inspect(|cause| self.record_failure(*cause, &"WebSocket upgrade rejected"));
                    return Err(HandshakeFailure::ErrorSent(Box::new(stream)));
                }
            };
        if options.trusted_proxies.contains(self.address.ip()) {
            let Ok(client) = websocket::client_address(&headers, self.address, &options.trusted_proxies)
            else {
                self.record_failure(
                    HandshakeFailureCause::CONFLICTING_HEADERS,
                    &"the client's address is ambiguous",
                );
                return Err(HandshakeFailure::Closed);
            };
            self.address = client;
            self.apply_address_limits()?;
        }
        Ok(Box::new(stream))
    }

    /// Performs the QUIC handshake and accepts the client's first stream, which appears with its first byte.
    async fn accept_quic(
        &mut self,
        incoming: quinn::Incoming,
        multi_stream: bool,
        listener: ListenerRules,
    ) -> Result<(TransportStream, PeerInfo), HandshakeFailure> {
        let started = self.await_turn(&listener, std::future::pending()).await?;
        let connected = async { incoming.accept()?.await }.await;
        started.end(matches!(connected, Ok(_) | Err(quinn::ConnectionError::TransportError(_))));
        let connection = connected.map_err(|error| {
            self.handshake.metrics.handshakes.failed.inc();
            self.record_failure(HandshakeFailureCause::of_quic(&error, self.rejection), &error);
            HandshakeFailure::Closed
        })?;
        self.handshake.metrics.handshakes.quic.inc();
        let (send, receive) = connection.accept_bi().await.map_err(|_| HandshakeFailure::Closed)?;
        let identity = connection.peer_identity();
        let chain = identity.and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
        let peer_info = PeerInfo {
            identity: self.handshake.identify(chain.as_ref().map(|chain| &chain[..])),
            address: canonical(connection.remote_address()),
            transport: ClientTransportKind::Quic,
            listener,
        };
        Ok((
            TransportStream::Quic(Box::new(QuicConnection::new(connection, send, receive, multi_stream))),
            peer_info,
        ))
    }

    fn record_failure(&self, cause: HandshakeFailureCause, error: &dyn Display) {
        self.record_detailed(cause, None, error);
    }

    fn record_detailed(&self, cause: HandshakeFailureCause, detail: Option<&str>, error: &dyn Display) {
        self.handshake.metrics.handshake_failures(cause.name).inc();
        self.connection_permit.limiter().shedder.record_verdict(network(self.address.ip()), true);
        let rejection = cause.identifies_client().then_some(self.rejection);
        record_failure(&self.handshake.refusals, self.address, rejection, cause, detail, error);
    }
}

/// Records for the operator a connection that ended before CONNECT. Repeats are only logged at debug level.
pub(super) fn record_failure(
    refusals: &RefusalLog,
    address: SocketAddr,
    rejection: Option<&CertificateRejection>,
    failure: HandshakeFailureCause,
    detail: Option<&str>,
    error: &dyn Display,
) {
    let HandshakeFailureCause { name, remedy, .. } = failure;
    let now = clock::now();
    let why = detail.into_iter().fold(Explanation::new(failure.cause(), name), Explanation::detailed);
    let (device, certificate) = rejection.map_or_default(|of| (of.device(), of.certificate()));
    let refusal = RefusedClient {
        time: now.millis(),
        address,
        device,
        certificate,
        client_id: String::new(),
        masked_id: None,
        why,
    };
    let owner = refusal.device_path();
    if refusals.record(refusal, network(address.ip()), now.boot) {
        tracing::info!(address = %address.ip(), device = owner, cause = name, detail, remedy, %error, "handshake failed");
    } else {
        tracing::debug!(%address, device = owner, cause = name, detail, %error, "handshake failed");
    }
}

/// Resolves when the peer closes a socket without sending anything more.
async fn until_closed(socket: &TcpStream) {
    if let Ok(1..) = socket.peek(&mut [0]).await {
        std::future::pending::<()>().await;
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
