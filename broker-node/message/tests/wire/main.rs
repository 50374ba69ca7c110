//! Black-box tests of the wire format: values round-trip on any machine, and invalid input is rejected.

#[path = "../../../mqtt/tests/codec/generate.rs"]
#[expect(dead_code, reason = "shared with the codec's tests, which use every generator")]
mod generate;
mod values;

use std::fmt::Debug;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use revoq_message::{
    ClockEpoch, Delivery, ExpiryState, InFlightExchange, InFlightStage, Message, MonotonicMillis,
    SessionSnapshot, StreamId, SubscriptionParameters, WireError,
};
use revoq_mqtt::{
    Fault, Forwarded, ForwardedProperty, PacketId, Publish, PublishProperties, QoS, RetainHandling,
    SubscribeOptions, SubscriptionId,
};

/// 18 December 2025.
const EPOCH: ClockEpoch = ClockEpoch(0x019B_3000_0000);

fn encoded(encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    encode(&mut out);
    out.freeze()
}

/// Decodes the whole of `bytes`.
fn decoded<T>(mut bytes: Bytes, decode: impl FnOnce(&mut Bytes) -> Result<T, WireError>) -> T {
    let value = decode(&mut bytes).expect("encoded bytes decode");
    assert!(bytes.is_empty(), "{} bytes are left", bytes.len());
    value
}

fn message(expiry_s: Option<u32>) -> Message {
    let user = ForwardedProperty::User("k".parse().expect("text"), "v".parse().expect("text"));
    let forwarded = Forwarded::new([user]).expect("valid");
    let publish = Publish {
        dup: true,
        qos: QoS::AtLeastOnce,
        retain: true,
        topic: "a/b".parse().expect("a topic"),
        packet_id: Some(PacketId::FIRST),
        properties: PublishProperties { expiry_s, forwarded, ..PublishProperties::default() },
        payload: Bytes::from_static(b"hello"),
    };
    Message::new(publish, MonotonicMillis(0x1234))
}

fn terms() -> SubscriptionParameters {
    let options = SubscribeOptions {
        qos: QoS::AtLeastOnce,
        no_local: true,
        retain_as_published: true,
        retain_handling: RetainHandling::SendIfNew,
    };
    SubscriptionParameters { options, id: SubscriptionId::new(200), stream: StreamId(2), is_mapped: false }
}

fn session() -> SessionSnapshot {
    let filter = |text: &str| text.parse().expect("a filter");
    let delivery =
        Delivery::shared(&Arc::new(message(Some(300))), &terms(), 0x0102_0304_0506_0708).expect("a delivery");
    let id = |id| PacketId::new(id).expect("not zero");
    SessionSnapshot {
        expiry_s: u32::MAX,
        streams_opened: 2,
        subscriptions: [(filter("a/b"), Some(terms())), (filter("c/#"), None)].into(),
        received: [id(7), id(0x0102)].into(),
        in_flight: vec![
            InFlightExchange { packet_id: id(3), stage: InFlightStage::Published(delivery.clone()) },
            InFlightExchange { packet_id: id(1), stage: InFlightStage::Released },
        ],
        queued: vec![delivery],
    }
}

/// The encoding of a message, after the version byte.
const MESSAGE: &[u8] = b"\x0d\0\0\x01\x9b\x30\0\x12\x34\xac\x02\x03a/b\x07\x26\0\x01k\0\x01v\x05hello";
const DELIVERY: &[u8] = b"\x0d\x01\x02\x03\x04\x05\x06\x07\x08\x02\x01\xc8\x01";
const TERMS: &[u8] = b"\x1d\xc8\x01\x02";

/// Other releases read these bytes, and stored data persists, so any change needs a new format version.
#[test]
fn version_1_is_fixed() {
    let bytes = encoded(|out| message(Some(300)).encode(EPOCH, out));
    assert_eq!(bytes, [b"\x01", MESSAGE].concat());
    assert_eq!(encoded(|out| terms().encode(out)), [b"\x01", TERMS].concat());
    let session = session();
    let bytes = encoded(|out| session.queued[0].encode(EPOCH, out));
    assert_eq!(bytes, [b"\x01", DELIVERY, MESSAGE].concat());
    let expected = [
        b"\x01\xff\xff\xff\xff\x0f\x02",
        &b"\x02\x03a/b\x01"[..],
        TERMS,
        b"\x03c/#\0",
        b"\x02\0\x07\x01\x02",
        b"\x02\0\x03\x01",
        DELIVERY,
        MESSAGE,
        b"\0\x01\0",
        b"\x01",
        DELIVERY,
        MESSAGE,
    ];
    assert_eq!(encoded(|out| session.encode(EPOCH, out)), expected.concat());
}

#[test]
fn a_log_position_is_not_encoded() {
    let delivery = session().queued.remove(0);
    let stored = delivery.clone().with_position(7);
    assert_eq!((delivery.position(), stored.position()), (None, Some(7)));
    assert_eq!(
        decoded(encoded(|out| stored.encode(EPOCH, out)), |from| Delivery::decode(from, EPOCH)),
        delivery
    );
}

#[test]
fn a_message_keeps_its_age_on_another_machine() {
    let mut bytes = encoded(|out| message(Some(100)).encode(EPOCH, out));
    let received_ms = EPOCH.0 + 0x1234;
    // Machines that started long before, just before and long after the message was received.
    for began_ms in [received_ms - 5_000_000, received_ms - 1, received_ms + 40_000] {
        let here = ClockEpoch::at(MonotonicMillis(7), began_ms + 7);
        assert_eq!(here, ClockEpoch(began_ms));
        let message = decoded(bytes.clone(), |from| Message::decode(from, here));
        let now = |waited_ms: u64| MonotonicMillis(received_ms + waited_ms - began_ms);
        assert_eq!(message.expiry_state(now(60_000)), ExpiryState::Remaining { expiry_s: 40 });
        assert!(!message.is_expired(now(100_000)) && message.is_expired(now(100_001)));
        bytes = encoded(|out| message.detached().encode(here, out));
    }
}

#[test]
fn no_payload_is_copied() {
    let bytes = encoded(|out| message(None).encode(EPOCH, out));
    let range = bytes.as_ptr_range();
    let message = decoded(bytes, |from| Message::decode(from, EPOCH));
    let parts = [message.topic().bytes(), message.properties().forwarded.bytes(), message.payload()];
    assert!(parts.iter().all(|part| !part.is_empty() && range.contains(&part.as_ptr())));
}

#[test]
fn each_invalid_encoding_returns_its_error() {
    let table: &[(&[u8], WireError)] = &[
        (b"\x02", WireError::Version(2)),
        (b"\x01\x20", WireError::Flags),
        (b"\x01\x03", WireError::Field(Fault::Qos)),
        (b"\x01\x08\0\0\0\0\0\0\0\0\x80\0", WireError::Number),
        (b"\x01\x08\0\0\0\0\0\0\0\0\xff\xff\xff\xff\x1f", WireError::Number),
        (b"\x01\x08\0\0\0\0\0\0\0\0\x80\x80\x80\x80\x80\x01", WireError::Number),
        (b"\x01\0\0\0\0\0\0\0\0\0\xff\xff\xff\xff\x0ft", WireError::Truncated),
        (b"\x01\0\0\0\0\0\0\0\0\0\0", WireError::Field(Fault::TopicEmpty)),
        (b"\x01\0\0\0\0\0\0\0\0\0\x01#", WireError::Field(Fault::TopicWildcard)),
        (b"\x01\0\0\0\0\0\0\0\0\0\x01t\x02\x01\x02", WireError::Field(Fault::PropertyValue)),
    ];
    for (bytes, error) in table {
        let found = Message::decode(&mut Bytes::from_static(bytes), EPOCH);
        assert_eq!(found.expect_err("an error"), *error, "{bytes:02x?}");
    }
    let table: &[(&[u8], WireError)] = &[
        (b"\x01\x30\0\0", WireError::Flags),
        (b"\x01\0\x80\x80\x80\x80\x01\0", WireError::Field(Fault::PropertyValue)),
    ];
    for (bytes, error) in table {
        let found = SubscriptionParameters::decode(&mut Bytes::from_static(bytes));
        assert_eq!(found, Err(*error), "{bytes:02x?}");
    }
}

#[test]
fn an_inconsistent_session_is_rejected() {
    let at_most_once = &b"\0\0\0\0\0\0\0\0\0\0\0\0\x01t\0\0"[..];
    let table = [
        // Filters and received identifiers that are duplicated or out of order.
        (&b"\x01\0\0\x02\x01a\0\x01a\0"[..], &b""[..], WireError::Session),
        (b"\x01\0\0\x02\x01b\0\x01a\0", b"", WireError::Session),
        (b"\x01\0\0\0\x02\0\x02\0\x02", b"", WireError::Session),
        (b"\x01\0\0\0\x02\0\x02\0\x01", b"", WireError::Session),
        (b"\x01\0\0\0\x01\0\0", b"", WireError::Field(Fault::PacketId)),
        // An identifier that is in flight twice, QoS 0 in flight and in the queue.
        (b"\x01\0\0\0\0\x02\0\x01\0\0\x01\0", b"", WireError::Session),
        (b"\x01\0\0\0\0\x01\0\x01\x01", at_most_once, WireError::Session),
        (b"\x01\0\0\0\0\0\x01", at_most_once, WireError::Session),
        (b"\x01\0\0\0\0\x01\0\x01\x02", b"", WireError::Flags),
        // More entries than there are bytes.
        (b"\x01\0\0\xff\xff\xff\xff\x0f", b"", WireError::Truncated),
    ];
    for (start, rest, error) in table {
        let bytes = [start, rest].concat();
        assert_eq!(
            SessionSnapshot::decode(&mut Bytes::from(bytes.clone()), EPOCH),
            Err(error),
            "{bytes:02x?}"
        );
    }
}

#[test]
fn every_truncation_is_detected() {
    let bytes = encoded(|out| session().encode(EPOCH, out));
    for len in 0..bytes.len() {
        let cut = SessionSnapshot::decode(&mut bytes.slice(..len), EPOCH);
        assert_eq!(cut, Err(WireError::Truncated), "{len} of {} bytes", bytes.len());
    }
}

/// Checks that any value that decodes is encoded back to the same bytes.
fn check_canonical<T: Debug>(
    bytes: &Bytes,
    decode: impl FnOnce(&mut Bytes) -> Result<T, WireError>,
    encode: impl FnOnce(&T, &mut BytesMut),
) -> Result<(), TestCaseError> {
    let mut rest = bytes.clone();
    if let Ok(value) = decode(&mut rest) {
        let again = encoded(|out| encode(&value, out));
        prop_assert_eq!(&again, &bytes.slice(..bytes.len() - rest.len()), "{:?}", value);
    }
    Ok(())
}

proptest! {
    #[test]
    fn messages_round_trip(message in values::message(), epoch in 0..1_u64 << 42, there in 0..1_u64 << 42) {
        let bytes = encoded(|out| message.encode(ClockEpoch(epoch), out));
        prop_assert_eq!(bytes.len(), message.encoded_len());
        prop_assert_eq!(&decoded(bytes.clone(), |from| Message::decode(from, ClockEpoch(epoch))), &*message);
        let elsewhere = decoded(bytes.clone(), |from| Message::decode(from, ClockEpoch(there)));
        prop_assert_eq!(encoded(|out| elsewhere.encode(ClockEpoch(there), out)), bytes);
    }

    #[test]
    fn sessions_round_trip(session in values::session()) {
        let bytes = encoded(|out| session.encode(EPOCH, out));
        prop_assert_eq!(decoded(bytes, |from| SessionSnapshot::decode(from, EPOCH)), session);
    }

    #[test]
    fn mutated_bytes_are_rejected_or_canonical(
        session in values::session(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = BytesMut::new();
        session.encode(EPOCH, &mut bytes);
        for (index, byte) in changes {
            let at = index.index(bytes.len());
            bytes[at] = byte;
        }
        let decode = |from: &mut Bytes| SessionSnapshot::decode(from, EPOCH);
        check_canonical(&bytes.freeze(), decode, |session, out| session.encode(EPOCH, out))?;
    }
}
