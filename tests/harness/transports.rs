//! Runs the same client over each MQTT transport.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use futures_util::{SinkExt, StreamExt};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, Endpoint};
use revoq_broker::ListenerKind;
use revoq_mqtt::{ClientId, Connect, Version};
use rustls::ClientConfig;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy_bidirectional, duplex, join,
};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::mqtt::{ConnectRejection, MqttTestClient, connect_tls};

/// The size of the buffer between a client and its framing task.
const PIPE_BYTES: usize = 64 * 1024;

/// A byte stream over any transport.
pub type TransportStream = Box<dyn ByteStream>;

/// A stream of bytes in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// Connects over `kind` and waits for CONNACK. Transports without TLS ignore `tls`.
pub async fn connect(
    kind: ListenerKind,
    address: SocketAddr,
    tls: &Arc<ClientConfig>,
    version: Version,
    client_id: &str,
) -> Result<Result<MqttTestClient<TransportStream>, ConnectRejection>> {
    let connect = Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse::<ClientId>()?) };
    MqttTestClient::connect_over(open(kind, address, tls.clone()), connect).await
}

/// Opens a connection over `kind`.
pub async fn open(
    kind: ListenerKind,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
) -> io::Result<TransportStream> {
    let tcp = async {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        io::Result::Ok(socket)
    };
    Ok(match kind {
        ListenerKind::Tcp => Box::new(tcp.await?),
        ListenerKind::Tls => Box::new(connect_tls(address, tls).await?),
        ListenerKind::WebSocket => Box::new(websocket(tcp.await?, WebSocketFraming::Messages).await?),
        ListenerKind::SecureWebSocket => {
            Box::new(websocket(connect_tls(address, tls).await?, WebSocketFraming::Messages).await?)
        }
        ListenerKind::Quic => Box::new(quic(address, &tls).await?),
    })
}

/// How bytes are framed for a WebSocket.
#[derive(Clone, Copy)]
enum WebSocketFraming {
    /// Each chunk read becomes one message.
    Messages,
    /// Each byte becomes a frame of one endless message.
    Fragments,
}

/// A WebSocket over TCP on which each byte is a frame.
pub async fn open_fragments(address: SocketAddr) -> io::Result<TransportStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(Box::new(websocket(socket, WebSocketFraming::Fragments).await?))
}

/// A client over QUIC with several streams.
pub struct QuicMultiStreamClient {
    /// The control stream, which carried CONNECT.
    pub control: MqttTestClient<TransportStream>,
    version: Version,
    connection: Connection,
}

impl QuicMultiStreamClient {
    /// Connects and waits for CONNACK.
    pub async fn connect(
        address: SocketAddr,
        tls: &ClientConfig,
        version: Version,
        client_id: &str,
    ) -> Result<Result<QuicMultiStreamClient, ConnectRejection>> {
        let connect = Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse::<ClientId>()?) };
        QuicMultiStreamClient::connect_with(address, tls, connect).await
    }

    /// Connects with a custom CONNECT.
    pub async fn connect_with(
        address: SocketAddr,
        tls: &ClientConfig,
        connect: Connect,
    ) -> Result<Result<QuicMultiStreamClient, ConnectRejection>> {
        let version = connect.version;
        let connection = match dial(address, tls).await {
            Ok(connection) => connection,
            Err(error) => return Ok(Err(ConnectRejection::Tls(error.to_string()))),
        };
        let control = MqttTestClient::connect_over(stream(&connection), connect).await?;
        Ok(control.map(|control| QuicMultiStreamClient { control, version, connection }))
    }

    /// Opens a data stream.
    pub async fn open(&self) -> io::Result<MqttTestClient<TransportStream>> {
        Ok(MqttTestClient::over(self.open_wire().await?, self.version))
    }

    /// Opens a data stream without wrapping it in a client.
    pub async fn open_wire(&self) -> io::Result<TransportStream> {
        stream(&self.connection).await
    }
}

async fn stream(connection: &Connection) -> io::Result<TransportStream> {
    let (send, receive) = connection.open_bi().await?;
    Ok(Box::new(join(receive, send)))
}

/// Opens a new QUIC connection with a single stream.
async fn quic(address: SocketAddr, tls: &ClientConfig) -> io::Result<DuplexStream> {
    let connection = dial(address, tls).await?;
    let mut stream = stream(&connection).await?;
    let (outer, mut inner) = duplex(PIPE_BYTES);
    tokio::spawn(async move {
        let _ = copy_bidirectional(&mut inner, &mut stream).await;
        connection.close(0_u8.into(), b"");
    });
    Ok(outer)
}

/// Opens a QUIC connection without any stream. It shares the session tickets of `tls`.
pub async fn dial(address: SocketAddr, tls: &ClientConfig) -> io::Result<Connection> {
    let endpoint = Endpoint::client((Ipv4Addr::UNSPECIFIED, 0).into())?;
    let connecting =
        endpoint.connect_with(quic_config(tls)?, address, "localhost").map_err(io::Error::other)?;
    Ok(connecting.await?)
}

/// Builds a QUIC client configuration from `tls`.
pub fn quic_config(tls: &ClientConfig) -> io::Result<quinn::ClientConfig> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![b"mqtt".to_vec()];
    let crypto = QuicClientConfig::try_from(tls).map_err(io::Error::other)?;
    Ok(quinn::ClientConfig::new(Arc::new(crypto)))
}

async fn websocket<S: ByteStream + 'static>(
    stream: S,
    framing: WebSocketFraming,
) -> io::Result<DuplexStream> {
    let mut request = "ws://localhost/mqtt".into_client_request().map_err(io::Error::other)?;
    request.headers_mut().insert("Sec-WebSocket-Protocol", HeaderValue::from_static("mqtt"));
    let (socket, _) = client_async(request, stream).await.map_err(io::Error::other)?;
    let (outer, inner) = duplex(PIPE_BYTES);
    tokio::spawn(frame(socket, inner, framing));
    Ok(outer)
}

async fn frame<S: ByteStream>(
    mut socket: WebSocketStream<S>,
    mut bytes: DuplexStream,
    framing: WebSocketFraming,
) -> Result<(), Error> {
    let mut buffer = vec![0; PIPE_BYTES];
    let mut data = Data::Binary;
    loop {
        tokio::select! {
            message = socket.next() => match message {
                Some(Ok(Message::Binary(payload))) => bytes.write_all(&payload).await?,
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error),
                None => return Ok(()),
            },
            read = bytes.read(&mut buffer) => match read? {
                0 => return socket.close(None).await,
                count => match framing {
                    WebSocketFraming::Messages => socket.send(Message::binary(buffer[..count].to_vec())).await?,
                    WebSocketFraming::Fragments => for byte in &buffer[..count] {
                        let fragment = Frame::message(vec![*byte], OpCode::Data(data), false);
                        socket.send(Message::Frame(fragment)).await?;
                        data = Data::Continue;
                    },
                },
            },
        }
    }
}
