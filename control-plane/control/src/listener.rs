//! Driver: accepts connections and performs TLS handshakes off the accept path.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use revoq_pki::PeerCertificate;
use revoq_replica::counts::LimitKind;
use revoq_replica::peers::ReplicaIdentity;
use revoq_resources::open_files;
use revoq_resources::open_files::Peer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;
use tracing::{debug, warn};

use crate::config::Config;
use crate::connections::{ConnectionPool, PooledConnection};
use crate::metrics::{HandshakeOutcome, Metrics};

/// The maximum number of established connections queued for the server.
const READY_MAX: usize = 64;
/// The pause after a failed accept, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The read buffer of a connection of the message log. Without it, rustls reads as little as 4 KiB at a time.
const BULK_READ_BYTES: usize = 64 * 1024;

/// The TCP user timeout. Keepalive pings detect a dead peer sooner. Without the timeout and the pings, a dead
/// peer's streams could stay open for 15 minutes.
const UNACKNOWLEDGED_MS_MAX: u32 = 20_000;

/// The listener of a replica.
pub(crate) struct TlsListener {
    pub(crate) tcp: TcpListener,
    pub(crate) tls: TlsAcceptor,
    pub(crate) handshake_timeout: Duration,
    /// The maximum number of open connections. Another one replaces an anonymous one, or else waits.
    pub(crate) connections_max: usize,
    /// The maximum number of concurrent handshakes. More are dropped.
    pub(crate) handshakes_max: usize,
    /// Aborts the connections that are still open.
    pub(crate) cut: CancellationToken,
    pub(crate) metrics: Arc<Metrics>,
}

impl TlsListener {
    /// Creates a listener with the configured limits.
    pub(crate) fn new(
        config: &Config,
        tcp: TcpListener,
        tls: TlsAcceptor,
        cut: CancellationToken,
        metrics: Arc<Metrics>,
    ) -> TlsListener {
        let limits = &config.limits;
        let handshake_timeout = config.timings.handshake_timeout;
        let connections_max = limits.connections;
        let handshakes_max = limits.handshakes;
        TlsListener { tcp, tls, handshake_timeout, connections_max, handshakes_max, cut, metrics }
    }

    /// Returns a stream of established connections, which ends at `shutdown`.
    pub(crate) fn incoming(self, shutdown: CancellationToken) -> ReceiverStream<io::Result<TlsConnection>> {
        let (sender, receiver) = mpsc::channel(READY_MAX);
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = self.run(sender) => {}
            }
        });
        ReceiverStream::new(receiver)
    }

    async fn run(self, ready: mpsc::Sender<io::Result<TlsConnection>>) {
        let connections = Arc::new(Semaphore::new(self.connections_max.min(Semaphore::MAX_PERMITS)));
        let handshakes = Arc::new(Semaphore::new(self.handshakes_max.min(Semaphore::MAX_PERMITS)));
        let pool = ConnectionPool::new(self.connections_max, Arc::clone(&self.metrics));
        loop {
            let (stream, peer) = match self.tcp.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.metrics.counts.limit(LimitKind::Descriptors, 1);
                    warn!(%error, "cannot accept connections");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if !open_files::admits(Peer::Cluster, &stream) {
                self.metrics.counts.limit(LimitKind::Descriptors, 1);
                pool.make_room();
                continue;
            }
            let Ok(handshake) = Arc::clone(&handshakes).try_acquire_owned() else {
                self.metrics.handshake(HandshakeOutcome::Dropped);
                continue;
            };
            if connections.available_permits() == 0 {
                self.metrics.counts.limit(LimitKind::Connections, 1);
                pool.make_room();
            }
            let Ok(connection) = Arc::clone(&connections).acquire_owned().await else { return };
            let shake = self.perform_handshake(stream, peer, connection, &pool, ready.clone());
            tokio::spawn(async move {
                shake.await;
                drop(handshake);
            });
        }
    }

    fn perform_handshake(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        permit: OwnedSemaphorePermit,
        pool: &Arc<ConnectionPool>,
        ready: mpsc::Sender<io::Result<TlsConnection>>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let tls = self.tls.clone();
        let limit = self.handshake_timeout;
        let metrics = Arc::clone(&self.metrics);
        // Every read polls the cancellation token, so a token shared by all connections would cause
        // contention.
        let cut = self.cut.child_token();
        let pooled = pool.add(cut.clone());
        async move {
            // Both options are best effort. Without them, a socket is only slower or stays open longer.
            let _ = stream.set_nodelay(true);
            let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MS_MAX);
            // Every read bypasses a buffer of one byte, so the buffer can be replaced later.
            let handshake = timeout(limit, tls.accept(BufReader::with_capacity(1, stream)));
            let Some(result) = cut.run_until_cancelled(handshake).await else {
                return metrics.handshake(HandshakeOutcome::Dropped);
            };
            let outcome = match result {
                Ok(Ok(stream)) => {
                    // Fails only at shutdown, when the server no longer accepts connections.
                    let _ = ready.send(Ok(TlsConnection::new(stream, peer, permit, pooled, cut))).await;
                    HandshakeOutcome::Done
                }
                Ok(Err(error)) => {
                    debug!(%peer, %error, "handshake failed");
                    HandshakeOutcome::Failed
                }
                Err(_) => HandshakeOutcome::TimedOut,
            };
            metrics.handshake(outcome);
        }
    }
}

/// The identity of the peer, stored in the extensions of each of its requests.
#[derive(Clone)]
pub(crate) struct PeerInfo {
    pub(crate) certificate: Option<Arc<PeerCertificate>>,
    pub(crate) connection: Arc<PooledConnection>,
}

/// A connection after its handshake.
pub(crate) struct TlsConnection {
    stream: TlsStream<BufReader<TcpStream>>,
    /// Bytes that were peeked at but not yet read.
    peeked: Vec<u8>,
    /// Completes `cut`. Also cancelled on drop.
    abort: CancellationToken,
    info: PeerInfo,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    _permit: OwnedSemaphorePermit,
}

impl TlsConnection {
    fn new(
        stream: TlsStream<BufReader<TcpStream>>,
        peer: SocketAddr,
        permit: OwnedSemaphorePermit,
        connection: Arc<PooledConnection>,
        cut: CancellationToken,
    ) -> TlsConnection {
        let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let certificate = leaf.and_then(|leaf| PeerCertificate::read(leaf)).map(Arc::new);
        debug!(%peer, name = certificate.as_ref().map_or("anonymous", |c| c.name.as_str()), "connected");
        let abort = cut.clone();
        let cut = Box::pin(cut.cancelled_owned());
        TlsConnection {
            stream,
            peeked: Vec::new(),
            abort,
            info: PeerInfo { certificate, connection },
            cut,
            _permit: permit,
        }
    }

    /// Fails a blocked write of an aborted connection, which its server may not be reading.
    fn unless_aborted<T>(
        &mut self,
        context: &mut Context<'_>,
        write: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if write.is_pending() && self.cut.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        write
    }

    /// Fails if the peer has reset the connection.
    pub(crate) fn peer_address(&self) -> io::Result<SocketAddr> {
        self.stream.get_ref().0.get_ref().peer_addr()
    }

    /// Waits for the next `count` bytes, and returns them without consuming them.
    pub(crate) async fn peek(&mut self, count: usize) -> io::Result<&[u8]> {
        while self.peeked.len() < count {
            if self.stream.read_buf(&mut self.peeked).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(&self.peeked[..count])
    }

    /// Aborts the connection when `event` completes or the current runtime stops.
    pub(crate) fn abort_after(&self, event: impl Future<Output = ()> + Send + 'static) {
        let abort = self.abort.clone();
        let guard = self.abort.clone().drop_guard();
        tokio::spawn(async move {
            abort.run_until_cancelled(event).await;
            drop(guard);
        });
    }

    /// Aborts the connection once the authority of its client certificate is retired.
    pub(crate) fn abort_when_distrusted(&self, identity: &ReplicaIdentity) {
        if let Some(chain) = self.stream.get_ref().1.peer_certificates() {
            self.abort_after(
                identity.clone().until_distrusted(chain.iter().map(|der| der.to_vec()).collect()),
            );
        }
    }

    /// Registers the socket with the current runtime, and gives it a read buffer. Call it at most once. The
    /// connection remains usable after an error.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let socket = self.stream.get_mut().0;
        // The duplicate is only a placeholder, because its descriptor may be a reserved one.
        let duplicate = TcpStream::from_std(socket.get_ref().as_fd().try_clone_to_owned()?.into())?;
        let original = std::mem::replace(socket.get_mut(), duplicate).into_std()?;
        *socket = BufReader::with_capacity(BULK_READ_BYTES, TcpStream::from_std(original)?);
        Ok(())
    }
}

impl Drop for TlsConnection {
    fn drop(&mut self) {
        self.abort.cancel();
    }
}

impl Connected for TlsConnection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.info.clone()
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The server waits for open streams at shutdown, and the streams of this API may never end.
        if self.cut.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if !self.peeked.is_empty() {
            let count = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(self.peeked.drain(..count).as_slice());
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.unless_aborted(context, write)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let write = Pin::new(&mut self.stream).poll_flush(context);
        self.unless_aborted(context, write)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let write = Pin::new(&mut self.stream).poll_shutdown(context);
        self.unless_aborted(context, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.unless_aborted(context, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
