use revoq_routing::SharedSubscriptionStrategy;

use super::handshakes::CapturedLog;
use super::harness::{ConnectOptions, TestBroker, broker, broker_with, packet};
use crate::config::Limits;
use crate::gate::DisconnectCause;
use crate::transport::tls::tests::certificates::setting;

#[tokio::test]
async fn a_message_reaches_its_subscribers_before_it_is_acknowledged() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    assert_eq!(one.subscribe("meters/+/state").await, 1);
    assert_eq!(one.subscribe("meters/7/#").await, 1);
    two.publish("meters/7/state", b"on").await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9])), "PUBACK, success");
    let (first, body) = one.receive().await.expect("one copy");
    assert_eq!((first, &body[body.len() - 2..]), (0x32, &b"on"[..]));
    one.ping().await;
    two.publish("elsewhere", b"x").await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9, 0x10])), "PUBACK, no matching subscribers");
}

#[tokio::test]
async fn rejected_filters_and_dropped_messages_are_counted_during_the_session() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    assert_eq!(one.subscribe(&"/".repeat(128)).await, 0x8f);
    broker.until("a counted filter", |node| node.metrics.limits.filters.get() == 1).await;
    assert_eq!(one.subscribe("t").await, 1);
    // The subscriber does not read, so its socket fills, then its queue, and further messages are dropped.
    let dropped = |node: &crate::node::NodeComponents| node.metrics.dropped.get();
    let payload = vec![0; 60_000];
    for _ in 0..2_000 {
        two.publish_qos0("t", &payload).await;
        if dropped(&broker.node) > 0 {
            break;
        }
    }
    broker.until("dropped messages", |node| dropped(node) > 0).await;
    assert_eq!(broker.node.access.registry.len(), 2, "both clients stay connected");
}

#[tokio::test]
async fn retained_messages_follow_the_retain_handling_option() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    let retained = |value: &[u8]| Some((0x31, [b"\x00\x03a/1\x00", value].concat()));
    let live = |value: &[u8]| Some((0x30, [b"\x00\x03a/1\x00", value].concat()));
    two.publish_retained("a/1", b"x").await;
    two.ping().await;
    assert_eq!(one.subscribe_with("a/+", 1).await, 1);
    assert_eq!(one.receive().await, retained(b"x"));
    assert_eq!(one.subscribe_with("a/+", 0x11).await, 1, "retain handling 1, existing subscription");
    assert_eq!(one.subscribe_with("a/#", 0x21).await, 1, "retain handling 2");
    one.ping().await;
    assert_eq!(one.subscribe_with("a/+", 1).await, 1, "retain handling 0");
    assert_eq!(one.receive().await, retained(b"x"));
    two.publish_retained("a/1", b"y").await;
    assert_eq!(one.receive().await, live(b"y"), "existing subscribers get no RETAIN flag");
    assert_eq!(one.subscribe_with("a/1", 0x11).await, 1);
    assert_eq!(one.receive().await, retained(b"y"));
    two.publish_retained("a/1", b"").await;
    assert_eq!(one.receive().await, live(b""));
    assert_eq!(one.subscribe_with("+/1", 1).await, 1);
    one.ping().await;
    assert_eq!(broker.node.router.retained(), (0, 0));
}

#[tokio::test]
async fn the_members_of_a_group_share_messages() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    let mut other = broker.tcp("other").await;
    other.publish_retained("t", b"retained").await;
    other.ping().await;
    for member in [&mut one, &mut two] {
        assert_eq!(member.subscribe("$share/g/t").await, 1);
    }
    for payload in [b"1", b"2", b"3", b"4"] {
        other.publish_qos0("t", payload).await;
    }
    let packet = |payload: &[u8]| Some((0x30, [b"\x00\x01t\x00", payload].concat()));
    for (member, payloads) in [(&mut one, [b"1", b"3"]), (&mut two, [b"2", b"4"])] {
        for payload in payloads {
            assert_eq!(member.receive().await, packet(payload));
        }
        member.ping().await;
    }
    drop(one);
    broker.until("one member to leave", |node| node.access.registry.len() == 2).await;
    for payload in [b"5", b"6"] {
        other.publish_qos0("t", payload).await;
        assert_eq!(two.receive().await, packet(payload));
    }
}

#[tokio::test]
async fn a_sticky_group_switches_when_its_member_leaves() {
    let anonymous = [setting("client_certificate", "optional")];
    let broker = TestBroker::with_strategy(SharedSubscriptionStrategy::Sticky, Limits::default(), anonymous);
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    let mut other = broker.tcp("other").await;
    for member in [&mut one, &mut two] {
        assert_eq!(member.subscribe("$share/g/t").await, 1);
    }
    let packet = |payload: &[u8]| Some((0x30, [b"\x00\x01t\x00", payload].concat()));
    for payload in [b"1", b"2", b"3"] {
        other.publish_qos0("t", payload).await;
        assert_eq!(one.receive().await, packet(payload));
    }
    drop(one);
    broker.until("one member to leave", |node| node.access.registry.len() == 2).await;
    for payload in [b"4", b"5"] {
        other.publish_qos0("t", payload).await;
        assert_eq!(two.receive().await, packet(payload));
    }
}

#[tokio::test]
async fn a_large_set_of_retained_messages_is_delivered_completely() {
    const COUNT: u32 = 12_000;
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    for number in 0..COUNT {
        two.publish_retained(&format!("a/{number:05}"), b"x").await;
    }
    two.ping().await;
    assert_eq!(broker.node.router.retained().0, COUNT as usize);
    one.subscribe("a/+").await;
    for number in 0..COUNT {
        let (first, body) = one.receive().await.expect("a message");
        assert_eq!((first, &body[2..9]), (0x31, format!("a/{number:05}").as_bytes()));
    }
    one.ping().await;
    assert_eq!(broker.node.metrics.dropped.get(), 0);
}

#[tokio::test]
async fn a_large_message_is_delivered_intact() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    one.subscribe("t").await;
    let payload: Vec<u8> = (0..500_000_u32).map(|n| n.to_be_bytes()[3]).collect();
    two.publish("t", &payload).await;
    let (_, body) = one.receive().await.expect("a message");
    assert_eq!(&body[body.len() - payload.len()..], payload);
}

#[tokio::test]
async fn disconnecting_removes_the_subscriptions_of_a_clean_session() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    one.subscribe("a").await;
    one.subscribe("b/+").await;
    let space = broker.node.router.for_tenant(&revoq_credentials::TenantName::default());
    assert_eq!(space.len(), (2, 1));
    drop(one);
    broker.until("an empty table", |_| space.len() == (0, 0)).await;
    broker
        .until("an empty registry", |node| node.access.registry.len() == 0 && node.sessions.len() == (0, 0))
        .await;
    broker.until("no socket", |node| node.metrics.connections.get() == 0).await;
}

#[tokio::test]
async fn a_second_connection_takes_over_the_client_id() {
    let broker = broker();
    let mut one = broker.tcp("same").await;
    let mut two = broker.tcp("same").await;
    one.expect_disconnect(0x8e).await;
    two.ping().await;
    broker
        .until("one session", |node| node.access.registry.len() == 1 && node.sessions.len() == (1, 0))
        .await;
    assert_eq!(broker.node.metrics.cuts.of(DisconnectCause::TakenOver).get(), 1);
}

#[tokio::test]
async fn a_client_without_an_id_gets_one() {
    let broker = broker();
    let mut one = broker.tcp("").await;
    let mut two = broker.tcp("").await;
    one.ping().await;
    two.ping().await;
    assert_eq!(broker.node.sessions.len(), (2, 0));
}

#[tokio::test]
async fn draining_disconnects_clients_and_closes_the_listener() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    assert_eq!(broker.node.access.drain(), 1);
    one.expect_disconnect(0x8b).await;
    assert_eq!(broker.node.not_ready_reason(), Some("the node is shutting down"));
    broker.until("a closed port", |_| std::net::TcpStream::connect(broker.tcp).is_err()).await;
}

#[tokio::test]
async fn rate_limited_input_is_processed_after_the_client_closes() {
    let session = revoq_session::Config { publish_rate_max: Some(20), ..revoq_session::Config::default() };
    let limits = Limits { session, ..Limits::default() };
    let broker = broker_with(limits);
    let mut witness = broker.tcp("witness").await;
    assert_eq!((witness.subscribe("t").await, witness.subscribe("will").await), (1, 1));
    let with_will = ConnectOptions { clean_start: true, expiry_s: 0, will_delay_s: Some(0) };
    let (mut hasty, _) = broker.tcp_with("hasty", with_will).await;
    // The first 20 pass immediately. The rest are delayed, and DISCONNECT follows them.
    for _ in 0..30 {
        hasty.publish_qos0("t", b"m").await;
    }
    hasty.send(&[0xe0, 0]).await;
    drop(hasty);
    for _ in 0..30 {
        let (first, body) = witness.receive().await.expect("a message");
        assert_eq!((first, body.last()), (0x30, Some(&b'm')));
    }
    broker.until("the client to be gone", |node| node.access.registry.len() == 1).await;
    // No will was published.
    witness.ping().await;
}

#[tokio::test]
async fn repeated_queue_overflows_are_logged_once() {
    let session = revoq_session::Config { queue_max: 2, inflight_max: 1, ..Limits::default().session };
    for (limits, name) in [
        (Limits { session, ..Limits::default() }, "queue_messages_max"),
        (Limits { mailbox_messages_max: 1, ..Limits::default() }, "mailbox_messages_max"),
    ] {
        let (log, _guard) = CapturedLog::capture(tracing::Level::INFO);
        let broker = broker_with(limits);
        let mut publisher = broker.tcp("publisher").await;
        let burst: Vec<u8> = (1..=10).flat_map(|id| packet(0x32, &[0, 1, b't', 0, id, 0])).collect();
        for _ in 0..2 {
            let mut slow = broker.tcp("slow").await;
            slow.subscribe("t").await;
            publisher.send(&burst).await;
            let mut last = None;
            while let Some((first, body)) = slow.receive().await {
                last = Some((first, body[0]));
            }
            assert_eq!(last, Some((0xe0, 0x97)), "{name}");
        }
        let log = log.text();
        assert_eq!(log.matches("its queue is full").count(), 1, "{log}");
        assert!(log.contains(name) && log.contains("\"slow\""), "{log}");
    }
}

#[tokio::test]
async fn a_node_serves_no_clients_while_the_mesh_has_no_room_for_it() {
    let broker = broker();
    let mut early = broker.tcp("early").await;
    broker.node.access.set_awaits_mesh(true);
    early.expect_disconnect(0x9c).await;
    assert_eq!(broker.socket().await.connect("late").await, 0x88);
    assert!(broker.node.not_ready_reason().is_some_and(|why| why.contains("mesh_nodes_max of 255")));
    broker.node.access.set_awaits_mesh(false);
    broker.tcp("late").await.ping().await;
}
