//! The byte stream that carries MQTT. One task polls both directions.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::quic::{DataStreams, QuicConnection};
use super::tls::{TlsSocket, packets};
use super::websocket::WebSocket;

/// The longest idle time that Linux accepts for TCP keep-alive.
const PROBE_AFTER_MAX: Duration = Duration::from_secs(32_767);

/// The transport of a connection.
pub(crate) enum TransportStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TlsSocket>>),
    WebSocket(Box<WebSocket<TcpStream>>),
    SecureWebSocket(Box<WebSocket<TlsStream<TlsSocket>>>),
    Quic(Box<QuicConnection>),
    Tunnel(Box<DuplexStream>),
}

impl TransportStream {
    /// Reads into `buffer`. Returns zero at the end of the stream, even if the peer closed TLS without
    /// `close_notify`.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let read = match self {
            TransportStream::Plain(socket) => poll_read(socket, cx, buffer),
            TransportStream::Tls(stream) => poll_read(&mut **stream, cx, buffer),
            TransportStream::Tunnel(stream) => poll_read(&mut **stream, cx, buffer),
            TransportStream::WebSocket(stream) => stream.poll_read(cx, buffer),
            TransportStream::SecureWebSocket(stream) => stream.poll_read(cx, buffer),
            TransportStream::Quic(stream) => stream.poll_read(cx, buffer),
        };
        match read {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => read,
        }
    }

    /// Writes part of `bytes`. A partial write must be continued: see [`Self::is_mid_frame`].
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            TransportStream::Plain(socket) => Pin::new(socket).poll_write(cx, bytes),
            TransportStream::Tls(stream) => packets::poll_write(stream, cx, bytes),
            TransportStream::Tunnel(stream) => Pin::new(stream).poll_write(cx, bytes),
            TransportStream::WebSocket(stream) => stream.poll_write(cx, bytes),
            TransportStream::SecureWebSocket(stream) => stream.poll_write(cx, bytes),
            TransportStream::Quic(stream) => stream.poll_write(cx, bytes),
        }
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            TransportStream::Plain(socket) => Pin::new(socket).poll_flush(cx),
            TransportStream::Tls(stream) => Pin::new(stream).poll_flush(cx),
            TransportStream::Tunnel(stream) => Pin::new(stream).poll_flush(cx),
            TransportStream::WebSocket(stream) => stream.poll_flush(cx),
            TransportStream::SecureWebSocket(stream) => stream.poll_flush(cx),
            // quinn sends without a flush.
            TransportStream::Quic(_) => Poll::Ready(Ok(())),
        }
    }

    /// Waits until the transport holds fewer than `unsent_max` bytes that it has not sent. `is_new` is set if
    /// the limit differs from that of the previous call.
    pub(crate) fn poll_drained(
        &mut self,
        cx: &mut Context<'_>,
        unsent_max: u32,
        is_new: bool,
    ) -> Poll<io::Result<()>> {
        if let TransportStream::Quic(stream) = self {
            stream.limit_unsent(unsent_max);
        }
        if is_new && let Some(socket) = self.tcp() {
            limit_unsent(socket, unsent_max);
        }
        ready!(self.poll_flush(cx))?;
        self.tcp().map_or(Poll::Ready(Ok(())), |socket| poll_writable(socket, cx))
    }

    /// Whether the peer has closed its side, even if its input has not been read to the end.
    pub(crate) fn is_closed_by_peer(&self) -> bool {
        if let TransportStream::Quic(stream) = self {
            return stream.is_closed();
        }
        let ready = self.tcp().and_then(|socket| socket.ready(Interest::READABLE).now_or_never());
        ready.is_some_and(|ready| ready.is_ok_and(Ready::is_read_closed))
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            TransportStream::Plain(socket) => Some(socket),
            TransportStream::Tls(stream) => Some(stream.get_ref().0.tcp()),
            TransportStream::WebSocket(stream) => Some(stream.get_ref()),
            TransportStream::SecureWebSocket(stream) => Some(stream.get_ref().get_ref().0.tcp()),
            TransportStream::Quic(_) | TransportStream::Tunnel(_) => None,
        }
    }

    /// Sends a close frame and `close_notify` where applicable, then shuts down the write side. For QUIC,
    /// closes the connection.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            TransportStream::Plain(socket) => Pin::new(socket).poll_shutdown(cx),
            TransportStream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            TransportStream::Tunnel(stream) => Pin::new(stream).poll_shutdown(cx),
            TransportStream::WebSocket(stream) => stream.poll_shutdown(cx),
            TransportStream::SecureWebSocket(stream) => stream.poll_shutdown(cx),
            TransportStream::Quic(stream) => stream.poll_shutdown(cx),
        }
    }

    /// Returns whether a transport frame is partially written. Nothing else can be written until it is
    /// complete.
    pub(crate) fn is_mid_frame(&self) -> bool {
        match self {
            TransportStream::Plain(_)
            | TransportStream::Tls(_)
            | TransportStream::Quic(_)
            | TransportStream::Tunnel(_) => false,
            TransportStream::WebSocket(stream) => stream.is_mid_frame(),
            TransportStream::SecureWebSocket(stream) => stream.is_mid_frame(),
        }
    }

    /// Returns whether the transport has its own data to write, such as a pong. Flushing writes it.
    pub(crate) fn has_pending_control(&self) -> bool {
        match self {
            TransportStream::Plain(_)
            | TransportStream::Tls(_)
            | TransportStream::Quic(_)
            | TransportStream::Tunnel(_) => false,
            TransportStream::WebSocket(stream) => stream.has_pending_control(),
            TransportStream::SecureWebSocket(stream) => stream.has_pending_control(),
        }
    }

    #[inline]
    pub(crate) fn quic(&mut self) -> Option<&mut QuicConnection> {
        if let TransportStream::Quic(stream) = self { Some(stream) } else { None }
    }

    pub(crate) fn has_data_streams(&self) -> bool {
        matches!(self, TransportStream::Quic(stream) if stream.has_data_streams())
    }

    /// Takes the data streams, if the connection may have any.
    pub(crate) fn take_data_streams(&mut self) -> Option<Box<DataStreams>> {
        self.quic()?.data.take()
    }

    /// Puts back the data streams after [`Self::take_data_streams`].
    pub(crate) fn put_data_streams(&mut self, streams: Box<DataStreams>) {
        if let TransportStream::Quic(stream) = self {
            stream.data = Some(streams);
        }
    }

    /// Sends TCP keep-alive probes after `idle`, and fails the connection once the peer has been silent for one
    /// and a half times as long. QUIC always has its own probes.
    pub(crate) fn probe_after(&self, idle: Duration) {
        if let Some(Err(error)) = self.tcp().map(|socket| enable_probes(socket, idle.min(PROBE_AFTER_MAX))) {
            tracing::debug!(%error, "cannot enable TCP keep-alive");
        }
    }

    /// Sets whether the kernel resets a TLS connection if the process dies. Otherwise the client sees the stream
    /// end without `close_notify`, after which libmosquitto never reconnects.
    pub(crate) fn reset_on_crash(&self, resets: bool) {
        if let (TransportStream::Tls(_), Some(socket)) = (self, self.tcp())
            && let Err(error) = SockRef::from(socket).set_linger(resets.then_some(Duration::ZERO))
        {
            tracing::debug!(%error, "cannot set SO_LINGER");
        }
    }

    /// Makes the socket reset on drop and discard its kernel buffers, so that a peer that does not read
    /// cannot make the socket linger.
    pub(crate) fn reset_on_drop(&self) {
        if let TransportStream::Quic(stream) = self {
            stream.close();
        }
        if let Some(Err(error)) = self.tcp().map(TcpStream::set_zero_linger) {
            tracing::debug!(%error, "cannot set SO_LINGER");
        }
    }
}

fn enable_probes(socket: &TcpStream, idle: Duration) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let interval = (idle / 10).max(Duration::from_secs(1));
    // The kernel sends no probes while data is unacknowledged. This timeout covers both cases.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(idle * 3 / 2))?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(interval))
}

fn limit_unsent(socket: &TcpStream, bytes: u32) {
    #[cfg(target_os = "linux")]
    if let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
    }
}

/// Queries the kernel, because a write does not block at `TCP_NOTSENT_LOWAT` while it can extend the last
/// segment, by up to 64 KiB.
fn poll_writable(socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    let query = || match poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default()))? {
        0 => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    };
    loop {
        ready!(socket.poll_write_ready(cx))?;
        match socket.try_io(Interest::WRITABLE, query) {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            result => return Poll::Ready(result),
        }
    }
}

fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    buffer: &mut [u8],
) -> Poll<io::Result<usize>> {
    let mut buffer = ReadBuf::new(buffer);
    Pin::new(stream).poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The baseline for the size check: the rare transports must not make the stream type larger.
    #[expect(dead_code, reason = "only its size is used")]
    enum TcpOrTlsStream {
        Plain(TcpStream),
        Tls(Box<TlsStream<TlsSocket>>),
    }

    #[test]
    fn other_transports_do_not_enlarge_tcp_and_tls_connections() {
        assert_eq!(size_of::<TransportStream>(), size_of::<TcpOrTlsStream>());
        assert!(size_of::<WebSocket<TcpStream>>() <= 384, "{}", size_of::<WebSocket<TcpStream>>());
    }
}
