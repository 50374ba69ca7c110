//! The socket beneath TLS. It inspects the first bytes, sizes the records of the handshake, and coalesces the
//! session ticket with the next write.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::health_check::{self, RecordSizes};
use super::hello;
use super::packets::PacketBoundaries;
use super::records::{BUNDLE, HandshakeRecords};
use crate::transport::OpeningBytes;

/// TLS record content types (RFC 8446 section 5.1). A handshake starts with a `HANDSHAKE` record. After
/// `ServerHello`, the handshake's records have the type `APPLICATION_DATA`.
const HANDSHAKE: u8 = 0x16;
const APPLICATION_DATA: u8 = 0x17;
/// The maximum number of records per write, as in rustls.
const SLICES_MAX: usize = 64;
/// The read size until the `ClientHello` is complete. Most `ClientHello` messages are smaller.
const HELLO_SIZE: usize = 2048;
/// How long to wait for a peer without a certificate to disconnect, which marks it as a health check.
const HEALTH_CHECK_WAIT: Duration = Duration::from_millis(250);

/// A TCP socket beneath TLS.
///
/// A TLS 1.3 server ends its handshake with tickets (RFC 8446 section 4.6.1), which no client waits for.
/// Sending the tickets in their own packet costs as much as sending CONNACK, so they are held back and sent
/// with CONNACK.
pub(crate) struct TlsSocket {
    tcp: TcpStream,
    phase: TlsSocketPhase,
    /// Whether the client requested an invalid server name: see [`hello`].
    hides_name: bool,
    /// Whether a second `ClientHello`, with the same name, is expected next.
    awaits_hello: bool,
    /// Bytes that have been read but not yet passed to TLS.
    read_ahead: Vec<u8>,
    /// Bytes held back, which must be written before anything else.
    held: Vec<u8>,
    /// Whether the peer waits for the held bytes.
    is_awaited: bool,
    /// Present during the handshake.
    outgoing: Option<Box<HandshakeRecords>>,
    has_answered: bool,
    is_hello_check: bool,
    /// The records received during the handshake.
    records: RecordSizes,
    pub(super) packets: PacketBoundaries,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TlsSocketPhase {
    /// Nothing has been read yet.
    Silent,
    /// The first bytes were not TLS.
    NotTls(OpeningBytes),
    Handshake,
    Open,
}

impl TlsSocket {
    pub(crate) fn new(tcp: TcpStream) -> TlsSocket {
        let read_ahead = Vec::new();
        let held = Vec::new();
        TlsSocket {
            tcp,
            phase: TlsSocketPhase::Silent,
            hides_name: false,
            awaits_hello: false,
            read_ahead,
            held,
            is_awaited: false,
            outgoing: None,
            has_answered: false,
            is_hello_check: false,
            records: RecordSizes::default(),
            packets: PacketBoundaries::default(),
        }
    }

    /// Waits for the `ClientHello`.
    pub(crate) async fn read_client_hello(&mut self) -> io::Result<()> {
        poll_fn(|cx| self.poll_hello(cx)).await
    }

    /// Returns whether the client requested an invalid server name, which is hidden from TLS.
    pub(super) fn hides_name(&self) -> bool {
        self.hides_name
    }

    /// Returns the most content that the client wants in a record. Only valid before TLS has read anything.
    pub(super) fn requested_record_size(&self) -> Option<usize> {
        hello::requested_record_size(&self.read_ahead)
    }

    /// Prepares for the handshake, with this `tls_record_size_max`.
    pub(super) fn limit_records(&mut self, record_size_max: Option<usize>) {
        self.outgoing = Some(Box::new(HandshakeRecords::new(record_size_max)));
    }

    /// Returns whether TLS has written anything, which it does once it has the whole `ClientHello`.
    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Marks the handshake as complete. Held bytes are now sent with the next write or flush.
    pub(crate) fn open(&mut self) {
        self.phase = TlsSocketPhase::Open;
        self.outgoing = None;
    }

    /// Returns whether the peer sent nothing before the handshake failed.
    pub(crate) fn is_silent(&self) -> bool {
        self.phase == TlsSocketPhase::Silent
    }

    /// Returns the peer's protocol, if the handshake failed because it is not TLS.
    pub(crate) fn other_protocol(&self) -> Option<OpeningBytes> {
        if let TlsSocketPhase::NotTls(opening) = self.phase { Some(opening) } else { None }
    }

    /// Returns whether the peer of a failed handshake is a load balancer's health check.
    pub(crate) async fn is_health_check(&mut self) -> bool {
        if self.is_hello_check {
            return true;
        }
        let disconnects = async {
            while self.records.is_idle_after_handshake() {
                if !matches!(self.read(&mut [0; 64]).await, Ok(1..)) {
                    return true;
                }
            }
            false
        };
        tokio::time::timeout(HEALTH_CHECK_WAIT, disconnects).await.unwrap_or(false)
    }

    pub(crate) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Holds back the records that rustls writes during the handshake, one in each slice. Returns their size, or
    /// `None` after the handshake.
    fn hold(&mut self, records: &[IoSlice<'_>]) -> Option<usize> {
        let outgoing = self.outgoing.as_mut()?;
        for record in records {
            // The peer waits for flights that start in plaintext. Any other is a ticket, or an alert for a failed
            // handshake.
            self.is_awaited |= !matches!(record.first(), None | Some(&(APPLICATION_DATA | BUNDLE)));
            self.awaits_hello |= self.hides_name && hello::is_retry_request(record);
            outgoing.convert(record, &mut self.held);
        }
        self.has_answered = true;
        Some(records.iter().map(|record| record.len()).sum())
    }

    /// Reads until the `ClientHello` is complete or the stream ends.
    fn poll_hello(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !hello::is_complete(&self.read_ahead) {
            let mut bytes = [0; HELLO_SIZE];
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(self.poll_tcp(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
            self.read_ahead.extend_from_slice(buffer.filled());
        }
        self.awaits_hello = false;
        self.is_hello_check = health_check::is_hello_check(&self.read_ahead);
        self.hides_name |= hello::hide_name(&mut self.read_ahead);
        Poll::Ready(Ok(()))
    }

    /// Reads from the socket, and fails if the first byte is not TLS.
    fn poll_tcp(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        match ready!(Pin::new(&mut self.tcp).poll_read(cx, buffer)) {
            // A health check resets the connection right after its last handshake message. An error would fail
            // the completed handshake, whereas the end of the stream fails only an incomplete one.
            Err(error)
                if error.kind() == io::ErrorKind::ConnectionReset
                    && self.phase == TlsSocketPhase::Handshake => {}
            read => read?,
        }
        if self.phase == TlsSocketPhase::Silent
            && let Some(first) = buffer.filled().get(start)
        {
            if *first != HANDSHAKE {
                self.phase = TlsSocketPhase::NotTls(OpeningBytes::of(&buffer.filled()[start..]));
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            self.phase = TlsSocketPhase::Handshake;
        }
        if self.phase == TlsSocketPhase::Handshake {
            self.records.push(&buffer.filled()[start..]);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.tcp).poll_write(cx, &self.held))?;
            self.release(written)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Removes `written` bytes from the held data.
    fn release(&mut self, written: usize) -> io::Result<()> {
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.held.drain(..written);
        if self.held.is_empty() {
            self.held = Vec::new();
        }
        Ok(())
    }
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.awaits_hello {
            ready!(self.poll_hello(cx))?;
        }
        if self.read_ahead.is_empty() {
            return self.poll_tcp(cx, buffer);
        }
        let count = buffer.remaining().min(self.read_ahead.len());
        buffer.put_slice(&self.read_ahead[..count]);
        self.read_ahead.drain(..count);
        if self.read_ahead.is_empty() {
            self.read_ahead = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let Some(size) = self.hold(slices) {
            return Poll::Ready(Ok(size));
        }
        while !self.held.is_empty() {
            let this = &mut *self;
            let held = IoSlice::new(&this.held);
            let all: Vec<_> = std::iter::once(held).chain(slices.iter().copied()).take(SLICES_MAX).collect();
            let written = ready!(Pin::new(&mut this.tcp).poll_write_vectored(cx, &all))?;
            let of_held = written.min(this.held.len());
            this.release(of_held)?;
            if written > of_held {
                return Poll::Ready(Ok(written - of_held));
            }
        }
        Pin::new(&mut self.tcp).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.phase == TlsSocketPhase::Open || self.is_awaited {
            ready!(self.poll_held(cx))?;
            self.is_awaited = false;
        }
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TlsSocket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("a local address");
        let (client, server) = tokio::join!(TcpStream::connect(address), listener.accept());
        (TlsSocket::new(server.expect("accept failed").0), client.expect("connect failed"))
    }

    /// Returns the result of one read.
    async fn read_once(peer: &mut TcpStream) -> Vec<u8> {
        let mut bytes = [0; 4096];
        let count = peer.read(&mut bytes).await.expect("read failed");
        bytes[..count].to_vec()
    }

    async fn in_handshake() -> (TlsSocket, TcpStream) {
        let (mut socket, mut peer) = pair().await;
        assert!(socket.is_silent());
        // A record of one byte.
        peer.write_all(&[HANDSHAKE, 3, 1, 0, 1, 9, 7]).await.expect("write failed");
        socket.read_client_hello().await.expect("a TLS record should be accepted");
        socket.limit_records(None);
        let mut read = [0; 7];
        socket.read_exact(&mut read[..2]).await.expect("read failed");
        socket.read_exact(&mut read[2..]).await.expect("read failed");
        assert_eq!(read, [HANDSHAKE, 3, 1, 0, 1, 9, 7]);
        assert!(!socket.is_silent() && socket.other_protocol().is_none());
        (socket, peer)
    }

    #[tokio::test]
    async fn a_ticket_is_coalesced_with_the_next_write() {
        let (mut socket, mut peer) = in_handshake().await;
        let flight = [IoSlice::new(&[HANDSHAKE, 1]), IoSlice::new(&[APPLICATION_DATA, 2])];
        assert_eq!(socket.write_vectored(&flight).await.expect("write failed"), 4);
        socket.flush().await.expect("write failed");
        assert_eq!(read_once(&mut peer).await, [HANDSHAKE, 1, APPLICATION_DATA, 2]);
        socket.write_all(&[APPLICATION_DATA, 3]).await.expect("write failed");
        socket.flush().await.expect("write failed");
        assert_eq!(
            peer.try_read(&mut [0; 9]).expect_err("the ticket should be held back").kind(),
            io::ErrorKind::WouldBlock
        );
        socket.open();
        let more = [IoSlice::new(&[APPLICATION_DATA]), IoSlice::new(&[4])];
        assert_eq!(socket.write_vectored(&more).await.expect("write failed"), 2);
        assert_eq!(read_once(&mut peer).await, [APPLICATION_DATA, 3, APPLICATION_DATA, 4]);
        socket.write_all(&[5]).await.expect("write failed");
        assert_eq!(read_once(&mut peer).await, [5]);
    }

    #[tokio::test]
    async fn held_bytes_are_sent_on_flush_and_shutdown() {
        let (mut socket, mut peer) = in_handshake().await;
        socket.write_all(&[APPLICATION_DATA, 1]).await.expect("write failed");
        socket.open();
        socket.flush().await.expect("write failed");
        assert_eq!(read_once(&mut peer).await, [APPLICATION_DATA, 1]);
        let (mut failed, mut peer) = in_handshake().await;
        failed.write_all(&[APPLICATION_DATA, 2]).await.expect("write failed");
        failed.shutdown().await.expect("write failed");
        assert_eq!(read_once(&mut peer).await, [APPLICATION_DATA, 2]);
        assert!(read_once(&mut peer).await.is_empty());
    }

    #[tokio::test]
    async fn held_bytes_are_written_completely_to_a_slow_peer() {
        let (mut socket, mut peer) = in_handshake().await;
        let large = [&[APPLICATION_DATA][..], &vec![7; 8 * 1024 * 1024]].concat();
        socket.write_all(&large).await.expect("the write should be buffered");
        socket.open();
        let write = async {
            socket.write_all(&[8; 1000]).await.expect("write failed");
            socket.shutdown().await.expect("write failed");
        };
        let mut all = Vec::new();
        let (read, ()) = tokio::join!(peer.read_to_end(&mut all), write);
        assert_eq!(read.expect("read failed"), large.len() + 1000);
        assert!(all.starts_with(&large) && all.ends_with(&[8; 1000]));
    }

    #[tokio::test]
    async fn non_tls_input_is_rejected() {
        let (mut socket, mut peer) = pair().await;
        peer.write_all(b"GET / HTTP/1.1").await.expect("write failed");
        let error = socket.read_client_hello().await.expect_err("HTTP should be rejected");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert_eq!(socket.other_protocol(), Some(OpeningBytes::Http));
    }
}
