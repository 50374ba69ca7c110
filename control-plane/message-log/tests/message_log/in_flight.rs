//! In-flight messages belong to the session, not to a subscription.

use revoq_message_log::{
    ClaimCommand, CopyInFlightCommand, InFlightCopy, InFlightMessage, LogCommand, Outcome, Position, Session,
    UpgradeRule, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

/// Returns a log in which a session has been sent one message, and the position of that message.
fn with_message_in_flight() -> (TestLog, Session<'static>, Position) {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    let session = log.claim(A, claim("c"));
    log.subscribe(session, "a", QoS::AtLeastOnce);
    log.publish("a", "1");
    let position = log.queued(&session)[0].position;
    let exchanges = vec![InFlightMessage { packet_id: 7, message: Some(position), is_at_least_once: true }];
    assert_eq!(log.request(A, LogCommand::Sent { session, exchanges }), Outcome::Done);
    (log, session, position)
}

fn copy(session: Session<'_>, position: Position) -> LogCommand<'_> {
    let copies = vec![InFlightCopy { position, delivery: b"copy" }];
    LogCommand::CopyInFlight(CopyInFlightCommand { session, copies, cursors: Vec::new() })
}

fn stored_copy(log: &TestLog, session: &Session<'_>, position: Position) -> Option<Vec<u8>> {
    query::in_flight_copy(&log.store, ("t", session.number), position).expect("the read succeeds")
}

#[test]
fn a_copy_outlives_its_subscription_until_it_is_acknowledged() {
    let (mut log, session, position) = with_message_in_flight();
    let unsubscribe = LogCommand::Unsubscribe { session, filter: "a" };
    log.send(A, &[copy(session, position), copy(session, position), unsubscribe]);
    log.sweep("t");
    assert_eq!(stored_copy(&log, &session, position).as_deref(), Some(&b"copy"[..]));
    assert_eq!((log.usage().queued, log.usage().queued_bytes), (1, 4), "the copy counts once");
    log.finish(session, position, &[position]);
    assert_eq!((stored_copy(&log, &session, position), log.usage().queued), (None, 0));
}

#[test]
fn a_copy_ends_with_its_session() {
    let (mut log, session, position) = with_message_in_flight();
    assert_eq!(log.request(A, copy(session, position)), Outcome::Done);
    log.claim(B, ClaimCommand { clean_start: true, ..claim("c") });
    assert_eq!(stored_copy(&log, &session, position), None);
    assert_eq!(log.request(A, copy(session, position)), Outcome::TakenOver);
}

#[test]
fn a_message_that_is_not_in_flight_is_not_copied() {
    let (mut log, session, position) = with_message_in_flight();
    let other = Position(position.0 + 1);
    log.request(A, copy(session, other));
    assert_eq!(stored_copy(&log, &session, other), None);
}
