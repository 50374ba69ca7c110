//! Packets with many filters, and messages that match many subscriptions.

use revoq_routing::GROUPS_PER_TOPIC_MAX;
use tokio::net::TcpStream;

use super::harness::{TestClient, broker, packet};

/// Encodes a SUBSCRIBE at QoS 0, or an UNSUBSCRIBE.
fn request(is_subscribe: bool, filters: impl Iterator<Item = String>) -> Vec<u8> {
    let mut body = vec![0, 1, 0];
    for filter in filters {
        body.extend(u16::try_from(filter.len()).expect("a short filter").to_be_bytes());
        body.extend(filter.as_bytes());
        body.extend(is_subscribe.then_some(0));
    }
    packet(if is_subscribe { 0x82 } else { 0xa2 }, &body)
}

async fn expect_reasons(client: &mut TestClient<TcpStream>, first: u8, reasons: &[u8]) {
    let (found, body) = client.receive().await.expect("a response");
    assert_eq!(found, first);
    assert!(body[3..] == *reasons, "{} reason codes", body.len() - 3);
}

async fn expect_message(client: &mut TestClient<TcpStream>, first: u8, payload: &[u8]) {
    let (found, body) = client.receive().await.expect("a message");
    assert!(found == first && body.ends_with(payload), "{found:x} {body:?}");
}

#[tokio::test]
async fn ten_thousand_filters_in_one_packet_get_one_response_and_take_effect_in_order() {
    let broker = broker();
    let mut client = broker.tcp("one").await;
    let topics = |count: usize| (0..count).map(|n| format!("t/{n}"));
    for topic in ["t/0", "t/9999"] {
        client.publish_retained(topic, topic.as_bytes()).await;
    }
    for _ in 0..2 {
        client.send(&request(true, topics(10_001))).await;
        client.publish_qos0("t/9999", b"live").await;
        expect_reasons(&mut client, 0x90, &[vec![0; 10_000], vec![0x97]].concat()).await;
        expect_message(&mut client, 0x31, b"t/0").await;
        expect_message(&mut client, 0x31, b"t/9999").await;
        expect_message(&mut client, 0x30, b"live").await;
    }
    client.send(&request(false, topics(10_001))).await;
    client.publish_qos0("t/9999", b"late").await;
    expect_reasons(&mut client, 0xb0, &[vec![0; 10_000], vec![0x11]].concat()).await;
    client.ping().await;
    assert_eq!(broker.node.router.for_tenant(&Default::default()).subscriptions(), 0);
}

#[tokio::test]
async fn other_tasks_run_between_the_parts_of_a_large_subscribe() {
    let broker = broker();
    let mut client = broker.tcp("one").await;
    let router = broker.node.router.for_tenant(&Default::default());
    let observer = tokio::spawn(async move {
        let mut seen = vec![0];
        while seen.last() != Some(&10_000) {
            tokio::task::yield_now().await;
            seen.push(router.subscriptions());
        }
        seen
    });
    client.send(&request(true, (0..10_000).map(|n| format!("t/{n}")))).await;
    expect_reasons(&mut client, 0x90, &[0; 10_000]).await;
    let seen = observer.await.expect("the observer ends");
    assert!(seen.iter().any(|count| (1..10_000).contains(count)));
}

#[tokio::test]
async fn a_repeated_filter_is_granted_up_to_the_limit_of_a_packet() {
    let broker = broker();
    let mut client = broker.tcp("one").await;
    let repeated = |count| request(true, std::iter::repeat_n("a".to_owned(), count));
    client.send(&repeated(20_000)).await;
    expect_reasons(&mut client, 0x90, &[0; 20_000]).await;
    client.send(&repeated(20_001)).await;
    client.expect_disconnect(0x97).await;
    broker.until("a counted packet", |node| node.metrics.limits.filters.get() == 1).await;
}

#[tokio::test]
async fn overlapping_filters_count_towards_the_rate_quota_and_ordinary_ones_do_not() {
    let broker = broker();
    let mut client = broker.tcp("one").await;
    let stats = &broker.node.router.for_tenant(&Default::default()).stats;
    let shape = |n: usize| (0..9).map(|bit| if n >> bit & 1 == 1 { "+/" } else { "a/" }).collect::<String>();
    for (shapes, granted, charged) in [(10, 10, 0), (300, 256, 4)] {
        client.send(&request(true, (1..=shapes).map(shape))).await;
        expect_reasons(&mut client, 0x90, &[vec![0; granted], vec![0x97; shapes - granted]].concat()).await;
        client.publish_qos0(&shape(0), b"once").await;
        expect_message(&mut client, 0x30, b"once").await;
        assert_eq!(stats.matching_charge(), charged);
    }
}

#[tokio::test]
async fn a_topic_at_its_limit_of_groups_accepts_members_but_no_new_group() {
    let broker = broker();
    let mut members = Vec::new();
    for first in (0..GROUPS_PER_TOPIC_MAX).step_by(77) {
        let mut member = broker.tcp(&format!("member-{first}")).await;
        let groups = first..first + 77;
        member.send(&request(true, groups.clone().map(|n| format!("$share/{n}/t")))).await;
        let reasons = Vec::from_iter(groups.map(|n| if n < GROUPS_PER_TOPIC_MAX { 0 } else { 0x97 }));
        expect_reasons(&mut member, 0x90, &reasons).await;
        members.push(member);
    }
    assert_eq!(
        broker.node.metrics.limits.groups_per_topic.get(),
        (77 * members.len() - GROUPS_PER_TOPIC_MAX) as u64
    );
    let mut client = broker.tcp("late").await;
    assert_eq!(client.subscribe_with("$share/0/t", 0).await, 0);
    assert_eq!(client.subscribe_with("$share/new/t", 0).await, 0x97);
    members[1].send(&request(false, ["$share/77/t".to_owned()].into_iter())).await;
    expect_reasons(&mut members[1], 0xb0, &[0]).await;
    assert_eq!(client.subscribe_with("$share/new/t", 0).await, 0);
    assert_eq!(client.subscribe_with("$share/new/another/topic", 0).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_with_a_long_search_arrive_once_and_in_order_while_subscriptions_change() {
    let broker = broker();
    let filter =
        |n: usize| Vec::from_iter((0..8).map(|level| if n >> level & 1 == 1 { "+" } else { "a" })).join("/");
    let mut subscribers = Vec::new();
    for n in 0..64 {
        let mut subscriber = broker.tcp(&format!("subscriber-{n}")).await;
        subscriber.send(&request(true, (0..256).map(filter))).await;
        expect_reasons(&mut subscriber, 0x90, &[0; 256]).await;
        subscribers.push(subscriber);
    }
    let mut publisher = broker.tcp("publisher").await;
    let mut other = broker.tcp("other").await;
    for n in 0..20 {
        publisher.publish_qos0(&filter(0), &[n]).await;
        assert_eq!(other.subscribe_with(&format!("other/{n}"), 0).await, 0);
    }
    for subscriber in &mut subscribers {
        for n in 0..20 {
            expect_message(subscriber, 0x30, &[n]).await;
        }
        subscriber.ping().await;
    }
}
