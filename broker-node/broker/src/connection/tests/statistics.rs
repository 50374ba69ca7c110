//! The `$SYS` statistics that a client receives about its tenant.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

use super::harness::{TestBroker, TestClient, broker};
use crate::node::sys_stats;

/// At least ten seconds' worth of messages.
const MESSAGES_MAX: usize = 8 * 50 * 10;

/// Starts the task that publishes the statistics at this interval.
fn publish_statistics(broker: &TestBroker, interval: Duration) -> JoinHandle<()> {
    tokio::spawn(sys_stats::run(broker.node.router.clone(), broker.node.log_client.clone(), interval))
}

/// Builds an MQTT 5.0 PUBLISH without its fixed header.
fn body(statistic: &str, value: &str) -> Vec<u8> {
    let topic = format!("$SYS/broker/{statistic}");
    let len = u8::try_from(topic.len()).expect("the length should fit");
    [&[0, len], topic.as_bytes(), &[0], value.as_bytes()].concat()
}

/// Waits until the statistic has this value.
async fn until<S>(client: &mut TestClient<S>, statistic: &str, value: &str)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let expected = body(statistic, value);
    let topic = body(statistic, "");
    let mut last = None;
    for _ in 0..MESSAGES_MAX {
        let (_, received) = client.receive().await.expect("another statistics message");
        if received == expected {
            return;
        }
        if received.starts_with(&topic) {
            last = Some(received);
        }
    }
    panic!(
        "{statistic} is not {value}, but {:?}",
        last.map(|body| String::from_utf8_lossy(&body).into_owned())
    );
}

#[tokio::test]
async fn a_tenant_receives_its_own_statistics() {
    let broker = broker();
    let other = broker.node.router.for_tenant(&"other".parse().expect("a tenant"));
    for statistic in [&other.stats.clients, &other.stats.received, &other.stats.sent] {
        statistic.store(1_000, Ordering::Relaxed);
    }
    let task = publish_statistics(&broker, Duration::from_millis(20));
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    assert_eq!(two.subscribe("t").await, 1);
    assert_eq!(two.subscribe("$share/g/t").await, 1);
    for payload in [b"1", b"2", b"3"] {
        two.publish_qos0("t", payload).await;
    }
    two.publish_retained("kept", b"x").await;
    assert_eq!(one.subscribe_with("$SYS/broker/#", 0).await, 0);
    until(&mut one, "clients/connected", "2").await;
    until(&mut one, "publish/messages/received", "4").await;
    until(&mut one, "publish/messages/sent", "6").await;
    until(&mut one, "publish/messages/dropped", "0").await;
    until(&mut one, "subscriptions/count", "3").await;
    until(&mut one, "retained messages/count", "14").await;
    until(&mut one, "version", concat!("revoq version ", env!("CARGO_PKG_VERSION"))).await;
    drop(two);
    until(&mut one, "clients/connected", "1").await;
    until(&mut one, "subscriptions/count", "1").await;
    assert_eq!(broker.node.metrics.published.get(), 4, "statistics are not counted as messages");
    task.abort();
}

#[tokio::test]
async fn a_new_subscriber_receives_the_latest_statistics() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    // Keep the uptime below one second. No socket is used while the clock is paused.
    tokio::time::pause();
    let task = publish_statistics(&broker, Duration::from_secs(3600));
    broker.until("the first statistics", |node| node.router.retained().0 == 13).await;
    tokio::time::resume();
    for (filter, statistic, value) in
        [("$SYS/+/+/connected", "clients/connected", "1"), ("$SYS/+/uptime", "uptime", "0 seconds")]
    {
        assert_eq!(one.subscribe_with(filter, 0).await, 0);
        assert_eq!(one.receive().await, Some((0x31, body(statistic, value))), "with RETAIN");
    }
    task.abort();
}

#[tokio::test]
async fn publishing_to_sys_topics_is_rejected() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    assert_eq!(one.subscribe("$SYS/#").await, 1);
    for topic in ["$SYS/", "$SYS/broker/uptime"] {
        two.publish(topic, b"x").await;
        assert_eq!(two.receive().await, Some((0x40, vec![0, 9, 0x87])), "PUBACK, not authorized");
    }
    two.publish_retained("$SYS/broker/uptime", b"x").await;
    two.ping().await;
    one.ping().await;
    assert_eq!(broker.node.router.retained(), (0, 0));
}

#[tokio::test]
async fn packets_of_every_type_are_counted_with_their_bytes() {
    let broker = broker();
    let mut one = broker.tcp("one").await;
    one.ping().await;
    let task = publish_statistics(&broker, Duration::from_millis(20));
    assert_eq!(one.subscribe_with("$SYS/#", 0).await, 0);
    until(&mut one, "messages/received", "3").await;
    // CONNECT has 23 bytes, PINGREQ 2 and SUBSCRIBE 14.
    until(&mut one, "bytes/received", "39").await;
    until(&mut one, "clients/total", "1").await;
    task.abort();
}
