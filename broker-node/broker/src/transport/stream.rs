//! The byte stream that carries MQTT. One task polls both directions.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::quic::{DataStreams, QuicConnection};
use super::tls::TlsSocket;
use super::websocket::WebSocket;

/// The transport of a connection.
pub(crate) enum TransportStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TlsSocket>>),
    WebSocket(Box<WebSocket<TcpStream>>),
    SecureWebSocket(Box<WebSocket<TlsStream<TlsSocket>>>),
    Quic(Box<QuicConnection>),
}

impl TransportStream {
    /// Reads into `buffer`. Returns zero at the end of the stream, even if the peer closed TLS without
    /// `close_notify`.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let read = match self {
            TransportStream::Plain(socket) => poll_read(socket, cx, buffer),
            TransportStream::Tls(stream) => poll_read(&mut **stream, cx, buffer),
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
            TransportStream::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
            TransportStream::WebSocket(stream) => stream.poll_write(cx, bytes),
            TransportStream::SecureWebSocket(stream) => stream.poll_write(cx, bytes),
            TransportStream::Quic(stream) => stream.poll_write(cx, bytes),
        }
    }

    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            TransportStream::Plain(socket) => Pin::new(socket).poll_flush(cx),
            TransportStream::Tls(stream) => Pin::new(stream).poll_flush(cx),
            TransportStream::WebSocket(stream) => stream.poll_flush(cx),
            TransportStream::SecureWebSocket(stream) => stream.poll_flush(cx),
            // quinn sends without a flush.
            TransportStream::Quic(_) => Poll::Ready(Ok(())),
        }
    }

    /// Sends a close frame and `close_notify` where applicable, then shuts down the write side. For QUIC,
    /// closes the connection.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            TransportStream::Plain(socket) => Pin::new(socket).poll_shutdown(cx),
            TransportStream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            TransportStream::WebSocket(stream) => stream.poll_shutdown(cx),
            TransportStream::SecureWebSocket(stream) => stream.poll_shutdown(cx),
            TransportStream::Quic(stream) => stream.poll_shutdown(cx),
        }
    }

    /// Returns whether a transport frame is partially written. Nothing else can be written until it is
    /// complete.
    pub(crate) fn is_mid_frame(&self) -> bool {
        match self {
            TransportStream::Plain(_) | TransportStream::Tls(_) | TransportStream::Quic(_) => false,
            TransportStream::WebSocket(stream) => stream.is_mid_frame(),
            TransportStream::SecureWebSocket(stream) => stream.is_mid_frame(),
        }
    }

    /// Returns whether the transport has its own data to write, such as a pong. Flushing writes it.
    pub(crate) fn has_pending_control(&self) -> bool {
        match self {
            TransportStream::Plain(_) | TransportStream::Tls(_) | TransportStream::Quic(_) => false,
            TransportStream::WebSocket(stream) => stream.has_pending_control(),
            TransportStream::SecureWebSocket(stream) => stream.has_pending_control(),
        }
    }

    /// Takes the data streams, if the connection may have any.
    pub(crate) fn take_data_streams(&mut self) -> Option<Box<DataStreams>> {
        match self {
            TransportStream::Quic(stream) => stream.data.take(),
            TransportStream::Plain(_)
            | TransportStream::Tls(_)
            | TransportStream::WebSocket(_)
            | TransportStream::SecureWebSocket(_) => None,
        }
    }

    /// Puts back the data streams after [`Self::take_data_streams`].
    pub(crate) fn put_data_streams(&mut self, streams: Box<DataStreams>) {
        if let TransportStream::Quic(stream) = self {
            stream.data = Some(streams);
        }
    }

    /// Makes the socket reset on drop and discard its kernel buffers, so that a peer that does not read
    /// cannot make the socket linger.
    pub(crate) fn reset_on_drop(&self) {
        let socket = match self {
            TransportStream::Plain(socket) => socket,
            TransportStream::Tls(stream) => stream.get_ref().0.tcp(),
            TransportStream::WebSocket(stream) => stream.get_ref(),
            TransportStream::SecureWebSocket(stream) => stream.get_ref().get_ref().0.tcp(),
            TransportStream::Quic(stream) => return stream.close(),
        };
        if let Err(error) = socket.set_zero_linger() {
            tracing::debug!(%error, "cannot set SO_LINGER");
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
