//! Client ID ownership.

use revoq_message_log::{
    Claim, Client, Command, Detach, Effect, Exchange, Outcome, Position, Session, query,
};
use revoq_mqtt::QoS;

use crate::rig::*;

/// A QoS 1 will message with the topic `w`.
fn last_words() -> Vec<u8> {
    message("w", QoS::AtLeastOnce, false, "gone")
}

fn is_present(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Claimed { is_present, .. } => is_present,
        other => panic!("the claim failed: {other:?}"),
    }
}

#[test]
fn a_session_resumes_on_the_node_that_claims_it() {
    let mut rig = Rig::new();
    let before = rig.claim(A, claim("c"));
    rig.subscribe(before, "a", QoS::AtLeastOnce);
    rig.publish("a", "one");
    let after = rig.claim(B, claim("c"));
    assert_eq!(rig.news, [Effect::TakenOver { from: A, claim: before.claim }]);
    assert_eq!(after.number, before.number);
    assert_eq!(rig.read(&after), "one");
    let stored = query::session(&rig.store, &client("c")).expect("the read succeeds").expect("the session exists");
    assert_eq!((stored.holder, stored.claim, stored.ends), (Some(B), after.claim, None));
    assert_eq!(query::processes(&rig.store), Ok(vec![B]));
}

#[test]
fn a_clean_start_ends_the_previous_session() {
    let mut rig = Rig::new();
    let before = rig.claim(A, claim("c"));
    rig.subscribe(before, "a", QoS::AtLeastOnce);
    rig.publish("a", "one");
    let after = rig.claim(A, Claim { clean_start: true, ..claim("c") });
    assert_ne!(after.number, before.number);
    assert_eq!(rig.read(&after), "");
    rig.sweep("t");
    assert_eq!(rig.tables("t"), "APSX", "no row of the previous session remains");
}

#[test]
fn a_clean_session_ends_with_its_connection() {
    let mut rig = Rig::new();
    let transient = Claim { expiry_s: 0, ..claim("c") };
    let session = rig.claim(A, transient.clone());
    assert!(!is_present(rig.ask(B, Command::Claim(transient))), "a takeover does not resume it");
    let stale = Detach { expiry_s: 0, ..detach(client("c"), &session) };
    assert_eq!(rig.ask(A, Command::Detach(stale)), Outcome::TakenOver);
    let stored = query::session(&rig.store, &client("c")).expect("the read succeeds").expect("the session exists");
    let session = Session { claim: stored.claim, ..session };
    rig.ask(B, Command::Detach(Detach { expiry_s: 0, ..detach(client("c"), &session) }));
    assert_eq!(rig.tables("t"), "A");
}

#[test]
fn a_client_id_is_scoped_to_its_device() {
    let mut rig = Rig::new();
    let of = |tenant, device| Claim { client: Client { tenant, device, id: "c" }, ..claim("c") };
    for claim in [of("t", "d"), of("t", "e"), of("t", ""), of("u", "d")] {
        assert!(!is_present(rig.ask(A, Command::Claim(claim))));
        assert_eq!(rig.news, []);
    }
    assert_eq!(rig.sums().sessions, 3);
    assert_eq!(query::tenants(&rig.store), Ok(vec!["t".to_owned(), "u".to_owned()]));
}

#[test]
fn commands_from_a_previous_holder_change_nothing() {
    let mut rig = Rig::new();
    let before = rig.claim(A, claim("c"));
    rig.subscribe(before, "a", QoS::ExactlyOnce);
    rig.publish("a", "one");
    let after = rig.claim(B, claim("c"));
    let one = rig.waiting(&after)[0].position;
    let (words, terms) = (message("a", QoS::AtLeastOnce, true, "late"), terms(QoS::AtLeastOnce));
    let publish = |packet_id| {
        Command::Publish(revoq_message_log::Publish {
            tenant: "t",
            session: Some(before),
            packet_id,
            message: &words,
            groups: Vec::new(),
        })
    };
    let subscribe = revoq_message_log::Subscribe { session: before, filter: "b", terms: &terms, group: None };
    rig.finish(after, Position::START, &[]);
    let rows = rig.store.clone();
    for command in [
        Command::Detach(detach(client("c"), &before)),
        Command::Subscribe(subscribe),
        Command::Unsubscribe { session: before, filter: "a" },
        publish(0),
        publish(7),
        Command::Forget { session: before, packet_id: 7 },
        Command::Sent { session: before, exchanges: Vec::new() },
        Command::Received { session: before, packet_ids: vec![1] },
        Command::Progress { session: before, floor: one, finished: vec![one], completed: Vec::new() },
    ] {
        assert_eq!(rig.ask(A, command.clone()), Outcome::TakenOver, "{command:?}");
    }
    let but_commands = |(key, _): &(&[u8], &[u8])| !key.starts_with(b"\0N");
    assert!(rig.store.rows().filter(but_commands).eq(rows.rows().filter(but_commands)));
}

/// The previous node may report its client's progress until the new connection sends its first report.
#[test]
fn a_final_report_is_accepted_after_a_takeover() {
    let mut rig = Rig::new();
    let before = rig.claim(A, claim("c"));
    rig.subscribe(before, "a", QoS::ExactlyOnce);
    ["one", "two", "three"].iter().for_each(|payload| _ = rig.publish("a", payload));
    let after = rig.claim(B, claim("c"));
    let waiting: Vec<Position> = rig.waiting(&after).iter().map(|waiting| waiting.position).collect();
    let exchange = |packet_id, message, is_at_least_once| {
        vec![Exchange { packet_id, message: Some(message), is_at_least_once }]
    };
    let sent = |exchanges| Command::Sent { session: before, exchanges };
    assert_eq!(rig.finish(before, Position::START, &waiting[..1]), Outcome::Done);
    assert_eq!(rig.ask(A, sent(exchange(7, waiting[1], true))), Outcome::Done);
    assert_eq!(rig.ask(A, sent(exchange(8, waiting[2], false))), Outcome::TakenOver, "QoS 2 is rejected");
    assert_eq!(rig.ask(A, Command::Detach(detach(client("c"), &before))), Outcome::TakenOver);
    assert_eq!(rig.news, [Effect::Parted(before.claim)]);
    assert_eq!(rig.read(&after), "two three");
    let resumed = query::resumed(&rig.store, "t", after.number).expect("the read succeeds");
    assert_eq!(resumed.exchanges, exchange(7, waiting[1], true));
}

/// The new connection may have read the session before the final report, and resent QoS 2 messages. Only that
/// connection knows when the client has received them, and when their identifiers are free.
#[test]
fn a_final_report_does_not_end_qos_2_exchanges() {
    let mut rig = Rig::new();
    let before = rig.claim(A, claim("c"));
    rig.subscribe(before, "a", QoS::ExactlyOnce);
    ["one", "two", "three"].iter().for_each(|payload| _ = rig.publish("a", payload));
    let [one, two, three] =
        rig.waiting(&before).iter().map(|waiting| waiting.position).collect::<Vec<_>>()[..]
    else {
        panic!("expected three queued messages");
    };
    let exchange = |packet_id, message, is_at_least_once| Exchange {
        packet_id,
        message: Some(message),
        is_at_least_once,
    };
    let sent = vec![exchange(1, one, false), exchange(2, two, false)];
    assert_eq!(rig.ask(A, Command::Sent { session: before, exchanges: sent.clone() }), Outcome::Done);
    let after = rig.claim(B, claim("c"));

    let late = Command::Progress {
        session: before,
        floor: Position::START,
        finished: vec![two],
        completed: vec![1, 2],
    };
    assert_eq!(rig.ask(A, late), Outcome::Done);
    let late = Command::Sent { session: before, exchanges: vec![exchange(2, three, true)] };
    assert_eq!(rig.ask(A, late), Outcome::Done);
    let resumed = query::resumed(&rig.store, "t", after.number).expect("the read succeeds");
    assert_eq!(resumed.exchanges, sent);
    assert_eq!(rig.ask(B, Command::Received { session: after, packet_ids: vec![1, 2] }), Outcome::Done);
    assert_eq!(rig.read(&after), "three");
}

/// Covers each combination of will delay and Clean Start. The previous node never
/// reports how its connection ended.
#[test]
fn a_takeover_publishes_the_will_unless_it_is_delayed_and_the_session_resumes() {
    let words = last_words();
    for (delay_s, clean_start, expected) in
        [(0, false, "gone"), (0, true, "gone"), (9, false, ""), (9, true, "gone")]
    {
        let mut rig = Rig::new();
        let reader = rig.claim(A, claim("reader"));
        rig.subscribe(reader, "w", QoS::AtLeastOnce);
        rig.claim(A, Claim { will: will(&words, delay_s), ..claim("c") });
        rig.claim(B, Claim { clean_start, ..claim("c") });
        assert_eq!(rig.wills(), [""; 0], "the client may have disconnected cleanly");
        rig.tick(1);
        assert_eq!(rig.wills().concat(), expected, "delay {delay_s}, clean start {clean_start}");
        rig.tick(1000);
        assert_eq!(rig.read(&reader), expected, "the will is published at most once");
    }
}

/// After a takeover, the previous node reports how its connection ended, either within a second or later.
#[test]
fn a_clean_disconnect_reported_soon_after_a_takeover_discards_the_will() {
    let words = last_words();
    for (is_in_time, is_will_void, expected) in [
        (true, true, ["", ""]),
        (true, false, ["gone", ""]),
        (false, true, ["gone", ""]),
        (false, false, ["gone", ""]),
    ] {
        let mut rig = Rig::new();
        let before = rig.claim(A, Claim { will: will(&words, 0), ..claim("c") });
        rig.claim(B, Claim { clean_start: true, ..claim("c") });
        let wills = [is_in_time, !is_in_time].map(|is_said| {
            if is_said {
                let detach = Detach { is_will_void, ..detach(client("c"), &before) };
                assert_eq!(rig.ask(A, Command::Detach(detach)), Outcome::TakenOver);
            } else {
                rig.tick(1);
            }
            rig.wills().concat()
        });
        assert_eq!(wills, expected, "in time: {is_in_time}, void: {is_will_void}");
    }
}

#[test]
fn a_claim_applies_an_overdue_will_delay_or_session_expiry() {
    let words = last_words();
    let mut rig = Rig::new();
    let session = rig.claim(A, Claim { will: will(&words, 10), ..claim("c") });
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    rig.time += 10_000;
    // No tick has processed the due timers yet.
    assert!(is_present(rig.ask(A, Command::Claim(claim("c")))));
    assert_eq!(rig.wills(), ["gone"]);
    let stored = query::session(&rig.store, &client("c")).expect("the read succeeds").expect("the session exists");
    rig.ask(A, Command::Detach(detach(client("c"), &Session { claim: stored.claim, ..session })));
    rig.time += 100_000;
    assert!(!is_present(rig.ask(A, Command::Claim(claim("c")))));
}

#[test]
fn the_number_of_sessions_is_limited() {
    let mut rig = Rig::new();
    rig.limits.sessions = 2;
    rig.claim(A, claim("one"));
    rig.claim(A, claim("two"));
    assert_eq!(rig.ask(A, Command::Claim(claim("three"))), Outcome::Full);
    assert!(is_present(rig.ask(A, Command::Claim(claim("one")))));
    assert!(!is_present(rig.ask(A, Command::Claim(Claim { clean_start: true, ..claim("two") }))));
    assert_eq!(rig.sums().sessions, 2);
}

/// One client connects twice to the same node, and both responses are lost.
#[test]
fn a_resent_claim_is_not_mistaken_for_a_later_one() {
    let mut rig = Rig::new();
    let both = [Command::Claim(claim("c")), Command::Claim(claim("c"))];
    let first = rig.send(A, &both);
    let Outcome::Claimed { claim: latest, .. } = first[1] else { panic!("{first:?}") };
    assert_eq!(rig.send_as(A, 1, &both), [Outcome::TakenOver, first[1]]);
    assert!(latest > Position::START);
}

#[test]
fn a_claim_past_its_deadline_takes_over_no_connection() {
    let mut rig = Rig::new();
    let holder = rig.claim(B, claim("c"));
    let late = Claim { until: Some(rig.time - 1), ..claim("c") };
    assert_eq!(rig.ask(A, Command::Claim(late)), Outcome::TakenOver);
    assert_eq!(rig.news, []);
    assert_eq!(
        rig.ask(B, Command::Detach(detach(client("c"), &holder))),
        Outcome::Done,
        "the first connection still owns the client ID"
    );
    let in_time = Claim { until: Some(rig.time), ..claim("c") };
    assert!(is_present(rig.ask(A, Command::Claim(in_time))));
}

#[test]
fn a_process_that_was_marked_lost_reattaches_its_clients() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("1")), rig.claim(A, claim("2")));
    let brief = rig.claim(A, Claim { expiry_s: 0, ..claim("brief") });
    assert_eq!(rig.lead(Command::Lost(A)), Outcome::Done);
    rig.claim(B, claim("2"));
    let give_back = |id, session: &Session<'_>| Command::Return { client: client(id), claim: session.claim };
    assert_eq!(rig.ask(A, give_back("1", &one)), Outcome::Done);
    assert_eq!(rig.ask(A, give_back("2", &two)), Outcome::TakenOver);
    assert_eq!(rig.ask(A, give_back("brief", &brief)), Outcome::Unknown, "the session has ended");
    let mut held = Vec::new();
    let each = |claim| {
        held.push(claim);
        true
    };
    query::claims(&rig.store, &A, each).expect("the read succeeds");
    assert_eq!(held, [one.claim]);
    rig.tick(200);
    assert!(query::session(&rig.store, &client("1")).expect("the read succeeds").is_some(), "not expired");
    assert_eq!(rig.ask(A, Command::Detach(detach(client("1"), &one))), Outcome::Done);
}
