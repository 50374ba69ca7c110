//! The records that a rustls client receives over TCP.

use std::io::{Read, Write};
use std::net::TcpStream;

use rustls::{HandshakeKind, StreamOwned};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::certificates::view;
use super::server_names::certified;
use super::*;

/// The most that encryption adds to a record's content.
const OVERHEAD: usize = 24;

/// A socket that keeps what it reads.
struct RecordingSocket(TcpStream, Vec<u8>);

impl Read for RecordingSocket {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.extend(&buffer[..*count]))
    }
}

impl Write for RecordingSocket {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Sends data before and after a key update. Returns the kind of handshake, and the sizes of all records.
async fn exchange(acceptor: &ClientTlsAcceptor, client: &Arc<ClientConfig>) -> (HandshakeKind, Vec<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let socket = TcpStream::connect(listener.local_addr().expect("an address")).expect("connect failed");
    let client =
        ClientConnection::new(client.clone(), "localhost".try_into().expect("a name")).expect("a client");
    let reader = tokio::task::spawn_blocking(move || {
        let mut stream = StreamOwned::new(client, RecordingSocket(socket, Vec::new()));
        let mut data = Vec::new();
        stream.read_to_end(&mut data).expect("read failed");
        assert_eq!(data, [7; 10_000]);
        (stream.conn.handshake_kind().expect("a handshake"), stream.sock.1)
    });
    let mut socket = TlsSocket::new(listener.accept().await.expect("accept failed").0);
    socket.read_client_hello().await.expect("a ClientHello");
    let mut stream = acceptor.accept(socket).await.map_err(|(error, _)| error).expect("handshake failed");
    stream.get_mut().0.open();
    stream.write_all(&[7; 5_000]).await.expect("write failed");
    if stream.get_ref().1.protocol_version() == Some(TLS13.version) {
        stream.get_mut().1.refresh_traffic_keys().expect("a key update");
    }
    stream.write_all(&[7; 5_000]).await.expect("write failed");
    stream.shutdown().await.expect("write failed");
    let (kind, wire) = reader.await.expect("the client failed");
    let mut rest = &wire[..];
    let mut sizes = Vec::new();
    while let [_, _, _, high, low, more @ ..] = rest {
        let size = usize::from(u16::from_be_bytes([*high, *low]));
        sizes.push(size);
        rest = &more[size..];
    }
    (kind, sizes)
}

#[tokio::test]
async fn records_respect_the_limit_and_only_a_configured_limit_cuts_a_certificate() {
    let tls = TestTlsServer::new(view([]));
    tls.tickets.set([(&[1; 16][..], &[1; 32][..])].into_iter());
    let names: Vec<_> = (0..200).map(|number| format!("broker-{number}.example")).collect();
    let large = certified(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let certificate = large.cert[0].len();
    tls.certificate.set(large, Vec::new());
    for (configured, limit) in [(None, 2048), (Some(512), 512), (Some(1024), 1024), (Some(16_384), 16_384)] {
        let acceptor = tls
            .setup
            .for_listener(true, RecordOptions { size_max: configured, is_per_packet: false })
            .acceptor(AlpnProtocol::Mqtt)
            .expect("an acceptor");
        for version in [&TLS12, &TLS13] {
            let client = client(Some(&self_signed_ca()), version);
            let (_, sizes) = exchange(&acceptor, &client).await;
            let beyond: Vec<_> = sizes.iter().filter(|size| **size > limit + OVERHEAD).collect();
            match configured {
                None => assert!(matches!(beyond[..], [size] if *size > certificate), "{sizes:?}"),
                Some(_) => assert!(beyond.is_empty(), "{sizes:?}"),
            }
            let (kind, sizes) = exchange(&acceptor, &client).await;
            let largest = sizes.iter().max().expect("a record");
            assert!((limit.min(5_000)..=limit + OVERHEAD).contains(largest), "{sizes:?}");
            // The ticket holds the client's certificate, so it may not fit into the smallest records.
            assert!(kind == HandshakeKind::Resumed || limit == 512, "{configured:?}, {version:?}");
        }
    }
}
