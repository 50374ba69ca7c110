//! Client ID ownership.

use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, Effect, InFlightMessage, LogCommand, Outcome, Position, Session,
    query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

fn is_present(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Claimed { is_present, .. } => is_present,
        other => panic!("the claim failed: {other:?}"),
    }
}

#[test]
fn a_session_resumes_on_the_node_that_claims_it() {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.publish("a", "one");
    let after = log.claim(B, claim("c"));
    assert_eq!(log.effects, [Effect::TakenOver { from: A, claim: before.claim }]);
    assert_eq!(after.number, before.number);
    assert_eq!(log.read(&after), "one");
    let stored = log.session("c").expect("the session exists");
    assert_eq!((stored.holder, stored.claim, stored.expires_at), (Some(B), after.claim, None));
    assert_eq!(query::processes(&log.store), Ok(vec![B]));
}

#[test]
fn a_clean_start_ends_the_previous_session() {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.publish("a", "one");
    let after = log.claim(A, ClaimCommand { clean_start: true, ..claim("c") });
    assert_ne!(after.number, before.number);
    assert_eq!(log.read(&after), "");
    log.sweep("t");
    assert_eq!(log.tables("t"), "APSX", "no row of the previous session remains");
}

#[test]
fn a_clean_session_ends_with_its_connection() {
    let mut log = TestLog::new();
    let transient = ClaimCommand { expiry_s: 0, ..claim("c") };
    let session = log.claim(A, transient.clone());
    assert!(!is_present(log.request(B, LogCommand::Claim(transient))), "a takeover does not resume it");
    let stale = DetachCommand { expiry_s: 0, ..detach(client("c"), &session) };
    assert_eq!(log.request(A, LogCommand::Detach(stale)), Outcome::TakenOver);
    let stored = log.session("c").expect("the session exists");
    let session = Session { claim: stored.claim, ..session };
    log.request(B, LogCommand::Detach(DetachCommand { expiry_s: 0, ..detach(client("c"), &session) }));
    assert_eq!(log.tables("t"), "A");
}

#[test]
fn a_client_id_is_scoped_to_its_device() {
    let mut log = TestLog::new();
    let of = |tenant, device| ClaimCommand { client: Client { tenant, device, id: "c" }, ..claim("c") };
    for claim in [of("t", "d"), of("t", "e"), of("t", ""), of("u", "d")] {
        assert!(!is_present(log.request(A, LogCommand::Claim(claim))));
        assert_eq!(log.effects, []);
    }
    assert_eq!(log.usage().sessions, 3);
    assert_eq!(query::tenants(&log.store), Ok(vec!["t".to_owned(), "u".to_owned()]));
}

#[test]
fn commands_from_a_previous_holder_change_nothing() {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::ExactlyOnce);
    log.publish("a", "one");
    let after = log.claim(B, claim("c"));
    let one = log.queued(&after)[0].position;
    let will_bytes = message("a", QoS::AtLeastOnce, true, "late");
    let terms = terms(QoS::AtLeastOnce);
    let publish = |packet_id| {
        LogCommand::Publish(revoq_message_log::PublishCommand {
            session: Some(before),
            packet_id,
            ..plain_publish(&will_bytes)
        })
    };
    let subscribe =
        revoq_message_log::SubscribeCommand { session: before, filter: "b", terms: &terms, group: None };
    log.finish(after, Position::START, &[]);
    let rows = log.store.clone();
    for command in [
        LogCommand::Detach(detach(client("c"), &before)),
        LogCommand::Subscribe(subscribe),
        LogCommand::Unsubscribe { session: before, filter: "a" },
        publish(0),
        publish(7),
        LogCommand::ReleasePacketId { session: before, packet_id: 7 },
        LogCommand::Sent { session: before, exchanges: Vec::new() },
        LogCommand::Received { session: before, packet_ids: vec![1] },
        LogCommand::Progress { session: before, floor: one, finished: vec![one], completed: Vec::new() },
    ] {
        assert_eq!(log.request(A, command.clone()), Outcome::TakenOver, "{command:?}");
    }
    let but_commands = |(key, _): &(&[u8], &[u8])| !key.starts_with(b"\0N");
    assert!(log.store.rows().filter(but_commands).eq(rows.rows().filter(but_commands)));
}

/// The previous node may report its client's progress until the new connection sends its first report.
#[test]
fn a_final_report_is_accepted_after_a_takeover() {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::ExactlyOnce);
    ["one", "two", "three"].iter().for_each(|payload| _ = log.publish("a", payload));
    let after = log.claim(B, claim("c"));
    let waiting: Vec<Position> = log.queued(&after).iter().map(|waiting| waiting.position).collect();
    let exchange = |packet_id, message, is_at_least_once| {
        vec![InFlightMessage { packet_id, message: Some(message), is_at_least_once }]
    };
    let sent = |exchanges| LogCommand::Sent { session: before, exchanges };
    assert_eq!(log.finish(before, Position::START, &waiting[..1]), Outcome::Done);
    assert_eq!(log.request(A, sent(exchange(7, waiting[1], true))), Outcome::Done);
    assert_eq!(log.request(A, sent(exchange(8, waiting[2], false))), Outcome::TakenOver, "QoS 2 is rejected");
    assert_eq!(log.request(A, LogCommand::Detach(detach(client("c"), &before))), Outcome::TakenOver);
    assert_eq!(log.effects, [Effect::Parted(before.claim)]);
    assert_eq!(log.read(&after), "two three");
    let resumed = log.resume_state(&after);
    assert_eq!(resumed.exchanges, exchange(7, waiting[1], true));
}

/// The new connection may have read the session before the final report, and resent QoS 2 messages. Only that
/// connection knows when the client has received them, and when their identifiers are free.
#[test]
fn a_final_report_does_not_end_qos_2_exchanges() {
    let mut log = TestLog::new();
    let before = log.subscriber("c", "a", QoS::ExactlyOnce);
    ["one", "two", "three"].iter().for_each(|payload| _ = log.publish("a", payload));
    let [one, two, three] =
        log.queued(&before).iter().map(|waiting| waiting.position).collect::<Vec<_>>()[..]
    else {
        panic!("expected three queued messages");
    };
    let exchange = |packet_id, message, is_at_least_once| InFlightMessage {
        packet_id,
        message: Some(message),
        is_at_least_once,
    };
    let sent = vec![exchange(1, one, false), exchange(2, two, false)];
    assert_eq!(log.request(A, LogCommand::Sent { session: before, exchanges: sent.clone() }), Outcome::Done);
    let after = log.claim(B, claim("c"));

    let late = LogCommand::Progress {
        session: before,
        floor: Position::START,
        finished: vec![two],
        completed: vec![1, 2],
    };
    assert_eq!(log.request(A, late), Outcome::Done);
    let late = LogCommand::Sent { session: before, exchanges: vec![exchange(2, three, true)] };
    assert_eq!(log.request(A, late), Outcome::Done);
    let resumed = log.resume_state(&after);
    assert_eq!(resumed.exchanges, sent);
    assert_eq!(
        log.request(B, LogCommand::Received { session: after, packet_ids: vec![1, 2] }),
        Outcome::Done
    );
    assert_eq!(log.read(&after), "three");
}

/// Covers each combination of will delay and Clean Start. The previous node never
/// reports how its connection ended.
#[test]
fn a_takeover_publishes_the_will_unless_it_is_delayed_and_the_session_resumes() {
    let will_bytes = will_message();
    for (delay_s, clean_start, expected) in
        [(0, false, "gone"), (0, true, "gone"), (9, false, ""), (9, true, "gone")]
    {
        let mut log = TestLog::new();
        let reader = log.subscriber("reader", "w", QoS::AtLeastOnce);
        log.claim(A, ClaimCommand { will: will(&will_bytes, delay_s), ..claim("c") });
        log.claim(B, ClaimCommand { clean_start, ..claim("c") });
        assert_eq!(log.wills(), [""; 0], "the client may have disconnected cleanly");
        log.tick(1);
        assert_eq!(log.wills().concat(), expected, "delay {delay_s}, clean start {clean_start}");
        log.tick(1000);
        assert_eq!(log.read(&reader), expected, "the will is published at most once");
    }
}

/// After a takeover, the previous node reports how its connection ended, either within a second or later.
#[test]
fn a_clean_disconnect_reported_soon_after_a_takeover_discards_the_will() {
    let will_bytes = will_message();
    for (is_in_time, is_will_void, expected) in [
        (true, true, ["", ""]),
        (true, false, ["gone", ""]),
        (false, true, ["gone", ""]),
        (false, false, ["gone", ""]),
    ] {
        let mut log = TestLog::new();
        let before = log.claim(A, ClaimCommand { will: will(&will_bytes, 0), ..claim("c") });
        log.claim(B, ClaimCommand { clean_start: true, ..claim("c") });
        let wills = [is_in_time, !is_in_time].map(|is_reported| {
            if is_reported {
                let detach = DetachCommand { is_will_void, ..detach(client("c"), &before) };
                assert_eq!(log.request(A, LogCommand::Detach(detach)), Outcome::TakenOver);
            } else {
                log.tick(1);
            }
            log.wills().concat()
        });
        assert_eq!(wills, expected, "in time: {is_in_time}, void: {is_will_void}");
    }
}

#[test]
fn a_claim_applies_an_overdue_will_delay_or_session_expiry() {
    let will_bytes = will_message();
    let mut log = TestLog::new();
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, 10), ..claim("c") });
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    log.time += 10_000;
    // No tick has processed the due timers yet.
    assert!(is_present(log.request(A, LogCommand::Claim(claim("c")))));
    assert_eq!(log.wills(), ["gone"]);
    let stored = log.session("c").expect("the session exists");
    log.request(A, LogCommand::Detach(detach(client("c"), &Session { claim: stored.claim, ..session })));
    log.time += 100_000;
    assert!(!is_present(log.request(A, LogCommand::Claim(claim("c")))));
}

#[test]
fn the_number_of_sessions_is_limited() {
    let mut log = TestLog::new();
    log.limits.sessions = 2;
    log.claim(A, claim("one"));
    log.claim(A, claim("two"));
    assert_eq!(log.request(A, LogCommand::Claim(claim("three"))), Outcome::Full);
    assert!(is_present(log.request(A, LogCommand::Claim(claim("one")))));
    assert!(!is_present(
        log.request(A, LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("two") }))
    ));
    assert_eq!(log.usage().sessions, 2);
}

/// One client connects twice to the same node, and both responses are lost.
#[test]
fn a_resent_claim_is_not_mistaken_for_a_later_one() {
    let mut log = TestLog::new();
    let both = [LogCommand::Claim(claim("c")), LogCommand::Claim(claim("c"))];
    let first = log.send(A, &both);
    let Outcome::Claimed { claim: latest, .. } = first[1] else { panic!("{first:?}") };
    assert_eq!(log.send_as(A, 1, &both), [Outcome::TakenOver, first[1]]);
    assert!(latest > Position::START);
}

#[test]
fn a_claim_past_its_deadline_takes_over_no_connection() {
    let mut log = TestLog::new();
    let holder = log.claim(B, claim("c"));
    let late = ClaimCommand { until: Some(log.time - 1), ..claim("c") };
    assert_eq!(log.request(A, LogCommand::Claim(late)), Outcome::TakenOver);
    assert_eq!(log.effects, []);
    assert_eq!(
        log.request(B, LogCommand::Detach(detach(client("c"), &holder))),
        Outcome::Done,
        "the first connection still owns the client ID"
    );
    let in_time = ClaimCommand { until: Some(log.time), ..claim("c") };
    assert!(is_present(log.request(A, LogCommand::Claim(in_time))));
}

#[test]
fn a_process_that_was_marked_lost_reattaches_its_clients() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("1"));
    let two = log.claim(A, claim("2"));
    let brief = log.claim(A, ClaimCommand { expiry_s: 0, ..claim("brief") });
    assert_eq!(log.apply_as_leader(LogCommand::ProcessLost(A)), Outcome::Done);
    log.claim(B, claim("2"));
    let reattach =
        |id, session: &Session<'_>| LogCommand::Reattach { client: client(id), claim: session.claim };
    assert_eq!(log.request(A, reattach("1", &one)), Outcome::Done);
    assert_eq!(log.request(A, reattach("2", &two)), Outcome::TakenOver);
    assert_eq!(log.request(A, reattach("brief", &brief)), Outcome::Unknown, "the session has ended");
    let mut held = Vec::new();
    let each = |claim| {
        held.push(claim);
        true
    };
    query::claims(&log.store, &A, each).expect("the read succeeds");
    assert_eq!(held, [one.claim]);
    log.tick(200);
    assert!(log.session("1").is_some(), "not expired");
    assert_eq!(log.request(A, LogCommand::Detach(detach(client("1"), &one))), Outcome::Done);
}
