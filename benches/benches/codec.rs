//! Measures decoding and encoding for each packet type and version, with 100-byte payloads.
//!
//! Also measures the cost of a message per subscriber, and of forwarding it to another broker node.
//!
//! Run with `cargo bench -p revoq-benches --bench codec`.

use std::hint::black_box;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use revoq_message::ClockEpoch;
use revoq_mqtt::{
    Ack, AckProperties, Auth, Authentication, ConnAck, ConnAckProperties, Connect, ConnectProperties,
    Disconnect, EncodedPublish, Forwarded, ForwardedProperty, Packet, PacketId, Publish, PublishProperties,
    QoS, ReasonCode, Recipient, SubAck, Subscribe, SubscribeOptions, Subscription, SubscriptionId, UnsubAck,
    Unsubscribe, UserProperties, Version, Will, decode, encode,
};
use revoq_session::{
    AcceptOptions, AdmissionDecision, Config, Delivery, Message, MonotonicMillis, Session,
    SubscriptionParameters,
};

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
const PAYLOAD: Bytes = Bytes::from_static(&[b'x'; 100]);

fn publish(version: Version, qos: QoS) -> Publish {
    let mut properties = PublishProperties::default();
    if version.is_v5() {
        let trace =
            ForwardedProperty::User("trace".parse().expect("valid text"), "17".parse().expect("valid text"));
        properties.expiry_s = Some(60);
        properties.forwarded = Forwarded::new([trace]).expect("no duplicate properties");
    }
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: "fleet/north/pump-17/telemetry".parse().expect("a topic"),
        packet_id: (qos > QoS::AtMostOnce).then_some(PacketId::FIRST),
        properties,
        payload: PAYLOAD,
    }
}

fn connect(version: Version) -> Connect {
    let will = Will {
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: "fleet/north/pump-17/state".parse().expect("a topic"),
        payload: PAYLOAD,
        delay_s: 0,
        properties: PublishProperties::default(),
    };
    Connect {
        version,
        clean_start: true,
        keepalive_s: 60,
        client_id: "pump-17".to_owned().parse().expect("a client id"),
        will: Some(will),
        username: Some("pump".parse().expect("valid text")),
        password: Some(Bytes::from_static(b"secret")),
        properties: ConnectProperties::default(),
    }
}

/// Sample packets for both directions. Most properties are omitted, as is typical of clients.
fn packets(version: Version) -> Vec<(&'static str, Packet)> {
    let packet_id = PacketId::FIRST;
    let properties = AckProperties::default;
    let filters =
        ["fleet/north/pump-17/command", "fleet/north/+/news"].map(|text| text.parse().expect("a filter"));
    let subscriptions = filters
        .iter()
        .map(|filter| Subscription { filter: Clone::clone(filter), options: SubscribeOptions::default() });
    let subscriptions = subscriptions.collect();
    let ack = || Ack::new(packet_id, ReasonCode::Success);
    let connack = Box::new(ConnAckProperties::default());
    let mut packets = vec![
        ("CONNECT", Packet::Connect(Box::new(connect(version)))),
        (
            "CONNACK",
            Packet::ConnAck(ConnAck {
                session_present: false,
                reason: ReasonCode::Success,
                properties: connack,
            }),
        ),
        ("PUBLISH QoS 0", Packet::Publish(publish(version, QoS::AtMostOnce))),
        ("PUBLISH QoS 1", Packet::Publish(publish(version, QoS::AtLeastOnce))),
        ("PUBACK", Packet::PubAck(ack())),
        ("PUBREC", Packet::PubRec(ack())),
        ("PUBREL", Packet::PubRel(ack())),
        ("PUBCOMP", Packet::PubComp(ack())),
        (
            "SUBSCRIBE",
            Packet::Subscribe(Subscribe {
                packet_id,
                subscription_id: None,
                user_properties: UserProperties::default(),
                subscriptions,
            }),
        ),
        (
            "SUBACK",
            Packet::SubAck(SubAck {
                packet_id,
                reasons: vec![ReasonCode::Success; 2],
                properties: properties(),
            }),
        ),
        (
            "UNSUBSCRIBE",
            Packet::Unsubscribe(Unsubscribe {
                packet_id,
                user_properties: UserProperties::default(),
                filters: filters.to_vec(),
            }),
        ),
        ("PINGREQ", Packet::PingReq),
        ("PINGRESP", Packet::PingResp),
        ("DISCONNECT", Packet::Disconnect(Disconnect::new(ReasonCode::Success))),
    ];
    let reasons = if version.is_v5() { vec![ReasonCode::Success; 2] } else { Vec::new() };
    packets.push(("UNSUBACK", Packet::UnsubAck(UnsubAck { packet_id, reasons, properties: properties() })));
    if version.is_v5() {
        let method = Authentication { method: "SCRAM".parse().expect("valid text"), data: Some(PAYLOAD) };
        let reason = ReasonCode::ContinueAuthentication;
        let authentication = Some(method);
        packets.push(("AUTH", Packet::Auth(Auth { reason, authentication, properties: properties() })));
    }
    packets
}

fn codec(c: &mut Criterion) {
    for version in VERSIONS {
        for (name, packet) in packets(version) {
            let mut frame = BytesMut::new();
            encode(&packet, version, &mut frame).expect("the packet fits");
            let frame = frame.freeze();
            let id = BenchmarkId::new(name, version);
            c.benchmark_group("decode")
                .bench_function(id.clone(), |b| b.iter(|| decode(black_box(frame.clone()), version)));
            let mut out = BytesMut::with_capacity(1 << 16);
            c.benchmark_group("encode").bench_function(id, |b| {
                b.iter(|| {
                    if out.len() > 1 << 15 {
                        out.clear();
                    }
                    encode(black_box(&packet), version, &mut out)
                });
            });
        }
    }
}

/// Encodes a message once, then writes it for each subscriber with the same version and QoS.
fn encoded(c: &mut Criterion) {
    for version in [Version::V311, Version::V5] {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let publish = publish(version, qos);
            let packet_id = publish.packet_id;
            let name = format!("{version}, QoS {}", qos as u8);
            let once = || {
                EncodedPublish::new(black_box(&publish), version, qos, false, false).expect("the packet fits")
            };
            c.bench_function(&format!("fan-out/encode once/{name}"), |b| b.iter(once));
            let encoded = once();
            let mut out = BytesMut::with_capacity(1 << 16);
            c.bench_function(&format!("fan-out/write per subscriber/{name}"), |b| {
                b.iter(|| {
                    if out.len() > 1 << 15 {
                        out.clear();
                    }
                    encoded.write(packet_id, black_box(&mut out));
                });
            });
            if !version.is_v5() {
                continue;
            }
            let subscription_ids = [SubscriptionId::new(7).expect("in range")];
            let recipient = Recipient { subscription_ids: &subscription_ids, ..Recipient::default() };
            c.bench_function(&format!("fan-out/write per subscriber with an identifier/{name}"), |b| {
                b.iter(|| {
                    if out.len() > 1 << 15 {
                        out.clear();
                    }
                    encoded.write_for(packet_id, &recipient, black_box(&mut out))
                });
            });
        }
    }
}

/// Returns a session whose client has been accepted and accepts every message.
fn session(version: Version) -> Session {
    let mut session = Session::new(Arc::new(Config::default()), MonotonicMillis(0));
    let mut input = BytesMut::new();
    encode(&Packet::Connect(Box::new(connect(version))), version, &mut input).expect("the packet fits");
    session.handle_bytes(MonotonicMillis(0), &mut input);
    while session.poll_output().is_some() {}
    session.handle_admission(MonotonicMillis(0), AdmissionDecision::Accept(AcceptOptions::default()));
    session.write_buffer().clear();
    session
}

/// Measures the per-subscriber cost of an already encoded message, from the router to the write buffer.
fn deliveries(c: &mut Criterion) {
    for version in [Version::V311, Version::V5] {
        let message = Arc::new(Message::new(publish(version, QoS::AtMostOnce), MonotonicMillis(0)));
        let terms = SubscriptionParameters::default();
        let mut session = session(version);
        c.bench_function(&format!("fan-out/deliver per session/{version}"), |b| {
            b.iter(|| {
                let delivery = Delivery::new(black_box(&message), &terms, false).expect("deliverable");
                session.handle_delivery(MonotonicMillis(1), &delivery);
                let buffer = session.write_buffer();
                if buffer.len() > 1 << 15 {
                    buffer.clear();
                }
            });
        });
    }
}

/// Measures encoding a message for another broker node, and decoding it there.
fn wire(c: &mut Criterion) {
    let epoch = ClockEpoch(1_766_000_000_000);
    for version in [Version::V311, Version::V5] {
        let message = Message::new(publish(version, QoS::AtLeastOnce), MonotonicMillis(0));
        let mut out = BytesMut::with_capacity(1 << 16);
        c.bench_function(&format!("wire/encode/{version}"), |b| {
            b.iter(|| {
                if out.len() > 1 << 15 {
                    out.clear();
                }
                black_box(&message).encode(epoch, &mut out);
            });
        });
        let mut frame = BytesMut::new();
        message.encode(epoch, &mut frame);
        let frame = frame.freeze();
        c.bench_function(&format!("wire/decode/{version}"), |b| {
            b.iter(|| Message::decode(&mut black_box(frame.clone()), epoch));
        });
    }
}

criterion_group!(benches, codec, encoded, deliveries, wire);
criterion_main!(benches);
