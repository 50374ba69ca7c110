//! Data streams of MQTT over QUIC, using quinn's client.

use std::future::{Future, poll_fn};
use std::task::Poll;
use std::time::Duration;

use quinn::Connection;
use rustls::version::TLS13;

use super::harness::{ConnectOptions, TestBroker, broker, broker_with, with_authority};
use super::quic::{QuicTestClient, closed, open};
use crate::config::Limits;
use crate::gate::DisconnectCause;
use crate::transport::tls::tests::certificates::{denied, setting};
use crate::transport::tls::tests::client;

/// Returns an accepted client without a certificate.
async fn connected(broker: &TestBroker, name: &str) -> (Connection, QuicTestClient) {
    let (connection, mut control) = open(broker.multi_stream, &client(None, &TLS13)).await;
    assert_eq!(control.connect(name).await, 0);
    (connection, control)
}

/// Opens a data stream.
async fn data(connection: &Connection) -> QuicTestClient {
    let (send, receive) = connection.open_bi().await.expect("a stream");
    QuicTestClient { stream: tokio::io::join(receive, send) }
}

impl QuicTestClient {
    fn finish(&mut self) {
        self.stream.writer_mut().finish().expect("the stream should be open");
    }

    /// Expects a QoS 1 PUBLISH with this payload, and returns its packet identifier.
    async fn message(&mut self, payload: &[u8]) -> [u8; 2] {
        let (first, body) = self.receive().await.expect("a message");
        assert_eq!(first & 0xf6, 0x32, "expected a QoS 1 PUBLISH, got {first:02x}");
        assert!(body.ends_with(payload), "{body:?}");
        let topic = usize::from(body[1]);
        [body[2 + topic], body[3 + topic]]
    }

    async fn acknowledge(&mut self, [high, low]: [u8; 2]) {
        self.send(&[0x40, 2, high, low]).await;
    }

    async fn is_acknowledged(&mut self) {
        let (first, body) = self.receive().await.expect("a response");
        assert_eq!((first, &body[..2]), (0x40, &[0, 9][..]), "PUBACK");
    }
}

#[tokio::test]
async fn each_stream_carries_its_own_responses_and_messages() {
    let broker = broker();
    let (connection, mut control) = connected(&broker, "one").await;
    let mut streams = Vec::new();
    for number in 0..4 {
        let mut stream = data(&connection).await;
        assert_eq!(stream.subscribe(&format!("s/{number}")).await, 1);
        streams.push(stream);
    }
    assert_eq!(broker.node.metrics.data_streams.get(), 4);
    assert_eq!(control.subscribe("s/+").await, 1);
    // Use the same packet identifier concurrently on all data streams and the control stream.
    control.publish("x", b"").await;
    for stream in &mut streams {
        stream.publish("x", b"").await;
    }
    for stream in streams.iter_mut().chain([&mut control]) {
        stream.is_acknowledged().await;
    }
    let mut tcp = broker.tcp("tcp").await;
    for number in (0..4).rev() {
        tcp.publish(&format!("s/{number}"), &vec![number; 100_000]).await;
    }
    for (number, stream) in (0..4).zip(&mut streams) {
        let id = stream.message(&vec![number; 100_000]).await;
        stream.acknowledge(id).await;
    }
    // Subscriptions on two streams yield two messages, each ordered within its stream.
    for number in (0..4).rev() {
        let id = control.message(&vec![number; 100_000]).await;
        control.acknowledge(id).await;
    }
    control.ping().await;
    connection.close(0_u8.into(), b"");
    broker.until("no data stream", |node| node.metrics.data_streams.get() == 0).await;
}

#[tokio::test]
async fn retained_messages_arrive_on_the_subscribing_stream() {
    let broker = broker();
    let mut tcp = broker.tcp("tcp").await;
    for number in 0..100 {
        tcp.publish_retained(&format!("r/{number}"), b"kept").await;
    }
    tcp.ping().await;
    let (connection, mut control) = connected(&broker, "one").await;
    let mut stream = data(&connection).await;
    assert_eq!(stream.subscribe("r/#").await, 1);
    for _ in 0..100 {
        let (first, _) = stream.receive().await.expect("a message");
        assert_eq!(first, 0x31);
    }
    control.ping().await;
}

#[tokio::test]
async fn data_streams_are_not_read_before_connack() {
    let broker = broker();
    let (connection, mut control) = open(broker.multi_stream, &client(None, &TLS13)).await;
    let mut early = data(&connection).await;
    let subscribe = tokio::spawn(async move { (early.subscribe("t").await, early) });
    // A later client of the same listener is served in the meantime.
    let (later, mut marker) = connected(&broker, "marker").await;
    marker.ping().await;
    later.close(0_u8.into(), b"");
    broker.until("the later client to be gone", |node| node.access.registry.len() == 0).await;
    assert!(!subscribe.is_finished());
    assert_eq!((broker.node.access.registry.len(), broker.node.metrics.data_streams.get()), (0, 0));
    assert_eq!(control.connect("early").await, 0);
    let (granted, mut early) = subscribe.await.expect("the task panicked");
    assert_eq!(granted, 1);
    control.publish("t", b"m").await;
    early.message(b"m").await;
    // The data streams of a rejected client are never read.
    let (connection, mut refused) = open(broker.multi_stream, &client(None, &TLS13)).await;
    let mut stream = data(&connection).await;
    stream.publish("t", b"never").await;
    broker.until("the third handshake", |node| node.metrics.handshakes.quic.get() == 3).await;
    broker.apply(setting("client_certificate", "required"));
    assert_eq!(refused.connect("refused").await, 0x87);
    closed(&connection).await;
    assert_eq!(broker.node.metrics.published.get(), 1);
}

#[tokio::test]
async fn a_stalled_stream_blocks_no_other_until_its_queue_overflows() {
    let session = revoq_session::Config { queue_max: 5, ..revoq_session::Config::default() };
    let broker = broker_with(Limits { session, ..Limits::default() });
    let (connection, mut control) = connected(&broker, "one").await;
    let mut stalled = data(&connection).await;
    let mut other = data(&connection).await;
    assert_eq!((stalled.subscribe("deaf").await, other.subscribe("other").await), (1, 1));
    let mut tcp = broker.tcp("tcp").await;
    let payload = vec![7; 500_000];
    // Send more than the client's window and all buffers hold.
    while broker.node.metrics.dropped.get() == 0 {
        tcp.publish_qos0("deaf", &payload).await;
        tcp.publish("other", b"on time").await;
        tcp.receive().await.expect("PUBACK");
        let id = other.message(b"on time").await;
        other.acknowledge(id).await;
        other.publish("x", b"").await;
        other.is_acknowledged().await;
        control.ping().await;
    }
    for _ in 0..10 {
        tcp.publish("deaf", &payload).await;
        tcp.receive().await.expect("PUBACK");
    }
    control.expect_disconnect(0x97).await;
    closed(&connection).await;
    broker.until("only the TCP client to remain", |node| node.access.registry.len() == 1).await;
}

/// If a client does not read the responses on one stream, the broker stops reading that stream but serves the
/// others.
#[tokio::test]
async fn unread_responses_block_only_their_own_stream() {
    let broker = broker();
    let (connection, mut control) = connected(&broker, "one").await;
    let mut stalled = data(&connection).await;
    // Each 12-byte packet gets a response of 4 or 6 bytes, so the broker stops reading long before all are
    // sent.
    let publishes = b"\x32\x0a\x00\x01x\x00\x09\x00four".repeat(10_000);
    let sends = tokio::spawn(async move {
        for _ in 0..100 {
            stalled.send(&publishes).await;
        }
    });
    let mut other = data(&connection).await;
    for _ in 0..20 {
        other.publish("x", b"").await;
        other.is_acknowledged().await;
        control.ping().await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(!sends.is_finished());
    sends.abort();
}

#[tokio::test]
async fn a_closed_stream_leaves_its_messages_to_the_control_stream() {
    for is_reset in [false, true] {
        let broker = broker_with(Limits { quic_streams_max: 1, ..Limits::default() });
        let (connection, mut control) = connected(&broker, "one").await;
        let mut stream = data(&connection).await;
        assert_eq!(stream.subscribe("t").await, 1);
        let mut tcp = broker.tcp("tcp").await;
        tcp.publish("t", b"first").await;
        let id = stream.message(b"first").await;
        if is_reset {
            stream.stream.writer_mut().reset(7_u8.into()).expect("the stream should be open");
            stream.stream.reader_mut().stop(7_u8.into()).expect("the stream should be open");
        } else {
            // Packets sent before the end of the stream are acknowledged.
            stream.publish("x", b"").await;
            stream.finish();
            stream.is_acknowledged().await;
            assert_eq!(stream.receive().await, None);
        }
        // The unacknowledged message is redelivered with the same packet identifier.
        let (first, body) = control.receive().await.expect("a message");
        assert_eq!((first, &body[3..5]), (0x3a, &id[..]), "with DUP");
        control.acknowledge(id).await;
        tcp.publish("t", b"second").await;
        let id = control.message(b"second").await;
        control.acknowledge(id).await;
        broker.until("no data stream", |node| node.metrics.data_streams.get() == 0).await;
        // There is room for another stream, which inherits nothing from the previous one.
        let mut another = data(&connection).await;
        another.publish("t", b"third").await;
        another.is_acknowledged().await;
        control.message(b"third").await;
        assert_eq!(another.subscribe("t").await, 1);
        tcp.publish("t", b"fourth").await;
        another.message(b"fourth").await;
        control.ping().await;
    }
}

#[tokio::test]
async fn packets_before_the_end_of_a_stream_are_acknowledged() {
    let session = revoq_session::Config { publish_rate_max: Some(50), ..revoq_session::Config::default() };
    let broker = broker_with(Limits { session, ..Limits::default() });
    let (connection, mut control) = connected(&broker, "one").await;
    let mut stream = data(&connection).await;
    // The first 50 pass immediately, and the rest are delayed.
    for _ in 0..80 {
        stream.publish("x", b"").await;
    }
    stream.finish();
    for _ in 0..80 {
        stream.is_acknowledged().await;
    }
    assert_eq!(stream.receive().await, None);
    control.ping().await;
}

#[tokio::test]
async fn a_session_resumes_on_the_control_stream() {
    let broker = broker();
    let persistent = |clean_start| ConnectOptions { clean_start, expiry_s: 60, will_delay_s: None };
    let (connection, mut control) = open(broker.multi_stream, &client(None, &TLS13)).await;
    assert_eq!(control.connect_with("one", persistent(true)).await, (false, 0));
    let mut stream = data(&connection).await;
    assert_eq!(stream.subscribe("t").await, 1);
    let mut tcp = broker.tcp("tcp").await;
    tcp.publish("t", b"sent").await;
    let id = stream.message(b"sent").await;
    connection.close(0_u8.into(), b"");
    broker.until("the client to go offline", |node| node.access.registry.len() == 1).await;
    tcp.publish("t", b"kept").await;
    let (connection, mut control) = open(broker.multi_stream, &client(None, &TLS13)).await;
    assert_eq!(control.connect_with("one", persistent(false)).await, (true, 0));
    let mut other = data(&connection).await;
    other.publish("x", b"").await;
    other.is_acknowledged().await;
    assert_eq!(control.message(b"sent").await, id);
    control.acknowledge(id).await;
    control.message(b"kept").await;
    tcp.publish("t", b"new").await;
    control.message(b"new").await;
    control.ping().await;
}

#[tokio::test]
async fn control_packets_on_a_data_stream_close_the_connection() {
    let broker = broker();
    // PINGREQ, DISCONNECT, AUTH, CONNECT, and the server's own CONNACK.
    let connect = super::harness::connect("one");
    for packet in [&[0xc0, 0][..], &[0xe0, 0], &[0xf0, 0], &connect, &[0x20, 3, 0, 0, 0]] {
        let (connection, mut control) = connected(&broker, "one").await;
        let mut stream = data(&connection).await;
        stream.send(packet).await;
        control.expect_disconnect(0x82).await;
        closed(&connection).await;
    }
    let (connection, mut control) = connected(&broker, "one").await;
    data(&connection).await.send(&[0x30, 0xff, 0xff, 0xff, 0xff, 0xff]).await;
    control.expect_disconnect(0x81).await;
    // Closing the control stream closes all streams.
    let (connection, mut control) = connected(&broker, "one").await;
    let mut stream = data(&connection).await;
    assert_eq!(stream.subscribe("t").await, 1);
    control.finish();
    closed(&connection).await;
    broker.until("no clients", |node| node.access.registry.len() == 0).await;
}

#[tokio::test]
async fn the_data_stream_limit_is_enforced() {
    let broker = broker_with(Limits { quic_streams_max: 2, ..Limits::default() });
    let (connection, mut control) = connected(&broker, "one").await;
    let mut streams = [data(&connection).await, data(&connection).await];
    for stream in &mut streams {
        assert_eq!(stream.subscribe("t").await, 1);
    }
    let mut third = Box::pin(connection.open_bi());
    let mut uni = Box::pin(connection.open_uni());
    control.ping().await;
    let are_granted =
        poll_fn(|cx| Poll::Ready(third.as_mut().poll(cx).is_ready() || uni.as_mut().poll(cx).is_ready()));
    assert!(!are_granted.await);
    assert_eq!(broker.node.metrics.data_streams.get(), 2);
    streams[0].finish();
    assert_eq!(streams[0].receive().await, None);
    third.await.expect("another stream should be allowed");
}

#[tokio::test]
async fn the_cut_ends_all_streams_at_once() {
    let (broker, _, leaf) = with_authority();
    let mut witness = broker.tcp("witness").await;
    assert_eq!(witness.subscribe("up").await, 1);
    let (connection, mut control) = open(broker.multi_stream, &client(Some(&leaf), &TLS13)).await;
    assert_eq!(control.connect("one").await, 0);
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = data(&connection).await;
        assert_eq!(stream.subscribe("down").await, 1);
        streams.push(stream);
    }
    assert_eq!(broker.apply(denied(&leaf)), 1);
    control.expect_disconnect(0x98).await;
    closed(&connection).await;
    for stream in &mut streams {
        assert_eq!(stream.receive().await, None);
    }
    witness.ping().await;
    broker.until("no data stream", |node| node.metrics.data_streams.get() == 0).await;
    assert_eq!(broker.node.metrics.resets.get(), 0);
}

#[tokio::test]
async fn nothing_passes_a_shut_gate_on_any_stream() {
    let broker = broker();
    let mut witness = broker.tcp("witness").await;
    assert_eq!(witness.subscribe("up").await, 1);
    for is_publisher in [true, false] {
        let (connection, mut control) = connected(&broker, "one").await;
        let mut streams = [data(&connection).await, data(&connection).await];
        for stream in &mut streams {
            assert_eq!(stream.subscribe("down").await, 1);
        }
        // Shut the gate without waking the task, which sleeps until a packet arrives.
        broker.node.access.registry.each(|entry| {
            if entry.client_id.as_bytes() == b"one" {
                assert!(entry.gate.shut(DisconnectCause::Denied));
            }
        });
        if is_publisher {
            streams[1].publish("up", b"too late").await;
        } else {
            witness.publish("down", b"too late").await;
            witness.receive().await.expect("PUBACK");
            control.send(&[0xc0, 0]).await;
        }
        control.expect_disconnect(0x98).await;
        closed(&connection).await;
        for stream in &mut streams {
            assert_eq!(stream.receive().await, None);
        }
        witness.ping().await;
    }
}

#[tokio::test]
async fn requiring_certificates_cuts_anonymous_clients() {
    let (broker, _, leaf) = with_authority();
    let (with, mut certified) = open(broker.multi_stream, &client(Some(&leaf), &TLS13)).await;
    assert_eq!(certified.connect("with").await, 0);
    let mut certified_stream = data(&with).await;
    assert_eq!(certified_stream.subscribe("t").await, 1);
    let (connection, mut control) = connected(&broker, "without").await;
    let mut stream = data(&connection).await;
    assert_eq!(stream.subscribe("t").await, 1);
    assert_eq!(broker.apply(setting("client_certificate", "required")), 1);
    control.expect_disconnect(0x87).await;
    closed(&connection).await;
    assert_eq!(stream.receive().await, None);
    certified_stream.publish("t", b"still").await;
    for _ in 0..2 {
        certified_stream.receive().await.expect("PUBACK, and PUBLISH");
    }
}
