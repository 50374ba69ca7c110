//! One QUIC stream on a UDP socket of its own, as a device has. It has no task, so it makes progress only while it is used.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use anyhow::Result;
use quinn_proto::crypto::rustls::QuicClientConfig;
use quinn_proto::{
    Connection, ConnectionError, DatagramEvent, Dir, Endpoint, EndpointConfig, Event, ReadError, StreamId,
    TransportConfig, VarInt, WriteError,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::Sleep;

/// The same as a broker node's.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// More than any datagram that a broker node sends.
const DATAGRAM_BYTES_MAX: usize = 2_048;
const RECEIVE_BUFFER_BYTES: usize = 1024 * 1024;

/// The blocking mode of reads and writes.
pub(crate) enum Waiting {
    /// Blocks the thread, for at most this long.
    Block(Duration),
    /// Fails with `WouldBlock`. The caller must read when the socket is readable, or [`QuicStream::is_due`].
    Fail,
    /// Fails with `WouldBlock`, and wakes the tokio task later.
    Wake(Pin<Box<Sleep>>),
}

/// Needs no runtime, unless the stream wakes a task.
enum Datagrams {
    Plain(UdpSocket),
    Tokio(tokio::net::UdpSocket),
}

pub(crate) struct QuicStream {
    pub(crate) waiting: Waiting,
    socket: Datagrams,
    endpoint: Endpoint,
    connection: Connection,
    /// Present once the server allows a stream.
    stream: Option<StreamId>,
    lost: Option<ConnectionError>,
}

impl QuicStream {
    /// Begins a handshake with a server that the benchmark started.
    pub(crate) fn connect(
        source: IpAddr,
        server: SocketAddr,
        tls: &rustls::ClientConfig,
        waiting: Waiting,
    ) -> Result<Box<QuicStream>> {
        let socket = UdpSocket::bind((source, 0))?;
        socket.connect(server)?;
        socket.set_nonblocking(true)?;
        socket2::SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
        let mut tls = tls.clone();
        tls.alpn_protocols = vec![b"mqtt".to_vec()];
        let mut transport = TransportConfig::default();
        transport
            .max_idle_timeout(Some(IDLE_MAX.try_into()?))
            .max_concurrent_bidi_streams(VarInt::from_u32(0))
            .max_concurrent_uni_streams(VarInt::from_u32(0));
        let mut config = quinn_proto::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
        config.transport_config(Arc::new(transport));
        let mut endpoint = Endpoint::new(Arc::new(EndpointConfig::default()), None, true, None);
        let connection = endpoint.connect(Instant::now(), config, server, "localhost")?.1;
        let socket = match waiting {
            Waiting::Wake(_) => Datagrams::Tokio(socket.try_into()?),
            Waiting::Block(_) | Waiting::Fail => Datagrams::Plain(socket),
        };
        Ok(Box::new(QuicStream { waiting, socket, endpoint, connection, stream: None, lost: None }))
    }

    /// Whether a timer of the connection has expired.
    pub(crate) fn is_due(&mut self) -> bool {
        self.connection.poll_timeout().is_some_and(|due| due <= Instant::now())
    }

    pub(super) fn read(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> io::Result<usize> {
        self.complete(context, |stream| {
            stream.receive()?;
            stream.read_received(buffer)
        })
    }

    pub(super) fn write(&mut self, context: &mut Context<'_>, bytes: &[u8]) -> io::Result<usize> {
        self.complete(context, |stream| {
            // Data that arrived now would remain unread, because the socket would not be readable.
            if !matches!(stream.waiting, Waiting::Fail) {
                stream.receive()?;
            }
            stream.write_queued(bytes)
        })
    }

    /// Repeats an operation until it has a result, and sends whatever it has caused.
    fn complete(
        &mut self,
        context: &mut Context<'_>,
        mut operation: impl FnMut(&mut QuicStream) -> io::Result<Option<usize>>,
    ) -> io::Result<usize> {
        let started = Instant::now();
        loop {
            let count = operation(self)?;
            self.transmit()?;
            match count {
                Some(count) => return Ok(count),
                None => self.wait(context, started)?,
            }
        }
    }

    fn wait(&mut self, context: &mut Context<'_>, started: Instant) -> io::Result<()> {
        let due = self.connection.poll_timeout().unwrap_or(started + IDLE_MAX);
        match (&mut self.waiting, &self.socket) {
            (Waiting::Block(timeout), Datagrams::Plain(socket)) if started.elapsed() < *timeout => {
                let pause = due.min(started + *timeout).saturating_duration_since(Instant::now());
                let pause = Timespec::try_from(pause).map_err(io::Error::other)?;
                poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&pause))?;
                return Ok(());
            }
            (Waiting::Wake(timer), Datagrams::Tokio(socket)) => {
                timer.as_mut().reset(due.into());
                if socket.poll_recv_ready(context)?.is_ready() || timer.as_mut().poll(context).is_ready() {
                    return Ok(());
                }
            }
            _ => {}
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Handles all datagrams that have arrived, and the timers.
    fn receive(&mut self) -> io::Result<()> {
        let mut datagram = [0; DATAGRAM_BYTES_MAX];
        let now = Instant::now();
        loop {
            let received = match &self.socket {
                Datagrams::Plain(socket) => socket.recv(&mut datagram),
                Datagrams::Tokio(socket) => socket.try_recv(&mut datagram),
            };
            let count = match received {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                received => received?,
            };
            let server = self.connection.remote_address();
            let event =
                self.endpoint.handle(now, server, None, None, datagram[..count].into(), &mut Vec::new());
            if let Some(DatagramEvent::ConnectionEvent(_, event)) = event {
                self.connection.handle_event(event);
            }
        }
        self.connection.handle_timeout(now);
        while let Some(event) = self.connection.poll_endpoint_events() {
            // The endpoint has only this connection.
            if let Some(event) = self.endpoint.handle_event(quinn_proto::ConnectionHandle(0), event) {
                self.connection.handle_event(event);
            }
        }
        while let Some(event) = self.connection.poll() {
            if let Event::ConnectionLost { reason } = event {
                self.lost = Some(reason);
            }
        }
        Ok(())
    }

    fn transmit(&mut self) -> io::Result<()> {
        let mut datagram = Vec::new();
        let now = Instant::now();
        while let Some(transmit) = self.connection.poll_transmit(now, 1, &mut datagram) {
            match socket2::SockRef::from(&*self).send(&datagram[..transmit.size]) {
                // The connection recovers from the loss.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                sent => _ = sent?,
            }
            datagram.clear();
        }
        Ok(())
    }

    fn read_received(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let mut count = 0;
        let mut is_finished = false;
        if let Some(id) = self.stream {
            let mut stream = self.connection.recv_stream(id);
            // Only a stream whose end has been read is unknown.
            let Ok(mut chunks) = stream.read(true) else { return Ok(Some(0)) };
            while count < buffer.len() && !is_finished {
                match chunks.next(buffer.len() - count) {
                    Ok(Some(chunk)) => {
                        buffer[count..][..chunk.bytes.len()].copy_from_slice(&chunk.bytes);
                        count += chunk.bytes.len();
                    }
                    Ok(None) | Err(ReadError::Reset(_)) => is_finished = true,
                    Err(ReadError::Blocked) => break,
                }
            }
            let _ = chunks.finalize();
        }
        if count > 0 || is_finished || matches!(self.lost, Some(ConnectionError::ApplicationClosed(_))) {
            return Ok(Some(count));
        }
        self.check_alive().map(|()| None)
    }

    fn write_queued(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        self.check_alive()?;
        self.stream = self.stream.or_else(|| self.connection.streams().open(Dir::Bi));
        match self.stream.map(|id| self.connection.send_stream(id).write(bytes)) {
            None | Some(Err(WriteError::Blocked)) => Ok(None),
            Some(written) => written.map(Some).map_err(io::Error::other),
        }
    }

    fn check_alive(&self) -> io::Result<()> {
        self.lost.clone().map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }
}

impl AsFd for QuicStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.socket {
            Datagrams::Plain(socket) => socket.as_fd(),
            Datagrams::Tokio(socket) => socket.as_fd(),
        }
    }
}

/// Tells the server, as the kernel does for a TCP socket.
impl Drop for QuicStream {
    fn drop(&mut self) {
        self.connection.close(Instant::now(), VarInt::from_u32(0), bytes::Bytes::new());
        let _ = self.transmit();
    }
}
