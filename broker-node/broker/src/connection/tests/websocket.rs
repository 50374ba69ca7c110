//! Connection tests over WebSocket, using tungstenite's client, and raw bytes for input that it will not
//! send.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{SinkExt, StreamExt};
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use super::harness::{
    TEST_TIMEOUT, TestBroker, TestClient, broker, broker_with, connect, connect_tls, optional, with_authority,
};
use crate::clock::simulated::{FrozenClock, advance_timers};
use crate::config::Limits;
use crate::transport::tls::tests::certificates::{denied, setting};
use crate::transport::tls::tests::client;
use revoq_credentials::{Change, State, TenantName};

/// Large enough for every packet of these tests.
const PIPE_CAPACITY: usize = 64 * 1024;

async fn upgrade<S: AsyncRead + AsyncWrite + Unpin>(stream: S) -> tungstenite::Result<WebSocketStream<S>> {
    let mut request = "ws://localhost/mqtt".into_client_request().expect("a request");
    request.headers_mut().insert("Sec-WebSocket-Protocol", "mqtt".parse().expect("a value"));
    Ok(client_async(request, stream).await?.0)
}

async fn ws(broker: &TestBroker) -> WebSocketStream<TcpStream> {
    let socket = TcpStream::connect(broker.ws).await.expect("connect failed");
    upgrade(socket).await.expect("the upgrade should succeed")
}

async fn wss(
    broker: &TestBroker,
    config: &Arc<rustls::ClientConfig>,
) -> tungstenite::Result<WebSocketStream<TlsStream<TcpStream>>> {
    upgrade(connect_tls(broker.wss, config).await?).await
}

/// Returns a byte-level client that sends each write in frames of at most `size` bytes.
fn framed<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    mut socket: WebSocketStream<S>,
    size: usize,
) -> TestClient<DuplexStream> {
    let (stream, mut inner) = duplex(PIPE_CAPACITY);
    tokio::spawn(async move {
        let mut buffer = vec![0; size];
        loop {
            tokio::select! {
                message = socket.next() => match message {
                    Some(Ok(Message::Binary(payload))) => inner.write_all(&payload).await.expect("write failed"),
                    Some(Ok(_)) => {}
                    Some(Err(_)) | None => return,
                },
                read = inner.read(&mut buffer) => match read {
                    Ok(count @ 1..) => {
                        let frame = Message::binary(buffer[..count].to_vec());
                        if socket.send(frame).await.is_err() {
                            return;
                        }
                    }
                    _ => return,
                },
            }
        }
    });
    TestClient { stream }
}

/// Expects another message, and returns it.
async fn next<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>) -> Message {
    let next = tokio::time::timeout(TEST_TIMEOUT, socket.next()).await.expect("timed out waiting for data");
    next.expect("the stream ended").expect("a frame")
}

/// Returns the WebSocket of an accepted client.
async fn connected(broker: &TestBroker, client_id: &str) -> WebSocketStream<TcpStream> {
    let mut socket = ws(broker).await;
    socket.send(Message::binary(connect(client_id))).await.expect("send failed");
    let response = next(&mut socket).await.into_data();
    assert_eq!((response[0], response[3]), (0x20, 0), "CONNACK");
    socket
}

/// Returns the code of the next close frame, and expects the stream to end.
async fn close_code<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut WebSocketStream<S>) -> u16 {
    let listen = async {
        loop {
            match socket.next().await.expect("the stream ended").expect("a close frame") {
                Message::Close(Some(frame)) => return u16::from(frame.code),
                Message::Close(None) => panic!("no code"),
                _ => {}
            }
        }
    };
    let code =
        tokio::time::timeout(TEST_TIMEOUT, listen).await.expect("timed out waiting for the close frame");
    let end = tokio::time::timeout(TEST_TIMEOUT, socket.next()).await.expect("the end");
    assert!(end.is_none(), "{end:?}");
    code
}

#[tokio::test]
async fn messages_pass_between_all_transports() {
    let broker = broker();
    let tls = client(None, &TLS13);
    let mut plain = framed(ws(&broker).await, PIPE_CAPACITY);
    let mut secure = framed(wss(&broker, &tls).await.expect("a WebSocket"), PIPE_CAPACITY);
    let mut bytewise = framed(ws(&broker).await, 1);
    let names = ["plain", "secure", "bytewise"];
    for (client, name) in [&mut plain, &mut secure, &mut bytewise].into_iter().zip(names) {
        assert_eq!(client.connect(name).await, 0, "{name}");
        assert_eq!(client.subscribe("t").await, 1, "{name}");
    }
    let mut transports = Vec::new();
    broker.node.access.registry.each(|entry| transports.push(entry.transport.name()));
    transports.sort_unstable();
    assert_eq!(transports, ["WebSocket", "WebSocket", "WebSocket TLS 1.3"]);
    let mut tcp = broker.tcp("tcp").await;
    // Frames with 7-, 16- and 64-bit lengths.
    for size in [10, 1000, 70_000] {
        let payload = vec![7; size];
        tcp.publish("t", &payload).await;
        tcp.receive().await.expect("PUBACK");
        for client in [&mut plain, &mut secure, &mut bytewise] {
            let (first, body) = client.receive().await.expect("PUBLISH");
            assert_eq!(first & 0xf0, 0x30);
            assert!(body.ends_with(&payload));
        }
    }
    bytewise.publish("t", &[9; 3000]).await;
    let (_, body) = secure.receive().await.expect("PUBLISH");
    assert!(body.ends_with(&[9; 3000]));
}

#[tokio::test]
async fn packets_need_not_align_with_frames() {
    let broker = broker();
    let mut socket = ws(&broker).await;
    let mut packets = connect("one");
    packets.extend([0xc0, 0, 0xc0, 0, 0xc0, 0]);
    // Three and a half packets in a message of three frames, with a ping in between.
    let (first, rest) = packets.split_at(5);
    let (second, third) = rest.split_at(rest.len() - 3);
    let frame = |payload: &[u8], data, is_final| {
        Message::Frame(Frame::message(payload.to_vec(), OpCode::Data(data), is_final))
    };
    socket.feed(frame(first, Data::Binary, false)).await.expect("send failed");
    socket.feed(frame(second, Data::Continue, false)).await.expect("send failed");
    socket.send(Message::Ping(b"within"[..].into())).await.expect("send failed");
    let mut responses = Vec::new();
    let mut pongs = 0;
    while pongs == 0 || responses.last() != Some(&0) || !responses.ends_with(&[0xd0, 0]) {
        match next(&mut socket).await {
            Message::Binary(payload) => responses.extend(payload),
            Message::Pong(payload) => {
                assert_eq!(&payload[..], b"within");
                pongs += 1;
                socket.feed(frame(&third[..1], Data::Continue, false)).await.expect("send failed");
                socket.send(frame(&third[1..], Data::Continue, true)).await.expect("send failed");
            }
            other => panic!("{other:?}"),
        }
    }
    while !responses.ends_with(&[0xd0, 0, 0xd0, 0, 0xd0, 0]) {
        responses.extend(next(&mut socket).await.into_data());
    }
    assert_eq!(responses[0], 0x20);
}

#[tokio::test]
async fn protocol_violations_close_with_the_matching_code() {
    let limits = Limits { packet_size_max: 1000, ..Limits::default() };
    let broker = broker_with(limits);
    let mut text = connected(&broker, "text").await;
    text.send(Message::text("MQTT")).await.expect("send failed");
    assert_eq!(close_code(&mut text).await, 1003);
    drop(text);
    let mut large = connected(&broker, "large").await;
    // The header alone causes the rejection, without waiting for the payload.
    large.get_mut().write_all(&[0x82, 0xff, 0, 0, 0, 1, 0, 0, 0, 0, 1, 2, 3, 4]).await.expect("send failed");
    assert_eq!(close_code(&mut large).await, 1009);
    drop(large);
    let mut unmasked = connected(&broker, "unmasked").await;
    unmasked.get_mut().write_all(&[0x82, 2, 0xc0, 0]).await.expect("send failed");
    assert_eq!(close_code(&mut unmasked).await, 1002);
    drop(unmasked);
    // Input after a violation is ignored, and does not turn the close into a reset.
    let mut flood = connected(&broker, "flood").await;
    let bytes = [&[0x81, 0x80, 1, 2, 3, 4][..], &[0xff; 100_000]].concat();
    flood.get_mut().write_all(&bytes).await.expect("send failed");
    assert_eq!(close_code(&mut flood).await, 1003);
    drop(flood);
    let mut leaves = connected(&broker, "leaves").await;
    leaves.close(None).await.expect("send failed");
    while let Some(message) = leaves.next().await {
        message.expect("a clean close");
    }
    broker.until("an empty registry", |node| node.access.registry.len() == 0).await;
    broker.until("no socket", |node| node.metrics.connections.get() == 0).await;
    assert_eq!(broker.node.metrics.resets.get(), 0);
}

#[tokio::test]
async fn pings_are_answered_on_an_idle_connection_without_queueing() {
    let broker = broker();
    let mut socket = connected(&broker, "pings").await;
    for number in 0..20_000_u32 {
        socket.feed(Message::Ping(number.to_be_bytes().to_vec().into())).await.expect("send failed");
    }
    socket.flush().await.expect("send failed");
    let mut pongs = 0_u32;
    loop {
        let Message::Pong(payload) = next(&mut socket).await else { panic!("no pong") };
        pongs += 1;
        if payload[..] == 19_999_u32.to_be_bytes() {
            break;
        }
    }
    assert!(pongs >= 1);
    socket.send(Message::Ping(b"idle"[..].into())).await.expect("send failed");
    assert_eq!(next(&mut socket).await, Message::Pong(b"idle"[..].into()));
}

#[tokio::test]
async fn a_cut_closes_mqtt_websocket_and_tls_cleanly() {
    let (broker, _, leaf) = with_authority();
    for version in [&TLS12, &TLS13] {
        let config = client(Some(&leaf), version);
        let mut socket = wss(&broker, &config).await.expect("handshake failed");
        socket.send(Message::binary(connect("session"))).await.expect("send failed");
        let response = next(&mut socket).await.into_data();
        assert_eq!((response[0], response[3]), (0x20, 0));
        assert_eq!(broker.apply(denied(&leaf)), 1);
        let disconnect = next(&mut socket).await.into_data();
        assert_eq!((disconnect[0], disconnect[2]), (0xe0, 0x98), "DISCONNECT");
        assert_eq!(close_code(&mut socket).await, 1000);
        // An end without close_notify would be an error.
        assert_eq!(socket.get_mut().read(&mut [0; 10]).await.expect("close_notify"), 0);
        if let Ok(mut again) = wss(&broker, &config).await {
            again.send(Message::binary(connect("again"))).await.expect("send failed");
            let response = next(&mut again).await.into_data();
            assert_eq!(response[3], 0x87);
        }
        broker.apply(Change::Allowed(leaf.fingerprint()));
    }
    assert_eq!(broker.node.metrics.resets.get(), 0);
}

#[tokio::test]
async fn resumption_does_not_admit_a_suspended_certificate() {
    let (broker, _, leaf) = with_authority();
    broker.node.tickets.set([(&[1; 16][..], &[1; 32][..])].into_iter());
    let config = client(Some(&leaf), &TLS13);
    let mut session = framed(wss(&broker, &config).await.expect("handshake failed"), PIPE_CAPACITY);
    assert_eq!(session.connect("session").await, 0);
    session.ping().await;
    broker.apply(denied(&leaf));
    session.expect_disconnect(0x98).await;
    let mut again = framed(wss(&broker, &config).await.expect("resumption failed"), PIPE_CAPACITY);
    assert_eq!(again.connect("again").await, 0x87);
    assert_eq!(broker.node.metrics.handshakes.resumed.get(), 1);
}

#[tokio::test]
async fn requiring_certificates_cuts_anonymous_clients() {
    let (broker, _, leaf) = with_authority();
    let mut with =
        framed(wss(&broker, &client(Some(&leaf), &TLS13)).await.expect("handshake failed"), PIPE_CAPACITY);
    let anonymous = client(None, &TLS13);
    let mut without = framed(wss(&broker, &anonymous).await.expect("handshake failed"), PIPE_CAPACITY);
    let mut plain = framed(ws(&broker).await, PIPE_CAPACITY);
    for (client, name) in [(&mut with, "with"), (&mut without, "without"), (&mut plain, "plain")] {
        assert_eq!(client.connect(name).await, 0, "{name}");
    }
    assert_eq!(broker.apply(setting("client_certificate", "required")), 2);
    without.expect_disconnect(0x87).await;
    plain.expect_disconnect(0x87).await;
    with.ping().await;
    let mut again = framed(ws(&broker).await, PIPE_CAPACITY);
    assert_eq!(again.connect("again").await, 0x87);
}

#[tokio::test]
async fn a_client_that_never_reads_is_reset_within_the_deadline() {
    let broker = TestBroker::new(Limits::default(), [optional(), setting("cut_deadline", "300ms")]);
    let mut stalled = connected(&broker, "deaf").await;
    let subscribe = [0x82, 7, 0, 1, 0, 0, 1, b't', 1];
    stalled.send(Message::binary(subscribe.to_vec())).await.expect("send failed");
    next(&mut stalled).await;
    let mut publisher = broker.tcp("loud").await;
    for _ in 0..40 {
        publisher.publish("t", &[0; 500_000]).await;
        publisher.receive().await.expect("PUBACK");
    }
    let tenant = Change::Tenant {
        name: TenantName::default(),
        state: State::Suspended,
        created: revoq_credentials::Millis(0),
    };
    broker.apply(tenant);
    broker.until("a reset", |node| node.metrics.resets.get() > 0).await;
    broker.until("no session", |node| node.access.registry.len() == 0).await;
}

#[tokio::test]
async fn slow_clients_are_closed_at_each_stage() {
    let clock = FrozenClock::new();
    let connect_timeout = Duration::from_secs(1);
    let limits = Limits { connect_timeout, ..Limits::default() };
    let broker = broker_with(limits);
    let request = b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\n";
    // Send one byte at a time, indefinitely.
    let mut slow = TcpStream::connect(broker.ws).await.expect("connect failed");
    let start = Instant::now();
    while slow.write_all(&request[..1]).await.is_ok() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the slow client was never closed");
        tokio::time::sleep(Duration::from_millis(20)).await;
        advance_timers(Limits::default().handshake_timeout / 4).await;
    }
    broker.until("the failure to be counted", |node| node.metrics.handshakes.timed_out.get() == 1).await;
    let mut secure = connect_tls(broker.wss, &client(None, &TLS13)).await.expect("handshake failed");
    secure.write_all(request).await.expect("send failed");
    broker.expire_handshakes(2).await;
    // Send all but the last byte of a frame.
    let mut stalled = ws(&broker).await;
    let mut frame = Vec::new();
    let mut whole = Frame::message(connect("stalled"), OpCode::Data(Data::Binary), true);
    whole.header_mut().mask = Some([1, 2, 3, 4]);
    whole.format(&mut frame).expect("writing to memory cannot fail");
    stalled.get_mut().write_all(&frame[..frame.len() - 1]).await.expect("send failed");
    // After a round trip on another connection, the broker has read the partial frame.
    broker.tcp("marker").await.ping().await;
    clock.advance(connect_timeout * 2).await;
    assert_eq!(close_code(&mut stalled).await, 1000);
    broker.until("no socket", |node| node.metrics.connections.get() == 0).await;
}

#[tokio::test]
async fn a_rejected_upgrade_gets_a_response_and_is_counted() {
    let broker = broker();
    let mut request = "ws://localhost/other".into_client_request().expect("a request");
    request.headers_mut().insert("Sec-WebSocket-Protocol", "mqtt".parse().expect("a value"));
    for tls in [false, true] {
        let refused = if tls {
            let stream = connect_tls(broker.wss, &client(None, &TLS13)).await.expect("handshake failed");
            client_async(request.clone(), stream).await.err()
        } else {
            let socket = TcpStream::connect(broker.ws).await.expect("connect failed");
            client_async(request.clone(), socket).await.err()
        };
        let Some(tungstenite::Error::Http(response)) = refused else { panic!("{refused:?}") };
        assert_eq!(response.status(), 404);
    }
    broker.until("two failures", |node| node.metrics.handshakes.no_websocket.get() == 2).await;
    broker.until("no socket", |node| node.metrics.connections.get() == 0).await;
}
