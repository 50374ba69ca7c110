//! Persistent sessions.

use std::time::Duration;

use revoq_credentials::{Change, Fingerprint, State};

use super::harness::{ConnectOptions, PERSISTENT, TestBroker, TestClient, broker, broker_with};
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::sessions::OfflineSessionTotals;

/// Drops the connection without a DISCONNECT, and waits until its session is stored.
async fn go_offline<S>(broker: &TestBroker, client: TestClient<S>) {
    let before = broker.node.sessions.len().1;
    drop(client);
    broker.until("an offline session", |node| node.sessions.len().1 > before).await;
}

/// Returns the first byte, packet identifier and payload of the next PUBLISH.
async fn publish<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(
    client: &mut TestClient<S>,
) -> (u8, u16, Vec<u8>) {
    let (first, body) = client.receive().await.expect("a PUBLISH");
    assert_eq!(first >> 4, 3, "{first:x} {body:?}");
    let id_at = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
    (first, u16::from_be_bytes([body[id_at], body[id_at + 1]]), body[id_at + 3..].to_vec())
}

#[tokio::test]
async fn messages_are_queued_for_an_offline_client() {
    let broker = broker();
    let (mut one, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(!present);
    one.subscribe("t").await;
    let mut two = broker.tcp("two").await;
    two.publish("t", b"1").await;
    assert_eq!(publish(&mut one).await, (0x32, 1, b"1".to_vec()));
    go_offline(&broker, one).await;
    two.receive().await;
    two.publish("t", b"2").await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9])), "the offline session queues the message");
    two.publish_qos0("t", b"lost").await;
    two.ping().await;
    broker.node.update_gauges();
    assert_eq!(broker.node.metrics.queued_bytes.get(), 2);
    let (mut one, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(present);
    assert_eq!(publish(&mut one).await, (0x3a, 1, b"1".to_vec()), "again, with DUP");
    assert_eq!(publish(&mut one).await, (0x32, 2, b"2".to_vec()));
    two.publish("t", b"3").await;
    assert_eq!(publish(&mut one).await, (0x32, 3, b"3".to_vec()), "the subscription should persist");
    broker.node.update_gauges();
    assert_eq!((broker.node.metrics.queued_bytes.get(), broker.node.metrics.sessions_resumed.get()), (0, 1));
}

#[tokio::test]
async fn a_takeover_transfers_the_session() {
    let broker = broker();
    let _one = broker.persistent_subscriber("one", "t").await;
    let mut two = broker.tcp("two").await;
    for payload in [b"1", b"2"] {
        two.publish("t", payload).await;
        two.receive().await;
    }
    let (mut again, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(present);
    assert_eq!(publish(&mut again).await.2, b"1");
    assert_eq!(publish(&mut again).await.2, b"2");
    let (mut clean, present) =
        broker.tcp_with("one", ConnectOptions { clean_start: true, ..PERSISTENT }).await;
    assert!(!present);
    again.expect_disconnect(0x8e).await;
    clean.ping().await;
    two.publish("t", b"3").await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9, 0x10])), "nobody subscribes any more");
    assert_eq!(broker.node.sessions.len(), (2, 0));
}

#[tokio::test]
async fn many_claims_at_once_leave_one_connection_and_its_session() {
    let broker = broker();
    let _first = broker.persistent_subscriber("one", "t").await;
    let attempts = (0..16).map(|_| async {
        let mut client =
            TestClient { stream: tokio::net::TcpStream::connect(broker.tcp).await.expect("connect failed") };
        client.connect_with("one", PERSISTENT).await
    });
    for (present, reason) in futures_util::future::join_all(attempts).await {
        assert!(reason == 0x87 || present, "{reason:x}");
    }
    broker
        .until("one session", |node| node.sessions.len() == (0, 1) && node.access.registry.len() == 0)
        .await;
    let mut two = broker.tcp("two").await;
    two.publish("t", b"1").await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9])), "the subscription should persist");
    assert_eq!(publish(&mut broker.tcp_with("one", PERSISTENT).await.0).await.2, b"1");
}

#[tokio::test]
async fn session_expiry_publishes_a_delayed_will_early() {
    let clock = FrozenClock::new();
    let broker = broker();
    let mut witness = broker.tcp("witness").await;
    witness.subscribe("will").await;
    let (one, _) =
        broker.tcp_with("one", ConnectOptions { expiry_s: 1, will_delay_s: Some(60), ..PERSISTENT }).await;
    go_offline(&broker, one).await;
    clock.advance(Duration::from_millis(1_001)).await;
    broker.until("the session to end", |node| node.sessions.len() == (1, 0)).await;
    let (_, body) = witness.receive().await.expect("the will");
    assert!(body.ends_with(b"gone"));
    assert_eq!(broker.node.metrics.sessions_expired.get(), 1);
    let (_, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(!present);
}

#[tokio::test]
async fn a_will_is_published_after_its_delay_unless_the_client_reconnects() {
    let clock = FrozenClock::new();
    let broker = broker();
    let mut witness = broker.tcp("witness").await;
    witness.subscribe("will").await;
    let delayed = ConnectOptions { will_delay_s: Some(10), ..PERSISTENT };
    let (one, _) = broker.tcp_with("one", delayed).await;
    go_offline(&broker, one).await;
    clock.advance(Duration::from_secs(9)).await;
    let (one, present) = broker.tcp_with("one", delayed).await;
    assert!(present);
    go_offline(&broker, one).await;
    clock.advance(Duration::from_secs(9)).await;
    // A will would arrive before PINGRESP.
    witness.ping().await;
    clock.advance(Duration::from_millis(1_001)).await;
    let (first, body) = witness.receive().await.expect("the will");
    assert_eq!((first, &body[body.len() - 4..]), (0x30, &b"gone"[..]));
    witness.ping().await;
    assert_eq!(broker.node.sessions.len(), (1, 1), "the session should persist");
}

#[tokio::test]
async fn a_clean_start_publishes_the_will_of_the_previous_session() {
    let broker = broker();
    let mut witness = broker.tcp("witness").await;
    witness.subscribe("will").await;
    let (one, _) = broker.tcp_with("one", ConnectOptions { will_delay_s: Some(60), ..PERSISTENT }).await;
    go_offline(&broker, one).await;
    broker.tcp("one").await;
    assert!(witness.receive().await.expect("the will").1.ends_with(b"gone"));
}

#[tokio::test]
async fn offline_session_limits_are_enforced() {
    let session = revoq_session::Config { queue_max: 2, ..Limits::default().session };
    let limits = Limits { sessions_away_max: 1, session, ..Limits::default() };
    let broker = broker_with(Limits { queued_bytes_max: 1_000, ..limits });
    let one = broker.persistent_subscriber("one", "t").await;
    go_offline(&broker, one).await;
    drop(broker.tcp_with("two", PERSISTENT).await);
    broker.until("a dropped session", |node| node.metrics.limits.sessions.get() == 1).await;
    // A session that is taken over needs no offline slot.
    let (_two, _) = broker.tcp_with("two", PERSISTENT).await;
    let (two, present) = broker.tcp_with("two", PERSISTENT).await;
    assert!(present);
    drop(two);
    broker.until("a second dropped session", |node| node.metrics.limits.sessions.get() == 2).await;
    let mut three = broker.tcp("three").await;
    for payload in ["1", "2", "3"] {
        three.publish("t", payload.as_bytes()).await;
        three.receive().await;
    }
    assert_eq!(broker.node.metrics.limits.queued.get(), 1);
    let (mut one, _) = broker.tcp_with("one", PERSISTENT).await;
    assert_eq!(publish(&mut one).await.2, b"1");
    assert_eq!(publish(&mut one).await.2, b"2");
    one.ping().await;
}

#[tokio::test]
async fn a_revocation_discards_the_session_and_a_suspension_does_not() {
    let broker = broker();
    let tenant = |state| Change::Tenant {
        name: revoq_credentials::TenantName::default(),
        state,
        created: revoq_credentials::Millis(0),
    };
    let mut one = broker.persistent_subscriber("one", "t").await;
    assert_eq!(broker.apply(tenant(State::Suspended)), 1);
    one.expect_disconnect(0x98).await;
    broker.until("an offline session", |node| node.sessions.len() == (0, 1)).await;
    broker.apply(tenant(State::Active));
    let (mut one, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(present);
    assert_eq!(broker.apply(tenant(State::Revoked)), 1);
    one.expect_disconnect(0x98).await;
    broker.until("no session", |node| node.sessions.len() == (0, 0) && node.access.registry.len() == 0).await;
    broker.apply(tenant(State::Active));
    let (one, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(!present);
    go_offline(&broker, one).await;
    broker.apply(tenant(State::Deleted));
    assert_eq!(broker.node.sessions.len(), (0, 0), "an offline session is discarded too");
    let left = broker.node.sessions.count(Some(&Fingerprint([0; 32])), &|_| true);
    assert_eq!(left, OfflineSessionTotals::default());
}

#[tokio::test]
async fn an_offline_group_member_gets_messages_only_when_no_member_is_online() {
    let broker = broker();
    let (mut offline, _) = broker.tcp_with("away", PERSISTENT).await;
    let mut here = broker.tcp("here").await;
    offline.subscribe("$share/g/t").await;
    here.subscribe("$share/g/t").await;
    go_offline(&broker, offline).await;
    let mut publisher = broker.tcp("publisher").await;
    for payload in [b"1", b"2", b"3"] {
        publisher.publish("t", payload).await;
        publisher.receive().await;
        assert_eq!(publish(&mut here).await.2, payload);
    }
    drop(here);
    broker.until("one client", |node| node.access.registry.len() == 1).await;
    publisher.publish("t", b"4").await;
    assert_eq!(publisher.receive().await, Some((0x40, vec![0, 9])));
    let (mut offline, _) = broker.tcp_with("away", PERSISTENT).await;
    for payload in [b"1", b"2", b"3", b"4"] {
        assert_eq!(
            publish(&mut offline).await.2,
            payload,
            "the other member did not acknowledge the first three"
        );
    }
}

#[tokio::test]
async fn unacknowledged_shared_messages_are_reassigned_when_a_session_ends() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut publisher = broker.tcp("publisher").await;
    one.subscribe("$share/g/+").await;
    for topic in ["a", "b"] {
        publisher.publish(topic, topic.as_bytes()).await;
        publisher.receive().await;
        assert_eq!(publish(&mut one).await.2, topic.as_bytes());
    }
    one.send(&[0x40, 2, 0, 2]).await;
    one.ping().await;
    let mut two = broker.persistent_subscriber("two", "$share/g/+").await;
    drop(one);
    assert_eq!(publish(&mut two).await.2, b"a", "b was acknowledged");
    two.ping().await;
    go_offline(&broker, two).await;
    // With no other group member, the message stays with the session until the session ends.
    let mut three = broker.tcp("three").await;
    three.subscribe("$share/g/+").await;
    broker.tcp("two").await;
    assert_eq!(publish(&mut three).await.2, b"a");
}

/// Covers messages that arrive between the last read or write and the end of the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_is_lost_when_a_connection_breaks() {
    const MESSAGES: u8 = 150;
    let broker = broker();
    let mut two = broker.tcp("two").await;
    for round in 0..40 {
        let (mut one, _) = broker.tcp_with("one", ConnectOptions { clean_start: true, ..PERSISTENT }).await;
        one.subscribe("t").await;
        one.stream.set_zero_linger().expect("a reset");
        let flood = async {
            for number in 0..MESSAGES {
                two.publish("t", &[number]).await;
                assert_eq!(two.receive().await, Some((0x40, vec![0, 9])));
            }
        };
        let leave = async {
            tokio::time::sleep(Duration::from_micros(200 * round)).await;
            drop(one);
        };
        tokio::join!(flood, leave);
        let (mut one, present) = broker.tcp_with("one", PERSISTENT).await;
        assert!(present);
        for number in 0..MESSAGES {
            assert_eq!(publish(&mut one).await.2, [number], "round {round}");
        }
    }
}
