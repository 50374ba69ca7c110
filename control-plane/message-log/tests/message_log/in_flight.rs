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
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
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
    query::in_flight_copy(&log.store, session.to_ref(), position).expect("the read succeeds")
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

fn record(session: Session<'_>, packet_id: u16, position: Position, qos: QoS) -> LogCommand<'_> {
    let is_at_least_once = qos == QoS::AtLeastOnce;
    let exchanges = vec![InFlightMessage { packet_id, message: Some(position), is_at_least_once }];
    LogCommand::Sent { session, exchanges }
}

fn recorded(log: &TestLog, session: &Session<'_>) -> Vec<(u16, Position)> {
    let resumed = log.resume_state(session);
    resumed.exchanges.iter().map(|known| (known.packet_id, known.message.expect("a message"))).collect()
}

/// Returns a log with three queued messages, and the claims before and after a takeover. The previous node has
/// reported the last two messages under the identifiers 1 and 2, too late for the new connection to know.
fn with_late_report(rule: UpgradeRule) -> (TestLog, [Session<'static>; 2], [Position; 3]) {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::AtLeastOnce);
    ["1", "2", "3"].iter().for_each(|payload| _ = log.publish("a", payload));
    let positions = [0, 1, 2].map(|index| log.queued(&before)[index].position);
    log.request(A, record(before, 9, positions[0], QoS::ExactlyOnce));
    let after = log.claim(B, claim("c"));
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    log.apply_as_leader(LogCommand::Enable(rule));
    log.request(A, record(before, 1, positions[1], QoS::AtLeastOnce));
    log.request(A, record(before, 2, positions[2], QoS::AtLeastOnce));
    (log, [before, after], positions)
}

/// A position that stands for any other message.
const OTHER: Position = Position(1);

/// Recorded messages are resent before queued ones, so the third message would overtake the second.
#[test]
fn an_unacknowledged_message_stays_in_flight_when_its_identifier_is_reused() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let (mut log, [_, session], [one, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
        log.request(B, record(session, 1, OTHER, qos));
        assert_eq!(recorded(&log, &session), [(9, one), (3, two), (2, three), (1, OTHER)]);
    }
}

#[test]
fn a_copy_survives_the_reuse_of_its_identifier() {
    let (mut log, [before, session], [_, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
    log.request(A, copy(before, two));
    log.finish(session, three, &[]);
    log.request(B, record(session, 1, OTHER, QoS::AtLeastOnce));
    assert!(stored_copy(&log, &session, two).is_some());
}

#[test]
fn a_copy_waits_for_an_identifier_while_all_are_in_use() {
    let (mut log, [before, session], [_, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
    log.request(A, copy(before, two));
    log.finish(session, three, &[]);
    let other = |packet_id: u16| Position(three.0 + u64::from(packet_id));
    let exchange =
        |packet_id| InFlightMessage { packet_id, message: Some(other(packet_id)), is_at_least_once: true };
    let exchanges = (1..=u16::MAX).map(exchange).collect();
    assert_eq!(log.request(B, LogCommand::Sent { session, exchanges }), Outcome::Done);
    assert_eq!(recorded(&log, &session).len(), usize::from(u16::MAX));
    log.finish(session, three, &[other(7)]);
    assert_eq!(recorded(&log, &session)[0], (7, two));
    assert!(stored_copy(&log, &session, two).is_some());
}

#[test]
fn a_late_report_keeps_a_message_whose_identifier_is_taken() {
    let (mut log, [before, session], [one, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
    log.publish("a", "4");
    let four = log.queued(&session)[3].position;
    log.request(A, record(before, 9, four, QoS::AtLeastOnce));
    assert_eq!(recorded(&log, &session), [(9, one), (1, two), (2, three), (3, four)]);
}

fn complete(session: Session<'_>, packet_id: u16) -> LogCommand<'_> {
    LogCommand::Progress { session, floor: Position::START, finished: Vec::new(), completed: vec![packet_id] }
}

#[test]
fn a_repeated_pubcomp_does_not_end_a_qos_1_exchange() {
    let (mut log, [_, session], [one, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
    log.request(B, complete(session, 1));
    assert_eq!(recorded(&log, &session), [(9, one), (1, two), (2, three)]);
}

#[test]
fn a_message_that_is_gone_or_recorded_again_gets_no_other_identifier() {
    let (mut log, [_, session], [one, two, three]) = with_late_report(UpgradeRule::CompleteDelivery);
    log.request(B, record(session, 1, two, QoS::AtLeastOnce));
    log.request(B, record(session, 5, Position(three.0 + 1), QoS::AtLeastOnce));
    log.request(B, record(session, 5, OTHER, QoS::AtLeastOnce));
    assert_eq!(recorded(&log, &session), [(9, one), (2, three), (1, two), (5, OTHER)]);
}

#[test]
fn a_reused_identifier_ends_its_exchange_until_the_upgrade_is_final() {
    let (mut log, [_, session], [one, ..]) = with_late_report(UpgradeRule::Ordering);
    log.request(B, record(session, 1, OTHER, QoS::AtLeastOnce));
    log.request(B, complete(session, 2));
    assert_eq!(recorded(&log, &session), [(9, one), (1, OTHER)]);
}
