//! Limits, back-pressure and shared packet encodings.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_mqtt::{Packet, PacketId, Publish, PublishProperties, QoS, Version, encode};
use revoq_session::{
    Config, Delivery, LimitCounters, Message, MonotonicMillis, QueuedMemoryTracker, StreamId,
    SubscriptionParameters,
};

use crate::driver::ScriptedDriver;
use crate::line::ScenarioLine;

const V5: &str = "connect v=5 id=a";

fn publish(qos: QoS, size: usize) -> Publish {
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: "t".parse().expect("a topic"),
        packet_id: (qos != QoS::AtMostOnce).then_some(PacketId::FIRST),
        properties: PublishProperties::default(),
        payload: Bytes::from(vec![b'x'; size]),
    }
}

fn terms() -> SubscriptionParameters {
    ScenarioLine::parse("deliver granted=2").terms(StreamId::CONTROL)
}

fn encoded(packet: &Packet) -> BytesMut {
    let mut out = BytesMut::new();
    encode(packet, Version::V5, &mut out).expect("encodes");
    out
}

#[test]
fn outputs_of_one_call_are_bounded() {
    let mut driver = ScriptedDriver::connected(Config::default(), V5);
    let one = encoded(&Packet::Publish(publish(QoS::AtMostOnce, 0)));
    let mut input = BytesMut::from(one.repeat(1000).as_slice());
    let mut rounds = 0;
    let mut published = 0;
    loop {
        driver.session.handle_bytes(MonotonicMillis(1), &mut input);
        let taken = std::iter::from_fn(|| driver.session.poll_output()).count();
        if taken == 0 {
            break;
        }
        assert!(taken <= 64, "{taken} outputs at once");
        published += taken;
        rounds += 1;
    }
    assert_eq!((published, input.len()), (1000, 0));
    assert!(rounds > 10);
}

#[test]
fn unread_responses_pause_reading() {
    let config = Config { write_bytes_high: 100, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, V5);
    let mut input = BytesMut::from(encoded(&Packet::PingReq).repeat(1000).as_slice());
    driver.session.handle_bytes(MonotonicMillis(1), &mut input);
    assert!(!driver.session.wants_bytes());
    assert_eq!(driver.session.write_buffer().len(), 100, "50 responses of two bytes");
    driver.session.write_buffer().clear();
    assert!(driver.session.wants_bytes());
    driver.session.handle_bytes(MonotonicMillis(1), &mut input);
    assert_eq!(driver.session.write_buffer().len(), 100);
}

#[test]
fn pending_requests_pause_reading() {
    let mut driver = ScriptedDriver::connected(Config { requests_max: 2, ..Config::default() }, V5);
    assert_eq!(driver.run("subscribe id=1 a").len(), 1);
    assert_eq!(driver.run("unsubscribe id=2 a").len(), 1);
    assert!(driver.run("pingreq").is_empty());
    assert_eq!(driver.run("subscribed id=1 00"), ["> SubAck id=1 00", "> PingResp"]);
}

#[test]
fn the_window_is_the_lower_of_the_client_and_broker_limits() {
    for (connect, sent) in [(V5, 3), ("connect v=5 id=a receive_max=2", 2), ("connect v=3.1.1 id=a", 3)] {
        let mut driver = ScriptedDriver::connected(Config { inflight_max: 3, ..Config::default() }, connect);
        assert_eq!(driver.run("deliver topic=t qos=1 times=10").len(), sent, "{connect}");
    }
}

#[test]
fn drops_are_counted() {
    let config = Config { write_bytes_high: 1, queue_max: 2, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, "connect v=5 id=a packet_size_max=100");
    driver.run("deliver topic=t size=200");
    driver.run("at 60000");
    driver.run("deliver topic=t expiry=1 age=5000");
    driver.run("stall");
    driver.run("deliver topic=t times=6");
    let expected = LimitCounters {
        dropped_queue_full: 3,
        dropped_expired: 1,
        dropped_too_large: 1,
        filters_refused: 0,
        ..LimitCounters::default()
    };
    assert_eq!(driver.session.take_counters(), expected);
    assert_eq!(driver.session.take_counters(), LimitCounters::default(), "the counters are reset");
}

#[test]
fn filters_beyond_a_limit_are_counted() {
    let config = Config { subscriptions_max: 1, topic_levels_max: 3, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, V5);
    driver.run("subscribe id=1 a/b/c/d a b");
    assert_eq!(driver.run("subscribed id=1 00"), ["> SubAck id=1 8f 00 97"]);
    let expected = LimitCounters { filters_refused: 2, ..LimitCounters::default() };
    assert_eq!(driver.session.take_counters(), expected);
}

#[test]
fn a_message_too_large_frees_its_identifier() {
    let mut driver = ScriptedDriver::connected(
        Config { inflight_max: 1, ..Config::default() },
        "connect v=5 id=a packet_size_max=100",
    );
    // With a subscription identifier the packet size is known only after the packet is written.
    assert!(driver.run("deliver topic=t qos=1 size=91 subscription_id=200000000").is_empty());
    assert_eq!(driver.run("deliver topic=t qos=1 payload=x"), ["> Publish t qos=1 id=2 payload=x"]);
}

#[test]
fn the_buffer_stays_within_its_limit() {
    let config = Config { write_bytes_high: 1000, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, V5);
    driver.run("stall");
    driver.run("deliver topic=t size=400 times=100");
    assert!(driver.session.write_buffer().len() < 1000 + 420);
    driver.session.write_buffer().clear();
    assert!(driver.session.write_buffer().len() >= 1000, "the buffer is refilled from the queue");
}

#[test]
fn subscribers_with_the_same_version_and_qos_get_the_same_bytes() {
    let message = Arc::new(Message::new(publish(QoS::AtLeastOnce, 10), MonotonicMillis(0)));
    let delivery = Delivery::new(&message, &SubscriptionParameters::default(), false).expect("a delivery");
    let expected = encoded(&Packet::Publish(publish(QoS::AtMostOnce, 10)));
    for _ in 0..3 {
        let mut driver = ScriptedDriver::connected(Config::default(), V5);
        driver.session.handle_delivery(MonotonicMillis(5), &delivery);
        assert_eq!(driver.session.write_buffer(), &expected);
    }
}

#[test]
fn withdrawn_messages_are_not_sent() {
    let mut driver = ScriptedDriver::connected(Config { inflight_max: 1, ..Config::default() }, V5);
    driver.run("subscribe id=1 a b");
    driver.run("subscribed id=1 01 01");
    assert_eq!(driver.run("deliver topic=a qos=1 times=3").len(), 1, "the others wait for the window");
    driver.run("deliver topic=b qos=1");
    let is_allowed = |delivery: &Delivery| delivery.message().topic().as_bytes() == b"b";
    let filters = ["a".parse().expect("a filter")];
    assert_eq!(driver.session.handle_withdrawn(MonotonicMillis(1), &filters, &is_allowed).len(), 2);
    let left: Vec<_> = driver.session.subscriptions().map(ToString::to_string).collect();
    assert_eq!(left, ["b"]);
    let next = driver.run("puback id=1");
    assert!(next.len() == 1 && next[0].contains(" b "), "{next:?}");
}

#[test]
fn stored_messages_are_accepted_up_to_the_queue_limits() {
    let config = Config { inflight_max: 1, queue_max: 4, queue_bytes_max: 100, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, V5);
    let of = |size| {
        let message = Arc::new(Message::new(publish(QoS::ExactlyOnce, size), MonotonicMillis(0)));
        Delivery::retained(&message, &terms()).with_position(size as u64)
    };
    let mut taken = 0;
    while driver.session.has_room_for(&of(19)) {
        driver.session.handle_delivery(MonotonicMillis(0), &of(19));
        taken += 1;
    }
    assert_eq!(taken, 4, "the message count limit");
    driver.session.handle_withdrawn(MonotonicMillis(0), &[], &|_| false);
    driver.session.handle_delivery(MonotonicMillis(0), &of(59));
    assert!(driver.session.has_room_for(&of(39)) && !driver.session.has_room_for(&of(40)), "the byte limit");
    driver.session.handle_eof(MonotonicMillis(0));
    assert!(!driver.session.has_room_for(&of(1)), "the session has ended");
}

#[test]
fn stored_messages_evict_qos_0_messages() {
    let config = Config { write_bytes_high: 1, queue_max: 2, ..Config::default() };
    let mut driver = ScriptedDriver::connected(config, V5);
    driver.run("stall");
    driver.run("deliver topic=t times=3");
    let message = Arc::new(Message::new(publish(QoS::AtLeastOnce, 1), MonotonicMillis(0)));
    let delivery = Delivery::retained(&message, &terms()).with_position(1);
    for has_room in [true, true, false] {
        assert_eq!(driver.session.has_room_for(&delivery), has_room);
        if has_room {
            driver.session.handle_delivery(MonotonicMillis(0), &delivery);
        }
    }
    assert_eq!(driver.session.take_counters().dropped_queue_full, 2);
}

#[test]
fn a_large_message_waits_for_other_write_buffers_unless_they_stall() {
    for (drained, sent_at) in [(1, 250), (0, 30_000)] {
        let backlog = QueuedMemoryTracker::new(1_000_000);
        let mut driver =
            ScriptedDriver::connected(Config { backlog: backlog.clone(), ..Config::default() }, V5);
        backlog.resize_unwritten(0, 500_000);
        assert_eq!(driver.run("deliver topic=t qos=0 size=10").len(), 1);
        assert!(driver.run("deliver topic=t qos=0 size=70000").is_empty());
        backlog.resize_unwritten(drained, 0);
        let mut now = driver.now;
        while driver.session.unwritten_bytes() == 0 {
            now = driver.session.next_timeout().expect("a retry");
            driver.session.handle_timeout(now);
            driver.session.write_buffer();
        }
        assert_eq!(now.since(driver.now), sent_at);
    }
}
