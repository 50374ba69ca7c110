//! Administrative queries and deletion of sessions and retained messages.

use revoq_message_log::query::{Backlog, Subscribed};
use revoq_message_log::{Claim, Client, Command, Discard, Effect, Outcome, Position, query};
use revoq_mqtt::QoS;

use crate::rig::*;

fn discard(id: &str, number: Position, disconnects: bool) -> Command<'_> {
    Command::Discard(Discard::Session { client: client(id), number, disconnects })
}

fn backlog(rig: &Rig, session: Position, most: (usize, u64)) -> Backlog {
    query::backlog(&rig.store, ("t", session), most).expect("the read succeeds")
}

#[test]
fn queries_report_the_subscriptions_and_backlog_of_a_session() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a/#", QoS::AtLeastOnce);
    rig.subscribe(session, "+/b", QoS::ExactlyOnce);
    rig.subscribe(session, "never", QoS::AtMostOnce);
    assert_eq!(backlog(&rig, session.number, (9, 999)), Backlog::default());
    let subscribed = query::subscribed(&rig.store, "t", session.number).expect("the read succeeds");
    let of = |filter: &str, qos| Subscribed { filter: filter.to_owned(), qos, is_mapped: false };
    assert_eq!(subscribed, [of("+/b", 2), of("a/#", 1), of("never", 0)]);

    let messages = [5, 7, 9].map(|at| received(at, "a/b", (QoS::AtLeastOnce, false), "12345", None));
    messages.iter().for_each(|message| _ = rig.publish_as(message));
    let bytes = messages[0].len() as u64;
    let all = Backlog { messages: 3, bytes: 3 * bytes, oldest: Some(5), has_more: false };
    assert_eq!(backlog(&rig, session.number, (99, 999)), all, "each message counts once");
    let first = Backlog { messages: 1, bytes, has_more: true, ..all };
    assert_eq!(backlog(&rig, session.number, (99, 1)), first);
    assert_eq!(backlog(&rig, session.number, (1, 999)), first);
    let second = rig.waiting(&session)[1].position;
    rig.finish(session, Position::START, &[second]);
    assert_eq!(backlog(&rig, session.number, (99, 999)), Backlog { messages: 2, bytes: 2 * bytes, ..all });
}

#[test]
fn a_session_records_when_its_client_went_offline() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let kept = |rig: &Rig, id| query::kept(&rig.store, &client(id)).expect("the read succeeds");
    let connected = kept(&rig, "c").expect("the session is persistent");
    assert_eq!((connected.holder, connected.away, connected.ends), (Some(A), None, None));
    rig.time += 5_000;
    let time = rig.time;
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    let away = kept(&rig, "c").expect("the session is persistent");
    assert_eq!((away.holder, away.away, away.ends), (None, Some(time), Some(time + 100_000)));
    rig.claim(B, claim("c"));
    assert_eq!(kept(&rig, "c").and_then(|kept| kept.away), None);
    rig.claim(A, Claim { expiry_s: 0, ..claim("passing") });
    assert_eq!(kept(&rig, "passing"), None, "a clean session is not persistent");
}

#[test]
fn sessions_are_found_by_their_client_id_alone() {
    let mut rig = Rig::new();
    let mut expected = Vec::new();
    for number in 0..40 {
        let device = if number == 0 { String::new() } else { format!("d{number:02}") };
        let ids: Vec<String> = match number {
            // More than one page of sessions, sorted either before or after the one searched for.
            7 | 8 => {
                (0..1100).map(|other| format!("{}{other}", if number == 7 { 'a' } else { 'z' })).collect()
            }
            _ => vec!["other".to_owned()],
        };
        let has_one = number % 3 != 1 || number == 7;
        let ids = ids.iter().map(String::as_str).chain(has_one.then_some("c"));
        let claims = ids.map(|id| Claim { client: Client { tenant: "t", device: &device, id }, ..claim(id) });
        rig.send(A, &claims.map(Command::Claim).collect::<Vec<_>>());
        expected.extend(has_one.then(|| device.clone()));
    }
    for (limit, looks) in [(1, 10_000), (4, 10_000), (99, 1), (99, 10_000)] {
        let (mut found, mut after) = (Vec::new(), None::<String>);
        loop {
            let part = query::devices_with(&rig.store, "t", "c", after.as_deref(), (limit, &mut { looks }));
            let (devices, next) = part.expect("the read succeeds");
            assert!(devices.len() <= limit);
            found.extend(devices);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, expected, "page size {limit}, scan budget {looks}");
    }
}

#[test]
fn deleting_a_session_deletes_its_queued_messages() {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    let mut rig = Rig::new();
    let session = rig.claim(A, Claim { will: will(&words, 50), ..claim("c") });
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    assert_eq!(rig.lead(discard("c", session.number, false)), Outcome::TakenOver, "still connected");
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    rig.publish("a", "one");
    assert_eq!(rig.lead(discard("c", Position(1), false)), Outcome::Done, "another session number");
    assert_eq!((rig.sums().sessions, rig.sums().queued), (1, 1));
    assert_eq!(rig.lead(discard("c", session.number, false)), Outcome::Done);
    assert_eq!(rig.wills(), ["gone"], "the will fires when the session ends");
    rig.sweep("t");
    assert_eq!((rig.sums().sessions, rig.sums().queued, rig.tables("t").as_str()), (0, 0, "AX"));
}

#[test]
fn deleting_a_connected_session_ends_its_connection() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    assert_eq!(rig.lead(discard("c", session.number, true)), Outcome::Done);
    assert_eq!(rig.news, [Effect::TakenOver { from: A, claim: session.claim }]);
    assert_eq!(rig.finish(session, Position::START, &[]), Outcome::TakenOver);
    assert_eq!(rig.ask(A, Command::Detach(detach(client("c"), &session))), Outcome::TakenOver);
    assert_eq!(rig.ask(A, discard("c", session.number, true)), Outcome::Unknown, "not a node command");
}

#[test]
fn deleting_retained_messages_spares_those_published_later() {
    let mut rig = Rig::new();
    for topic in ["a/1", "a/2", "a/3", "b"] {
        rig.publish_as(&received(7, topic, (QoS::ExactlyOnce, true), topic, None));
    }
    let until = Position::end_of(rig.index);
    rig.publish_as(&message("a/2", QoS::AtMostOnce, true, "new"));
    let topics = vec!["a/1", "a/2", "a/3", "none"];
    let discard = Command::Discard(Discard::Retained { tenant: "t", topics, until });
    assert_eq!(rig.lead(discard), Outcome::Done);
    let filter = "#".parse().expect("a filter");
    let (left, _) = query::retained(&rig.store, "t", &filter, None, 9).expect("the read succeeds");
    let content = |retained: &query::Retained| retained.content().expect("the message is valid");
    assert_eq!(left.iter().map(|one| one.topic.to_string()).collect::<Vec<_>>(), ["a/2", "b"]);
    assert_eq!(content(&left[0]).payload, "new");
    assert_eq!(content(&left[1]), query::Content { received: 7, qos: 2, payload: "b".into() });
    assert_eq!(rig.sums().retained, 2);
}

#[test]
fn deleting_a_tenant_removes_all_its_rows() {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    let mut rig = Rig::new();
    let ids: Vec<String> = (0..700).map(|number| number.to_string()).collect();
    let claims = ids.iter().map(|id| Command::Claim(Claim { will: will(&words, 0), ..claim(id) }));
    rig.send(A, &claims.collect::<Vec<_>>());
    let session = rig.claim(A, claim("reader"));
    rig.subscribe(session, "#", QoS::AtLeastOnce);
    for topic in 0..700 {
        rig.publish_as(&message(&topic.to_string(), QoS::AtLeastOnce, true, "kept"));
    }
    let until = Position::end_of(rig.index);
    let forget = || Command::Discard(Discard::Tenant { tenant: "t", until });
    let mut steps = 1;
    while rig.lead(forget()) == Outcome::More {
        steps += 1;
    }
    assert!(steps > 2, "deletion takes several steps");
    assert_eq!((rig.tables("t"), rig.wills()), (String::new(), Vec::new()), "no rows and no wills");
    assert_eq!(query::processes(&rig.store), Ok(Vec::new()));

    // A new tenant with the same name.
    let other = rig.claim(A, claim("c"));
    rig.publish_as(&message("a", QoS::AtLeastOnce, true, "new"));
    assert_eq!(rig.lead(forget()), Outcome::Done);
    assert_eq!((rig.sums().sessions, rig.sums().retained), (1, 1));
    rig.ask(A, Command::Detach(detach(client("c"), &other)));
}
