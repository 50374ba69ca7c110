//! QoS 2, in both directions.

use revoq_message_log::{InFlightMessage, LogCommand, Outcome, Position, PublishCommand, Session};
use revoq_mqtt::QoS;

use crate::harness::*;

fn publish(log: &mut TestLog, session: Session<'_>, packet_id: u16, payload: &str) -> Outcome {
    let message = message("a", QoS::ExactlyOnce, false, payload);
    let publish = PublishCommand { session: Some(session), packet_id, ..plain_publish(&message) };
    log.request(A, LogCommand::Publish(publish))
}

#[test]
fn a_message_is_published_once_per_packet_identifier() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::ExactlyOnce);
    for payload in ["1", "1 again"] {
        assert_eq!(publish(&mut log, session, 7, payload), Outcome::Published(true));
    }
    let session = log.claim(B, claim("c"));
    assert_eq!(publish(&mut log, session, 7, "1 again, elsewhere"), Outcome::Published(true));
    assert_eq!(log.resume_state(&session).received, [7]);
    assert_eq!(log.request(B, LogCommand::ReleasePacketId { session, packet_id: 7 }), Outcome::Done);
    publish(&mut log, session, 7, "2");
    assert_eq!(log.read(&session), "1 2");
}

/// PUBREC rejects the message, which ends the exchange and frees the identifier for reuse.
#[test]
fn the_packet_identifier_of_a_rejected_message_can_be_reused() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::ExactlyOnce);
    let enough = std::mem::replace(&mut log.limits.queue_bytes, 0);
    assert_eq!(publish(&mut log, session, 7, "1"), Outcome::Full);
    log.limits.queue_bytes = enough;
    assert_eq!(publish(&mut log, session, 7, "2"), Outcome::Published(true));
    assert_eq!(log.read(&session), "2");
}

#[test]
fn an_in_flight_message_is_stored_until_its_exchange_completes() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::ExactlyOnce);
    log.publish("a", "1");
    log.publish("a", "2");
    let positions: Vec<Position> = log.queued(&session).iter().map(|waiting| waiting.position).collect();
    let [one, two] = [(1, Some(positions[0])), (2, Some(positions[1]))]
        .map(|(packet_id, message)| InFlightMessage { packet_id, message, is_at_least_once: false });
    log.request(A, LogCommand::Sent { session, exchanges: vec![one, two] });
    assert_eq!(log.resume_state(&session).exchanges, [one, two]);
    assert_eq!(log.read(&session), "1 2", "in-flight messages may have to be resent");
    log.request(A, LogCommand::Received { session, packet_ids: vec![2] });
    let two = InFlightMessage { message: None, ..two };
    assert_eq!(log.resume_state(&session).exchanges, [one, two]);
    assert_eq!(log.read(&session), "1", "the client has received message 2");
    let completed = vec![2];
    log.request(A, LogCommand::Progress { session, floor: Position::START, finished: Vec::new(), completed });
    assert_eq!(log.resume_state(&session).exchanges, [one]);
    log.finish(session, positions[1], &[positions[0]]);
    assert_eq!(log.resume_state(&session).exchanges, [], "the exchange was abandoned");
    assert_eq!(log.usage().queued, 0);
}
