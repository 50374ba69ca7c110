use std::time::Duration;

use revoq_credentials::{Change, LeaseGracePeriod, Millis, State, TenantName};
use revoq_lease::{LeaseFreshness, LeaseState};
use rustls::version::{TLS12, TLS13};
use tokio::net::TcpStream;

use super::harness::{TestBroker, TestClient, broker, optional, with_authority};
use crate::clock::simulated::{FrozenClock, advance_timers};
use crate::clock::{self, ClockReading};
use crate::config::Limits;
use crate::gate::DisconnectCause;
use crate::transport::tls::tests::certificates::{TestAuthority, denied, setting};
use crate::transport::tls::tests::client;

fn tenant(state: State) -> Change {
    Change::Tenant { name: TenantName::default(), state, created: Millis(0) }
}

#[tokio::test]
async fn a_suspended_certificate_is_cut_and_rejected_until_reactivated() {
    let (broker, authority, leaf) = with_authority();
    let other = authority.issue("urn:revoq:default:meter-2");
    for version in [&TLS12, &TLS13] {
        let config = client(Some(&leaf), version);
        let others = client(Some(&other), version);
        let mut session = broker.handshake(&config).await.expect("handshake failed");
        let mut bystander = broker.handshake(&others).await.expect("handshake failed");
        assert_eq!((session.connect("session").await, bystander.connect("bystander").await), (0, 0));
        assert_eq!(broker.apply(denied(&leaf)), 1);
        session.expect_disconnect(0x98).await;
        bystander.ping().await;
        // Clients that give up after a TLS alert still reconnect after a CONNACK rejection.
        let mut again = broker.handshake(&config).await.expect("a suspension is only reported in CONNACK");
        assert_eq!(again.connect("session").await, 0x87);
        assert_eq!(broker.apply(Change::Allowed(leaf.fingerprint())), 0);
        let mut again = broker.handshake(&config).await.expect("handshake failed");
        assert_eq!(again.connect("session").await, 0);
    }
}

#[tokio::test]
async fn resumption_does_not_admit_a_suspended_certificate() {
    let (broker, _, leaf) = with_authority();
    broker.node.tickets.set([(&[1; 16][..], &[1; 32][..])].into_iter());
    let config = client(Some(&leaf), &TLS13);
    let mut session = broker.handshake(&config).await.expect("handshake failed");
    assert_eq!(session.connect("session").await, 0);
    session.ping().await;
    broker.apply(denied(&leaf));
    session.expect_disconnect(0x98).await;
    let mut again = broker.handshake(&config).await.expect("resumption failed");
    assert_eq!(again.connect("again").await, 0x87);
    assert_eq!(broker.node.metrics.handshakes.resumed.get(), 1);
}

#[tokio::test]
async fn requiring_certificates_cuts_anonymous_clients() {
    let (broker, _, leaf) = with_authority();
    let mut with = broker.handshake(&client(Some(&leaf), &TLS13)).await.expect("handshake failed");
    assert_eq!(with.connect("with").await, 0);
    let mut without = broker.tcp("without").await;
    assert_eq!(broker.apply(setting("client_certificate", "required")), 1);
    without.expect_disconnect(0x87).await;
    with.ping().await;
    let mut again = TestClient { stream: TcpStream::connect(broker.tcp).await.expect("connect failed") };
    assert_eq!(again.connect("again").await, 0x87);
}

#[tokio::test]
async fn a_client_that_never_reads_is_reset_within_the_deadline() {
    let broker = TestBroker::new(Limits::default(), [optional(), setting("cut_deadline", "60s")]);
    let mut stalled = broker.tcp("deaf").await;
    let mut publisher = broker.tcp("loud").await;
    stalled.subscribe("t").await;
    for _ in 0..40 {
        publisher.publish("t", &[0; 500_000]).await;
        publisher.receive().await.expect("PUBACK");
    }
    broker.apply(tenant(State::Suspended));
    broker.until("both sessions to end", |node| node.access.registry.len() == 0).await;
    drop(publisher);
    advance_timers(Duration::from_secs(20)).await;
    broker.until("only the stalled socket", |node| node.metrics.connections.get() == 1).await;
    assert_eq!(broker.node.metrics.resets.get(), 0, "the deadline has not passed");
    advance_timers(Duration::from_secs(40)).await;
    broker.until("a reset", |node| node.metrics.resets.get() == 1).await;
}

#[tokio::test]
async fn nothing_passes_a_shut_gate() {
    let broker = broker();
    let mut subscriber = broker.tcp("subscriber").await;
    let mut publisher = broker.tcp("publisher").await;
    subscriber.subscribe("t").await;
    // Shut the gate without waking the task, which sleeps until the packet arrives.
    broker.node.access.registry.each(|entry| {
        if entry.client_id.as_bytes() == b"publisher" {
            assert!(entry.gate.shut(DisconnectCause::Denied));
        }
    });
    publisher.publish("t", b"too late").await;
    publisher.expect_disconnect(0x98).await;
    subscriber.ping().await;
}

#[tokio::test]
async fn input_sent_before_a_takeover_is_processed_unless_the_credential_is_denied() {
    let broker = broker();
    let mut subscriber = broker.tcp("subscriber").await;
    subscriber.subscribe("t").await;
    for (ended, reason) in [(None, 0x8e), (Some(DisconnectCause::Denied), 0x98)] {
        let mut publisher = broker.tcp("publisher").await;
        // Shut the gate without waking the task, which sleeps until the packet arrives.
        broker.node.access.registry.each(|entry| {
            if entry.client_id.as_bytes() == b"publisher" {
                assert!(entry.gate.shut(DisconnectCause::TakenOver));
                ended.map(|why| entry.gate.shut(why));
            }
        });
        publisher.publish("t", b"last word").await;
        publisher.expect_disconnect(reason).await;
        if ended.is_none() {
            let (first, body) = subscriber.receive().await.expect("the message");
            assert_eq!((first, &body[body.len() - 9..]), (0x32, &b"last word"[..]));
        }
        subscriber.ping().await;
    }
}

#[tokio::test]
async fn no_client_is_served_after_the_grace_period() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let now = clock::now();
    assert!(broker.node.access.accepts_new_clients(now));
    let later = ClockReading { boot: now.boot + 600_001, wall: now.wall + 600_001 };
    assert!(!broker.node.access.accepts_new_clients(later) && !broker.node.access.is_lapsed(later), "stale");
    broker.apply(setting("stale_new", "serve"));
    assert!(broker.node.access.accepts_new_clients(later));
    broker.node.access.freshness.set_grace(clock::now(), LeaseGracePeriod::Bounded(Duration::ZERO));
    assert!(!broker.node.access.accepts_new_clients(later) && broker.node.access.is_lapsed(later), "lapsed");
    assert_eq!(LeaseFreshness::default().state(now), LeaseState::NotGranted);
    broker.node.access.shut_all(DisconnectCause::Lapsed);
    one.expect_disconnect(0x9c).await;
}

#[tokio::test]
async fn a_session_is_cut_when_its_certificate_expires() {
    let clock = FrozenClock::new();
    let authority = TestAuthority::new("devices");
    let known = authority.change("devices", State::Active, true);
    let broker = TestBroker::new(Limits::default(), [known, optional()]);
    let leaf = authority.issue_for("urn:revoq:default:meter-1", Duration::from_secs(40));
    let mut session = broker.handshake(&client(Some(&leaf), &TLS13)).await.expect("handshake failed");
    assert_eq!(session.connect("session").await, 0);
    clock.advance(Duration::from_secs(38)).await;
    session.ping().await;
    clock.advance(Duration::from_secs(40)).await;
    session.expect_disconnect(0x87).await;
    assert_eq!(broker.node.metrics.cuts.of(DisconnectCause::Expired).get(), 1);
}

#[tokio::test]
async fn the_will_of_a_cut_session_follows_will_on_cut_unless_it_is_denied() {
    for (will_on_cut, cause, code, expected) in [
        ("true", DisconnectCause::Expired, 0x87, true),
        ("false", DisconnectCause::Expired, 0x87, false),
        ("true", DisconnectCause::Denied, 0x98, false),
    ] {
        let broker = TestBroker::new(Limits::default(), [optional(), setting("will_on_cut", will_on_cut)]);
        let mut witness = broker.tcp("witness").await;
        witness.subscribe("will").await;
        let mut dying = TestClient { stream: TcpStream::connect(broker.tcp).await.expect("connect failed") };
        // CONNECT with a will: topic `will`, payload `x`.
        dying.send(b"\x10\x1c\x00\x04MQTT\x05\x06\x00\x3c\x00\x00\x05dying\x00\x00\x04will\x00\x01x").await;
        assert_eq!(dying.receive().await.map(|(first, _)| first), Some(0x20));
        broker.node.access.registry.each(|entry| {
            if entry.client_id.as_bytes() == b"dying" {
                entry.cut(cause);
            }
        });
        dying.expect_disconnect(code).await;
        broker.until("the client to be gone", |node| node.access.registry.len() == 1).await;
        witness.send(&[0xc0, 0]).await;
        let (first, _) = witness.receive().await.expect("a will or PINGRESP");
        assert_eq!(first & 0xf0 == 0x30, expected, "will_on_cut = {will_on_cut}");
    }
}

#[tokio::test]
async fn disconnect_is_sent_after_pending_output() {
    let broker = TestBroker::new(Limits::default(), [optional(), setting("cut_deadline", "60s")]);
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    one.subscribe("t").await;
    // Send more than the socket buffers hold, so that the broker has unwritten data.
    let payload = vec![0; 60_000];
    while broker.node.metrics.dropped.get() == 0 {
        two.publish_qos0("t", &payload).await;
        two.ping().await;
    }
    // Only a server may send PINGRESP.
    one.send(&[0xd0, 0]).await;
    broker.until("the session to end", |node| node.access.registry.len() == 1).await;
    let mut last = None;
    while let Some(packet) = one.receive().await {
        last = Some(packet);
    }
    let (first, body) = last.expect("messages, then DISCONNECT");
    assert_eq!((first, body.first()), (0xe0, Some(&0x82)), "the stream should end with DISCONNECT");
}
