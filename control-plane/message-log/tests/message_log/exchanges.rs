//! QoS 2, in both directions.

use revoq_message_log::{Command, Exchange, Outcome, Position, Publish, Session, query};
use revoq_mqtt::QoS;

use crate::rig::*;

fn publish(rig: &mut Rig, session: Session<'_>, packet_id: u16, payload: &str) -> Outcome {
    let message = message("a", QoS::ExactlyOnce, false, payload);
    let publish =
        Publish { tenant: "t", session: Some(session), packet_id, message: &message, groups: Vec::new() };
    rig.ask(A, Command::Publish(publish))
}

fn resumed(rig: &Rig, session: Session<'_>) -> query::Resumed {
    query::resumed(&rig.store, "t", session.number).expect("the read succeeds")
}

#[test]
fn a_message_is_published_once_per_packet_identifier() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::ExactlyOnce);
    for payload in ["1", "1 again"] {
        assert_eq!(publish(&mut rig, session, 7, payload), Outcome::Published(true));
    }
    let session = rig.claim(B, claim("c"));
    assert_eq!(publish(&mut rig, session, 7, "1 again, elsewhere"), Outcome::Published(true));
    assert_eq!(resumed(&rig, session).received, [7]);
    assert_eq!(rig.ask(B, Command::Forget { session, packet_id: 7 }), Outcome::Done);
    publish(&mut rig, session, 7, "2");
    assert_eq!(rig.read(&session), "1 2");
}

/// PUBREC rejects the message, which ends the exchange and frees the identifier for reuse.
#[test]
fn the_packet_identifier_of_a_rejected_message_can_be_reused() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::ExactlyOnce);
    let enough = std::mem::replace(&mut rig.limits.queue_bytes, 0);
    assert_eq!(publish(&mut rig, session, 7, "1"), Outcome::Full);
    rig.limits.queue_bytes = enough;
    assert_eq!(publish(&mut rig, session, 7, "2"), Outcome::Published(true));
    assert_eq!(rig.read(&session), "2");
}

#[test]
fn an_in_flight_message_is_stored_until_its_exchange_completes() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::ExactlyOnce);
    rig.publish("a", "1");
    rig.publish("a", "2");
    let positions: Vec<Position> = rig.waiting(&session).iter().map(|waiting| waiting.position).collect();
    let [one, two] = [(1, Some(positions[0])), (2, Some(positions[1]))]
        .map(|(packet_id, message)| Exchange { packet_id, message, is_at_least_once: false });
    rig.ask(A, Command::Sent { session, exchanges: vec![one, two] });
    assert_eq!(resumed(&rig, session).exchanges, [one, two]);
    assert_eq!(rig.read(&session), "1 2", "in-flight messages may have to be resent");
    rig.ask(A, Command::Received { session, packet_ids: vec![2] });
    let two = Exchange { message: None, ..two };
    assert_eq!(resumed(&rig, session).exchanges, [one, two]);
    assert_eq!(rig.read(&session), "1", "the client has received message 2");
    let completed = vec![2];
    rig.ask(A, Command::Progress { session, floor: Position::START, finished: Vec::new(), completed });
    assert_eq!(resumed(&rig, session).exchanges, [one]);
    rig.finish(session, positions[1], &[positions[0]]);
    assert_eq!(resumed(&rig, session).exchanges, [], "the exchange was abandoned");
    assert_eq!(rig.sums().queued, 0);
}
