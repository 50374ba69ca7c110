//! Cuts that happen before the client has received CONNACK.

use bytes::BytesMut;
use revoq_mqtt::ReasonCode;
use revoq_session::{
    AcceptOptions, AdmissionDecision, CloseCause, Config, MonotonicMillis, Session, SessionOutput,
};

/// A CONNECT at protocol level `level` from client `a`, with a will.
fn connect(level: u8) -> BytesMut {
    let properties: &[u8] = if level == 5 { &[0] } else { &[] };
    let body =
        [b"\0\x04MQTT", &[level, 0x06, 0, 60][..], properties, b"\0\x01a", properties, b"\0\x01w\0\x01x"]
            .concat();
    let mut packet = vec![0x10, u8::try_from(body.len()).expect("short")];
    packet.extend(body);
    BytesMut::from(&packet[..])
}

/// Returns an accepted session whose CONNACK is still in the write buffer.
fn accepted_session(level: u8) -> Session {
    let mut session = Session::new(Config::default().into(), MonotonicMillis(0));
    session.handle_bytes(MonotonicMillis(0), &mut connect(level));
    assert!(matches!(session.poll_output(), Some(SessionOutput::Connect(_))));
    session.handle_admission(MonotonicMillis(1), AdmissionDecision::Accept(AcceptOptions::default()));
    session
}

/// Returns the bytes sent to the client after a cut. With `taken`, the driver first takes the CONNACK and
/// puts it back.
fn bytes_after_cut(level: u8, taken: bool) -> Vec<u8> {
    let mut session = accepted_session(level);
    if taken {
        let bytes = std::mem::take(session.write_buffer());
        assert_eq!(bytes[0], 0x20);
        session.put_back(bytes);
    }
    session.handle_cut(MonotonicMillis(2), ReasonCode::AdministrativeAction);
    match session.poll_output() {
        Some(SessionOutput::Closed(reason)) => {
            assert_eq!(reason.cause, CloseCause::Cut(ReasonCode::AdministrativeAction));
            assert!(reason.will.is_none(), "the client never received a successful CONNACK");
        }
        other => panic!("{other:?}"),
    }
    assert!(session.poll_output().is_none() && session.is_closed());
    session.write_buffer().to_vec()
}

#[test]
fn a_cut_before_connack_rejects_the_client() {
    for taken in [false, true] {
        assert_eq!(bytes_after_cut(5, taken), [0x20, 3, 0, 0x87, 0]);
        assert_eq!(bytes_after_cut(4, taken), [0x20, 2, 0, 5]);
    }
}

#[test]
fn a_cut_after_connack_sends_disconnect() {
    let mut session = accepted_session(5);
    drop(std::mem::take(session.write_buffer()));
    session.handle_cut(MonotonicMillis(2), ReasonCode::AdministrativeAction);
    let expected = [&[0xe0, 26, 0x98, 24, 0x1f, 0, 21][..], b"Administrative action"].concat();
    assert_eq!(session.write_buffer().to_vec(), expected);
}
