//! Shared subscriptions whose members have persistent sessions.

use std::collections::BTreeSet;

use revoq_message_log::{
    ClaimCommand, Effect, InFlightMessage, LogCommand, Outcome, Position, PublishCommand,
    RemoveSharedCommand, Session, SharedPublishCommand, SubscribeCommand, UpgradeRule, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::random::SeededRng;

const FILTER: &str = "$share/workers/a";
const GROUP: u64 = 7;

fn join(log: &mut TestLog, session: Session<'_>) {
    let terms = terms(QoS::ExactlyOnce);
    let subscribe = SubscribeCommand { session, filter: FILTER, terms: &terms, group: Some(GROUP) };
    let outcome = log.request(A, LogCommand::Subscribe(subscribe));
    assert!(matches!(outcome, Outcome::Subscribed { filter: Some(_), .. }), "{outcome:?}");
}

fn publish(log: &mut TestLog, payload: &str) -> Outcome {
    let message = message("a", QoS::ExactlyOnce, false, payload);
    let groups = vec![GROUP];
    log.request(A, LogCommand::Publish(PublishCommand { groups, ..plain_publish(&message) }))
}

/// Disconnects the client.
fn disconnect(log: &mut TestLog, id: &str, session: &Session<'_>) {
    assert_eq!(log.request(A, LogCommand::Detach(detach(client(id), session))), Outcome::Done);
}

fn members(log: &TestLog) -> Option<(u32, u32)> {
    let known = log.effects.iter().rev().find_map(|effect| match effect {
        Effect::Members { filter, members, present, .. } if filter == FILTER => Some((*members, *present)),
        _ => None,
    });
    let mut stored = None;
    let each = |shared: query::SharedSubscription| {
        stored = Some((shared.members, shared.present));
        true
    };
    query::shared_subscriptions(&log.store, "t", each).expect("the read succeeds");
    if known.is_some() {
        assert_eq!(known.filter(|(members, _)| *members > 0), stored, "effects match the rows");
    }
    stored
}

#[test]
fn messages_are_distributed_round_robin() {
    let mut log = TestLog::new();
    let sessions = ["1", "2", "3"].map(|id| log.claim(A, claim(id)));
    for (session, expected) in sessions.iter().zip(1..) {
        join(&mut log, *session);
        assert_eq!(members(&log), Some((expected, expected)));
    }
    for payload in ["a", "b", "c", "d"] {
        assert_eq!(publish(&mut log, payload), Outcome::Published(true));
    }
    let mut read = sessions.map(|session| log.read(&session));
    read.sort();
    assert_eq!(read, ["a d", "b", "c"]);
    let other = message("a", QoS::AtLeastOnce, false, "for nobody else");
    let share =
        SharedPublishCommand { tenant: "t", message: &other, groups: vec![GROUP, 8], routed_groups: None };
    log.request(A, LogCommand::PublishShared(share));
    assert_eq!(log.usage().queued, 5, "one copy, and none for the unknown group");
}

#[test]
fn messages_of_an_offline_member_are_redistributed_unless_sent_with_qos_2() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("1"));
    let two = log.claim(A, claim("2"));
    join(&mut log, one);
    join(&mut log, two);
    for payload in ["1", "2", "3", "4", "5", "6"] {
        publish(&mut log, payload);
    }
    let of_one = log.read(&one);
    let of_two = log.read(&two);
    let sent = InFlightMessage {
        packet_id: 1,
        message: Some(log.queued(&one)[0].position),
        is_at_least_once: false,
    };
    log.request(A, LogCommand::Sent { session: one, exchanges: vec![sent] });
    disconnect(&mut log, "1", &one);
    assert_eq!(members(&log), Some((2, 1)));
    log.tick(1);
    let (first, rest) = of_one.split_once(' ').expect("three messages");
    assert_eq!(log.read(&one), first, "this message was sent with QoS 2");
    assert_eq!(log.read(&two), format!("{of_two} {rest}"));
    // The session ends, and no other member may receive that message.
    log.request(A, LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("1") }));
    log.tick(1);
    assert_eq!(members(&log), Some((1, 1)));
    assert_eq!(log.read(&two), format!("{of_two} {rest}"));
    let unsubscribe = LogCommand::Unsubscribe { session: two, filter: FILTER };
    assert_eq!(log.request(A, unsubscribe), Outcome::Unsubscribed(true));
    log.sweep("t");
    log.tick(1);
    assert_eq!((log.usage().queued, members(&log)), (0, None), "the last member has left");
    assert_eq!(publish(&mut log, "7"), Outcome::Published(false));
}

#[test]
fn messages_queued_while_all_are_offline_go_to_the_first_member_to_reconnect() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("1"));
    let two = log.claim(A, claim("2"));
    join(&mut log, one);
    join(&mut log, two);
    disconnect(&mut log, "1", &one);
    disconnect(&mut log, "2", &two);
    for payload in ["1", "2", "3"] {
        assert_eq!(publish(&mut log, payload), Outcome::Published(true));
    }
    let two = log.claim(B, claim("2"));
    log.tick(1);
    let mut read: Vec<String> = log.read(&two).split(' ').map(str::to_owned).collect();
    read.sort();
    assert_eq!(read, ["1", "2", "3"]);
}

/// Returns a log in which member `2` has left its share of four messages behind, while member `1` was offline.
fn with_former_member(is_upgraded: bool) -> TestLog {
    let mut log = TestLog::new();
    if is_upgraded {
        log.apply_as_leader(LogCommand::Enable(UpgradeRule::FormerMembers));
    }
    for id in ["1", "2"] {
        let session = log.claim(A, claim(id));
        join(&mut log, session);
        disconnect(&mut log, id, &session);
    }
    for payload in ["a", "b", "c", "d"] {
        assert_eq!(publish(&mut log, payload), Outcome::Published(true));
    }
    log.request(A, LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("2") }));
    log.tick(1);
    log
}

#[test]
fn the_only_member_gets_the_queue_of_a_former_member_when_it_connects() {
    for (is_upgraded, expected) in [(false, 2), (true, 4)] {
        let mut log = with_former_member(is_upgraded);
        let session = log.claim(A, claim("1"));
        log.tick(1);
        assert_eq!(log.queued(&session).len(), expected, "upgraded: {is_upgraded}");
    }
}

#[test]
fn the_queue_of_a_former_member_is_discarded_with_the_last_member() {
    for (is_upgraded, expected) in [(false, 2), (true, 0)] {
        let mut log = with_former_member(is_upgraded);
        log.request(A, LogCommand::Claim(ClaimCommand { clean_start: true, ..claim("1") }));
        log.tick(1);
        log.sweep("t");
        log.tick(1);
        assert_eq!((log.usage().queued, members(&log)), (expected, None), "upgraded: {is_upgraded}");
    }
}

/// Members connect, disconnect, join and leave, and connected members read. In the end, each message has been
/// read exactly once.
#[test]
fn no_message_is_lost_or_duplicated() {
    for seed in 0..40 {
        let mut log = TestLog::new();
        let mut random = SeededRng(seed);
        let ids = ["1", "2", "3", "4", "5"];
        let mut sessions = ids.map(|_| None::<Session<'_>>);
        // One session never leaves, so that there is always a member.
        let permanent = log.claim(A, claim("faithful"));
        join(&mut log, permanent);
        disconnect(&mut log, "faithful", &permanent);
        let mut sent = BTreeSet::new();
        let mut got = BTreeSet::new();
        let read = |log: &mut TestLog, session: Session<'_>, got: &mut BTreeSet<String>| {
            let waiting: Vec<_> = log.queued(&session);
            for one in &waiting {
                assert!(got.insert(payload(&one.message)), "seed {seed}: duplicate message");
            }
            let finished: Vec<Position> = waiting.iter().map(|one| one.position).collect();
            log.finish(session, Position::START, &finished);
        };
        for step in 0..200 {
            let which = random.below(ids.len());
            match (sessions[which], random.below(5)) {
                (None, 0) => {
                    let session = log.claim(A, claim(ids[which]));
                    sessions[which] = Some(session);
                    join(&mut log, session);
                }
                (Some(session), 0) => {
                    disconnect(&mut log, ids[which], &session);
                    sessions[which] = None;
                }
                (Some(session), 1) => read(&mut log, session, &mut got),
                (Some(session), 2) if random.one_in(4) => {
                    log.request(A, LogCommand::Unsubscribe { session, filter: FILTER });
                    join(&mut log, session);
                }
                (_, 3) => log.tick(1),
                _ => {
                    assert_eq!(publish(&mut log, &step.to_string()), Outcome::Published(true));
                    sent.insert(step.to_string());
                }
            }
        }
        let last = log.claim(A, claim("faithful"));
        for (id, session) in ids.iter().zip(sessions) {
            if let Some(session) = session {
                disconnect(&mut log, id, &session);
            }
        }
        log.tick(1);
        log.tick(1);
        read(&mut log, last, &mut got);
        assert_eq!(got, sent, "seed {seed}");
    }
}

#[test]
fn an_offline_member_is_found_after_any_number_of_former_members() {
    let mut log = TestLog::new();
    let terms = terms(QoS::AtLeastOnce);
    let ids: Vec<String> = (0..=1000).map(|number| number.to_string()).collect();
    let claims: Vec<_> = ids.iter().map(|id| LogCommand::Claim(claim(id))).collect();
    let subscribe = |outcome| {
        let Outcome::Claimed { session: number, claim, .. } = outcome else { panic!("{outcome:?}") };
        let session = Session { tenant: "t", number, claim };
        LogCommand::Subscribe(SubscribeCommand { session, filter: FILTER, terms: &terms, group: Some(GROUP) })
    };
    let subscriptions: Vec<_> = log.send(A, &claims).into_iter().map(subscribe).collect();
    log.send(A, &subscriptions);
    let last = log.claim(A, ClaimCommand { expiry_s: 1000, ..claim("last") });
    join(&mut log, last);
    while log.apply_as_leader(LogCommand::ProcessLost(A)) == Outcome::More {}
    log.tick(100);
    assert_eq!(log.usage().sessions, 1, "the others have expired");
    assert_eq!(
        publish(&mut log, "lost"),
        Outcome::Published(false),
        "the outcome must match earlier releases"
    );
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::SearchAllMembers));
    for payload in ["a", "b"] {
        assert_eq!(publish(&mut log, payload), Outcome::Published(true));
    }
    assert_eq!(log.read(&last), "a b");
}

#[test]
fn a_message_is_removed_from_an_offline_member_once_and_unless_it_was_sent_with_qos_2() {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    let session = log.claim(A, claim("c"));
    join(&mut log, session);
    ["sent", "waiting"].iter().for_each(|payload| _ = publish(&mut log, payload));
    let queued = log.queued(&session);
    let exchanges =
        vec![InFlightMessage { packet_id: 1, message: Some(queued[0].position), is_at_least_once: false }];
    log.request(A, LogCommand::Sent { session, exchanges });
    let remove = |index: usize| {
        let queue = queued[index].filters[0];
        let message = queued[index].position;
        LogCommand::RemoveShared(RemoveSharedCommand { tenant: "t", group: GROUP, queue, message })
    };
    assert_eq!(log.request(B, remove(1)), Outcome::Unknown, "the member is connected");
    disconnect(&mut log, "c", &session);
    assert_eq!(
        log.send(B, &[remove(0), remove(1), remove(1)]),
        [Outcome::Unknown, Outcome::Done, Outcome::Unknown]
    );
    assert_eq!(log.read(&session), "sent");
}

fn publish_to(message: &[u8], groups: Vec<u64>, routed_groups: Option<Vec<u64>>) -> LogCommand<'_> {
    LogCommand::Publish(PublishCommand { groups, routed_groups, ..plain_publish(message) })
}

#[test]
fn the_log_matches_the_groups_that_a_node_does_not_route() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("1"));
    join(&mut log, session);
    let mut send = |topic, payload, routed| {
        log.request(
            A,
            publish_to(&message(topic, QoS::AtLeastOnce, false, payload), Vec::new(), Some(routed)),
        );
        log.apply_as_leader(LogCommand::Enable(UpgradeRule::CompleteDelivery));
    };
    send("a", "before the rule", vec![]);
    send("a", "routed", vec![GROUP]);
    send("b", "other topic", vec![]);
    send("a", "matched", vec![GROUP + 1]);
    assert_eq!(log.read(&session), "matched");
}

#[test]
fn a_message_is_copied_for_all_groups_or_rejected() {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::CompleteDelivery));
    let session = log.claim(A, claim("1"));
    join(&mut log, session);
    for (count, size, fits) in
        [(1000, 1, true), (1001, 1, false), (511, 1 << 18, true), (512, 1 << 18, false)]
    {
        let message = message("a", QoS::AtLeastOnce, false, &"x".repeat(size));
        let outcome = log.request(A, publish_to(&message, (GROUP..GROUP + count).rev().collect(), None));
        assert_eq!(outcome, if fits { Outcome::Published(true) } else { Outcome::Full }, "{count}");
    }
    assert_eq!((log.usage().queued, log.usage().dropped), (2, 2));
}
