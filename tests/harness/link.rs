//! A client connection that exchanges packets and can be closed in various ways.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Packet, Peek, Version, decode, encode, peek};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::transports::{self, TransportStream};

/// Small, so that the broker soon notices a client that does not read.
const RECEIVE_BUFFER: u32 = 16 * 1024;
const PACKET_MAX: u32 = 1024 * 1024;
/// Time limit for the broker to accept a write, even under heavy load.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// How a client reaches the broker.
#[derive(Clone)]
pub enum BrokerRoute {
    /// Plain TCP.
    Tcp(SocketAddr),
    /// TLS with the given configuration.
    Tls(SocketAddr, Arc<ClientConfig>),
    /// Any transport.
    Over(ListenerKind, SocketAddr, Arc<ClientConfig>),
    /// A WebSocket on which each byte is a frame.
    Fragments(SocketAddr),
}

enum ClientStream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Wire(TransportStream),
}

/// A packet-level connection to a broker.
pub struct PacketConnection {
    stream: ClientStream,
    version: Version,
    buffer: BytesMut,
}

impl PacketConnection {
    /// Opens the transport. The caller sends CONNECT.
    pub async fn open(route: &BrokerRoute, version: Version) -> io::Result<PacketConnection> {
        let stream = match route {
            BrokerRoute::Tcp(address) => ClientStream::Tcp(PacketConnection::connect(address).await?),
            BrokerRoute::Tls(address, config) => {
                let name = ServerName::try_from("localhost").expect("localhost is a valid server name");
                let connector = TlsConnector::from(Arc::clone(config));
                ClientStream::Tls(Box::new(
                    connector.connect(name, PacketConnection::connect(address).await?).await?,
                ))
            }
            BrokerRoute::Over(kind, address, config) => {
                ClientStream::Wire(transports::open(*kind, *address, config.clone()).await?)
            }
            BrokerRoute::Fragments(address) => {
                ClientStream::Wire(transports::open_fragments(*address).await?)
            }
        };
        Ok(PacketConnection { stream, version, buffer: BytesMut::new() })
    }

    async fn connect(address: &SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        let socket = socket.connect(*address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// Sends packets in one write.
    pub async fn send(&mut self, packets: &[Packet]) -> io::Result<()> {
        let bytes = self.encode(packets)?;
        self.send_bytes(&bytes).await
    }

    /// Sends only the first half of a packet.
    pub async fn send_half(&mut self, packet: &Packet) -> io::Result<()> {
        let bytes = self.encode(std::slice::from_ref(packet))?;
        self.send_bytes(&bytes[..bytes.len() / 2]).await
    }

    fn encode(&self, packets: &[Packet]) -> io::Result<BytesMut> {
        let mut bytes = BytesMut::new();
        for packet in packets {
            encode(packet, self.version, &mut bytes).map_err(io::Error::other)?;
        }
        Ok(bytes)
    }

    /// Sends arbitrary bytes.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let send = async {
            match &mut self.stream {
                ClientStream::Tcp(stream) => stream.write_all(bytes).await,
                ClientStream::Tls(stream) => {
                    stream.write_all(bytes).await?;
                    stream.flush().await
                }
                ClientStream::Wire(stream) => stream.write_all(bytes).await,
            }
        };
        timeout(WRITE_TIMEOUT, send).await.map_err(|_| io::Error::other("the broker does not read"))?
    }

    /// Reads the next packet, or `None` at end of stream. Cancel safe.
    pub async fn read(&mut self) -> io::Result<Option<Packet>> {
        loop {
            if let Peek::Frame(size) = peek(&self.buffer, PACKET_MAX).map_err(io::Error::other)? {
                let frame = self.buffer.split_to(size).freeze();
                return decode(frame, self.version).map(Some).map_err(io::Error::other);
            }
            let count = match &mut self.stream {
                ClientStream::Tcp(stream) => stream.read_buf(&mut self.buffer).await?,
                ClientStream::Tls(stream) => stream.read_buf(&mut self.buffer).await?,
                ClientStream::Wire(stream) => stream.read_buf(&mut self.buffer).await?,
            };
            if count == 0 {
                return Ok(None);
            }
        }
    }

    /// Reads the next available bytes. The result is empty at end of stream or after a reset.
    pub async fn read_bytes(&mut self) -> BytesMut {
        let mut bytes = std::mem::take(&mut self.buffer);
        if bytes.is_empty() {
            let read = match &mut self.stream {
                ClientStream::Tcp(stream) => stream.read_buf(&mut bytes).await,
                ClientStream::Tls(stream) => stream.read_buf(&mut bytes).await,
                ClientStream::Wire(stream) => stream.read_buf(&mut bytes).await,
            };
            if read.is_err() {
                bytes.clear();
            }
        }
        bytes
    }

    /// Closes the connection gracefully, so that all sent data arrives.
    pub async fn close(mut self) {
        // The broker may already have closed the connection.
        let _ = match &mut self.stream {
            ClientStream::Tcp(stream) => stream.shutdown().await,
            ClientStream::Tls(stream) => stream.shutdown().await,
            ClientStream::Wire(stream) => stream.shutdown().await,
        };
    }

    /// Resets the connection, discarding data in flight.
    pub fn reset(self) {
        let socket = match &self.stream {
            ClientStream::Tcp(stream) => stream,
            ClientStream::Tls(stream) => stream.get_ref().0,
            // Dropping the stream closes the transport.
            ClientStream::Wire(_) => return,
        };
        let _ = socket.set_zero_linger();
    }
}
