//! Channels that connect through [`crate::net`].
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Uri};

use super::{Options, Tls, endpoint_without_tcp};
use crate::{Error, net};

/// Creates channels to one replica. Unlike those of [`endpoint`](super::endpoint), they do not wait for a slow
/// name server at each reconnection, or for an address that is silent.
#[derive(Clone)]
pub struct ReplicaDialer {
    endpoint: Endpoint,
    connector: TcpConnector,
}

impl ReplicaDialer {
    /// Configures the channels, without connecting.
    ///
    /// # Errors
    /// Those of [`endpoint`](super::endpoint).
    pub fn new(address: &str, tls: &Tls, options: Options) -> Result<ReplicaDialer, Error> {
        let connector = TcpConnector { address: address.into(), options, reads: ReadCounter::default() };
        Ok(ReplicaDialer { endpoint: endpoint_without_tcp(address, tls, options)?, connector })
    }

    /// Changes the HTTP/2 settings.
    #[must_use]
    pub fn with(self, configure: impl FnOnce(Endpoint) -> Endpoint) -> ReplicaDialer {
        ReplicaDialer { endpoint: configure(self.endpoint), ..self }
    }

    /// Counts the reads of all connections in `reads`.
    pub(super) fn counting(self, reads: ReadCounter) -> ReplicaDialer {
        ReplicaDialer { connector: TcpConnector { reads, ..self.connector }, ..self }
    }

    /// Returns a channel that connects on first use. Must be called within a tokio runtime.
    #[must_use]
    pub fn connect_lazy(&self) -> Channel {
        self.endpoint.connect_with_connector_lazy(self.connector.clone())
    }
}

#[derive(Clone)]
struct TcpConnector {
    address: Arc<str>,
    options: Options,
    reads: ReadCounter,
}

impl Service<Uri> for TcpConnector {
    type Response = TokioIo<CountedSocket>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let TcpConnector { address, options, reads } = self.clone();
        Box::pin(async move {
            let socket = net::connect_node(&address, options.connect_timeout).await?;
            // If this fails, HTTP/2 pings still detect a dead replica.
            _ = set_tcp_keepidle(&socket, options.keep_alive_interval)
                .and_then(|()| set_socket_keepalive(&socket, true));
            Ok(TokioIo::new(CountedSocket { socket, reads }))
        })
    }
}

/// The number of reads that returned data. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ReadCounter(Arc<AtomicU64>);

impl ReadCounter {
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

struct CountedSocket {
    socket: TcpStream,
    reads: ReadCounter,
}

impl AsyncRead for CountedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut self.socket).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.reads.0.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}

impl AsyncWrite for CountedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
