//! Administrative queries and deletion of sessions and retained messages.

use revoq_message_log::query::{SessionBacklog, SubscriptionInfo};
use revoq_message_log::{
    ClaimCommand, Client, DiscardTarget, Effect, LogCommand, Outcome, Position, SessionRef, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

fn discard(id: &str, number: Position, disconnects: bool) -> LogCommand<'_> {
    LogCommand::Discard(DiscardTarget::Session { client: client(id), number, disconnects })
}

fn backlog(log: &TestLog, session: Position, messages_max: usize, bytes_max: u64) -> SessionBacklog {
    let session = SessionRef { tenant: "t", number: session };
    query::backlog(&log.store, session, messages_max, bytes_max).expect("the read succeeds")
}

#[test]
fn queries_report_the_subscriptions_and_backlog_of_a_session() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a/#", QoS::AtLeastOnce);
    log.subscribe(session, "+/b", QoS::ExactlyOnce);
    log.subscribe(session, "never", QoS::AtMostOnce);
    assert_eq!(backlog(&log, session.number, 9, 999), SessionBacklog::default());
    let subscribed = query::subscription_infos(&log.store, "t", session.number).expect("the read succeeds");
    let of = |filter: &str, qos| SubscriptionInfo { filter: filter.to_owned(), qos, is_mapped: false };
    assert_eq!(subscribed, [of("+/b", 2), of("a/#", 1), of("never", 0)]);

    let messages = [5, 7, 9].map(|at| received(at, "a/b", QoS::AtLeastOnce, false, "12345", None));
    messages.iter().for_each(|message| _ = log.publish_as(message));
    let bytes = messages[0].len() as u64;
    let all = SessionBacklog { messages: 3, bytes: 3 * bytes, oldest: Some(5), has_more: false };
    assert_eq!(backlog(&log, session.number, 99, 999), all, "each message counts once");
    let first = SessionBacklog { messages: 1, bytes, has_more: true, ..all };
    assert_eq!(backlog(&log, session.number, 99, 1), first);
    assert_eq!(backlog(&log, session.number, 1, 999), first);
    let second = log.queued(&session)[1].position;
    log.finish(session, Position::START, &[second]);
    assert_eq!(
        backlog(&log, session.number, 99, 999),
        SessionBacklog { messages: 2, bytes: 2 * bytes, ..all }
    );
}

#[test]
fn a_session_records_when_its_client_went_offline() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let persistent =
        |log: &TestLog, id| query::persistent_session(&log.store, &client(id)).expect("the read succeeds");
    let connected = persistent(&log, "c").expect("the session is persistent");
    assert_eq!((connected.holder, connected.offline_since, connected.expires_at), (Some(A), None, None));
    log.time += 5_000;
    let time = log.time;
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    let offline = persistent(&log, "c").expect("the session is persistent");
    assert_eq!(
        (offline.holder, offline.offline_since, offline.expires_at),
        (None, Some(time), Some(time + 100_000))
    );
    log.claim(B, claim("c"));
    assert_eq!(persistent(&log, "c").and_then(|persistent| persistent.offline_since), None);
    log.claim(A, ClaimCommand { expiry_s: 0, ..claim("passing") });
    assert_eq!(persistent(&log, "passing"), None, "a clean session is not persistent");
}

#[test]
fn sessions_are_found_by_their_client_id_alone() {
    let mut log = TestLog::new();
    let mut expected = Vec::new();
    for number in 0..40 {
        let device = if number == 0 { String::new() } else { format!("d{number:02}") };
        let ids: Vec<String> = match number {
            // More than one page of sessions, sorted either before or after the session that is searched for.
            7 | 8 => {
                (0..1100).map(|other| format!("{}{other}", if number == 7 { 'a' } else { 'z' })).collect()
            }
            _ => vec!["other".to_owned()],
        };
        let has_one = number % 3 != 1 || number == 7;
        let ids = ids.iter().map(String::as_str).chain(has_one.then_some("c"));
        let claims =
            ids.map(|id| ClaimCommand { client: Client { tenant: "t", device: &device, id }, ..claim(id) });
        log.send(A, &claims.map(LogCommand::Claim).collect::<Vec<_>>());
        expected.extend(has_one.then(|| device.clone()));
    }
    for (limit, scan_budget) in [(1, 10_000), (4, 10_000), (99, 1), (99, 10_000)] {
        let mut found = Vec::new();
        let mut after = None::<String>;
        loop {
            let part = query::devices_with_client_id(&log.store, "t", "c", after.as_deref(), limit, &mut {
                scan_budget
            });
            let (devices, next) = part.expect("the read succeeds");
            assert!(devices.len() <= limit);
            found.extend(devices);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, expected, "page size {limit}, scan budget {scan_budget}");
    }
}

#[test]
fn deleting_a_session_deletes_its_queued_messages() {
    let will_bytes = will_message();
    let mut log = TestLog::new();
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, 50), ..claim("c") });
    log.subscribe(session, "a", QoS::AtLeastOnce);
    assert_eq!(
        log.apply_as_leader(discard("c", session.number, false)),
        Outcome::TakenOver,
        "still connected"
    );
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    log.publish("a", "one");
    assert_eq!(
        log.apply_as_leader(discard("c", Position(1), false)),
        Outcome::Done,
        "another session number"
    );
    assert_eq!((log.usage().sessions, log.usage().queued), (1, 1));
    assert_eq!(log.apply_as_leader(discard("c", session.number, false)), Outcome::Done);
    assert_eq!(log.wills(), ["gone"], "the will fires when the session ends");
    log.sweep("t");
    assert_eq!((log.usage().sessions, log.usage().queued, log.tables("t").as_str()), (0, 0, "AX"));
}

#[test]
fn deleting_a_connected_session_ends_its_connection() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    assert_eq!(log.apply_as_leader(discard("c", session.number, true)), Outcome::Done);
    assert_eq!(log.effects, [Effect::TakenOver { from: A, claim: session.claim }]);
    assert_eq!(log.finish(session, Position::START, &[]), Outcome::TakenOver);
    assert_eq!(log.request(A, LogCommand::Detach(detach(client("c"), &session))), Outcome::TakenOver);
    assert_eq!(log.request(A, discard("c", session.number, true)), Outcome::Unknown, "not a node command");
}

#[test]
fn deleting_retained_messages_spares_those_published_later() {
    let mut log = TestLog::new();
    for topic in ["a/1", "a/2", "a/3", "b"] {
        log.publish_as(&received(7, topic, QoS::ExactlyOnce, true, topic, None));
    }
    let until = Position::end_of(log.index);
    log.publish_as(&message("a/2", QoS::AtMostOnce, true, "new"));
    let topics = vec!["a/1", "a/2", "a/3", "none"];
    let discard = LogCommand::Discard(DiscardTarget::Retained { tenant: "t", topics, until });
    assert_eq!(log.apply_as_leader(discard), Outcome::Done);
    let filter = "#".parse().expect("a filter");
    let (left, _) = query::retained(&log.store, "t", &filter, None, 9).expect("the read succeeds");
    let content = |retained: &query::StoredRetainedMessage| retained.content().expect("the message is valid");
    assert_eq!(left.iter().map(|one| one.topic.to_string()).collect::<Vec<_>>(), ["a/2", "b"]);
    assert_eq!(content(&left[0]).payload, "new");
    assert_eq!(
        content(&left[1]),
        query::MessageContent { received: 7, qos: 2, payload: "b".into(), publisher: None }
    );
    assert_eq!(log.usage().retained, 2);
}

#[test]
fn deleting_a_tenant_removes_all_its_rows() {
    let will_bytes = will_message();
    let mut log = TestLog::new();
    let ids: Vec<String> = (0..700).map(|number| number.to_string()).collect();
    let claims =
        ids.iter().map(|id| LogCommand::Claim(ClaimCommand { will: will(&will_bytes, 0), ..claim(id) }));
    log.send(A, &claims.collect::<Vec<_>>());
    log.subscriber("reader", "#", QoS::AtLeastOnce);
    for topic in 0..700 {
        log.publish_as(&message(&topic.to_string(), QoS::AtLeastOnce, true, "kept"));
    }
    let until = Position::end_of(log.index);
    let forget = || LogCommand::Discard(DiscardTarget::Tenant { tenant: "t", until });
    let mut steps = 1;
    while log.apply_as_leader(forget()) == Outcome::More {
        steps += 1;
    }
    assert!(steps > 2, "deletion takes several steps");
    assert_eq!((log.tables("t"), log.wills()), (String::new(), Vec::new()), "no rows and no wills");
    assert_eq!(query::processes(&log.store), Ok(Vec::new()));

    // A new tenant with the same name.
    let other = log.claim(A, claim("c"));
    log.publish_as(&message("a", QoS::AtLeastOnce, true, "new"));
    assert_eq!(log.apply_as_leader(forget()), Outcome::Done);
    assert_eq!((log.usage().sessions, log.usage().retained), (1, 1));
    log.request(A, LogCommand::Detach(detach(client("c"), &other)));
}
