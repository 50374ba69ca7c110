//! Shared subscriptions whose members have persistent sessions.

use std::collections::BTreeSet;

use revoq_message_log::{
    Claim, Command, Effect, Exchange, Outcome, Position, Publish, Rule, Session, Share, Subscribe, query,
};
use revoq_mqtt::QoS;

use crate::random::Random;
use crate::rig::*;

const FILTER: &str = "$share/workers/a";
const GROUP: u64 = 7;

fn join(rig: &mut Rig, session: Session<'_>) {
    let terms = terms(QoS::ExactlyOnce);
    let subscribe = Subscribe { session, filter: FILTER, terms: &terms, group: Some(GROUP) };
    let outcome = rig.ask(A, Command::Subscribe(subscribe));
    assert!(matches!(outcome, Outcome::Subscribed { filter: Some(_), .. }), "{outcome:?}");
}

fn publish(rig: &mut Rig, payload: &str) -> Outcome {
    let message = message("a", QoS::ExactlyOnce, false, payload);
    let groups = vec![GROUP];
    rig.ask(
        A,
        Command::Publish(Publish { tenant: "t", session: None, packet_id: 0, message: &message, groups }),
    )
}

/// Disconnects the client.
fn go(rig: &mut Rig, id: &str, session: &Session<'_>) {
    assert_eq!(rig.ask(A, Command::Detach(detach(client(id), session))), Outcome::Done);
}

fn members(rig: &Rig) -> Option<(u32, u32)> {
    let known = rig.news.iter().rev().find_map(|effect| match effect {
        Effect::Members { filter, members, present, .. } if filter == FILTER => Some((*members, *present)),
        _ => None,
    });
    let mut stored = None;
    let each = |shared: query::SharedSubscription| {
        stored = Some((shared.members, shared.present));
        true
    };
    query::shared_subscriptions(&rig.store, "t", each).expect("the read succeeds");
    if known.is_some() {
        assert_eq!(known.filter(|(members, _)| *members > 0), stored, "effects match the rows");
    }
    stored
}

#[test]
fn messages_are_distributed_round_robin() {
    let mut rig = Rig::new();
    let sessions = ["1", "2", "3"].map(|id| rig.claim(A, claim(id)));
    for (session, expected) in sessions.iter().zip(1..) {
        join(&mut rig, *session);
        assert_eq!(members(&rig), Some((expected, expected)));
    }
    for payload in ["a", "b", "c", "d"] {
        assert_eq!(publish(&mut rig, payload), Outcome::Published(true));
    }
    let mut read = sessions.map(|session| rig.read(&session));
    read.sort();
    assert_eq!(read, ["a d", "b", "c"]);
    let other = message("a", QoS::AtLeastOnce, false, "for nobody else");
    let share = Share { tenant: "t", message: &other, groups: vec![GROUP, 8] };
    rig.ask(A, Command::Share(share));
    assert_eq!(rig.sums().queued, 5, "one copy, and none for the unknown group");
}

#[test]
fn messages_of_an_offline_member_are_redistributed_unless_sent_with_qos_2() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("1")), rig.claim(A, claim("2")));
    join(&mut rig, one);
    join(&mut rig, two);
    for payload in ["1", "2", "3", "4", "5", "6"] {
        publish(&mut rig, payload);
    }
    let (of_one, of_two) = (rig.read(&one), rig.read(&two));
    let sent =
        Exchange { packet_id: 1, message: Some(rig.waiting(&one)[0].position), is_at_least_once: false };
    rig.ask(A, Command::Sent { session: one, exchanges: vec![sent] });
    go(&mut rig, "1", &one);
    assert_eq!(members(&rig), Some((2, 1)));
    rig.tick(1);
    let (first, rest) = of_one.split_once(' ').expect("three messages");
    assert_eq!(rig.read(&one), first, "this message was sent with QoS 2");
    assert_eq!(rig.read(&two), format!("{of_two} {rest}"));
    // The session ends, and no other member may receive that message.
    rig.ask(A, Command::Claim(Claim { clean_start: true, ..claim("1") }));
    rig.tick(1);
    assert_eq!(members(&rig), Some((1, 1)));
    assert_eq!(rig.read(&two), format!("{of_two} {rest}"));
    let unsubscribe = Command::Unsubscribe { session: two, filter: FILTER };
    assert_eq!(rig.ask(A, unsubscribe), Outcome::Unsubscribed(true));
    rig.sweep("t");
    rig.tick(1);
    assert_eq!((rig.sums().queued, members(&rig)), (0, None), "the last member has left");
    assert_eq!(publish(&mut rig, "7"), Outcome::Published(false));
}

#[test]
fn messages_queued_while_all_are_offline_go_to_the_first_member_to_reconnect() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("1")), rig.claim(A, claim("2")));
    join(&mut rig, one);
    join(&mut rig, two);
    go(&mut rig, "1", &one);
    go(&mut rig, "2", &two);
    for payload in ["1", "2", "3"] {
        assert_eq!(publish(&mut rig, payload), Outcome::Published(true));
    }
    let two = rig.claim(B, claim("2"));
    rig.tick(1);
    let mut read: Vec<String> = rig.read(&two).split(' ').map(str::to_owned).collect();
    read.sort();
    assert_eq!(read, ["1", "2", "3"]);
}

/// Members connect, disconnect, join and leave, and connected members read. In the end, each message has been
/// read exactly once.
#[test]
fn no_message_is_lost_or_duplicated() {
    for seed in 0..40 {
        let (mut rig, mut random) = (Rig::new(), Random(seed));
        let ids = ["1", "2", "3", "4", "5"];
        let mut sessions = ids.map(|_| None::<Session<'_>>);
        // One session never leaves, so that there is always a member.
        let faithful = rig.claim(A, claim("faithful"));
        join(&mut rig, faithful);
        go(&mut rig, "faithful", &faithful);
        let (mut sent, mut got) = (BTreeSet::new(), BTreeSet::new());
        let read = |rig: &mut Rig, session: Session<'_>, got: &mut BTreeSet<String>| {
            let waiting: Vec<_> = rig.waiting(&session);
            for one in &waiting {
                assert!(got.insert(payload(&one.message)), "seed {seed}: duplicate message");
            }
            let finished: Vec<Position> = waiting.iter().map(|one| one.position).collect();
            rig.finish(session, Position::START, &finished);
        };
        for step in 0..200 {
            let which = random.below(ids.len());
            match (sessions[which], random.below(5)) {
                (None, 0) => {
                    let session = rig.claim(A, claim(ids[which]));
                    sessions[which] = Some(session);
                    join(&mut rig, session);
                }
                (Some(session), 0) => {
                    go(&mut rig, ids[which], &session);
                    sessions[which] = None;
                }
                (Some(session), 1) => read(&mut rig, session, &mut got),
                (Some(session), 2) if random.one_in(4) => {
                    rig.ask(A, Command::Unsubscribe { session, filter: FILTER });
                    join(&mut rig, session);
                }
                (_, 3) => rig.tick(1),
                _ => {
                    assert_eq!(publish(&mut rig, &step.to_string()), Outcome::Published(true));
                    sent.insert(step.to_string());
                }
            }
        }
        let last = rig.claim(A, claim("faithful"));
        for (id, session) in ids.iter().zip(sessions) {
            if let Some(session) = session {
                go(&mut rig, id, &session);
            }
        }
        rig.tick(1);
        rig.tick(1);
        read(&mut rig, last, &mut got);
        assert_eq!(got, sent, "seed {seed}");
    }
}

#[test]
fn an_offline_member_is_found_after_any_number_of_former_members() {
    let (mut rig, terms) = (Rig::new(), terms(QoS::AtLeastOnce));
    let ids: Vec<String> = (0..=1000).map(|number| number.to_string()).collect();
    let claims: Vec<_> = ids.iter().map(|id| Command::Claim(claim(id))).collect();
    let subscribe = |outcome| {
        let Outcome::Claimed { session: number, claim, .. } = outcome else { panic!("{outcome:?}") };
        let session = Session { tenant: "t", number, claim };
        Command::Subscribe(Subscribe { session, filter: FILTER, terms: &terms, group: Some(GROUP) })
    };
    let subscriptions: Vec<_> = rig.send(A, &claims).into_iter().map(subscribe).collect();
    rig.send(A, &subscriptions);
    let last = rig.claim(A, Claim { expiry_s: 1000, ..claim("last") });
    join(&mut rig, last);
    while rig.lead(Command::Lost(A)) == Outcome::More {}
    rig.tick(100);
    assert_eq!(rig.sums().sessions, 1, "the others have expired");
    assert_eq!(
        publish(&mut rig, "lost"),
        Outcome::Published(false),
        "the outcome must match earlier releases"
    );
    rig.lead(Command::Enable(Rule::SearchAllMembers));
    for payload in ["a", "b"] {
        assert_eq!(publish(&mut rig, payload), Outcome::Published(true));
    }
    assert_eq!(rig.read(&last), "a b");
}
