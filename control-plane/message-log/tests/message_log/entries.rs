//! Duplicate, out-of-order and invalid commands.

use bytes::Bytes;
use revoq_message_log::{Claim, Client, Command, Effect, Outcome, Position, Publish, Session, Subscribe};
use revoq_mqtt::QoS;

use crate::rig::*;

/// An unknown command, as a later release would encode it.
const LATER: &[u8] = &[0x82, 0x18, 99, 0x82, 0x01, 0x63, b'n', b'e', b'w'];

fn publish(message: &[u8]) -> Command<'_> {
    Command::Publish(Publish { tenant: "t", session: None, packet_id: 0, message, groups: Vec::new() })
}

#[test]
fn a_command_is_applied_once() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let (terms, messages) =
        (terms(QoS::AtLeastOnce), ["1", "2"].map(|one| message("a", QoS::AtLeastOnce, true, one)));
    let commands = [
        Command::Subscribe(Subscribe { session, filter: "a", terms: &terms, group: None }),
        publish(&messages[0]),
        publish(&messages[1]),
        Command::Unsubscribe { session, filter: "b" },
    ];
    let first = rig.send(A, &commands[..3]);
    let last = Position::new(rig.index, 2);
    // The responses to the first three commands were lost, so the node resends them.
    let entry = rig.entry(&[(Some(A), 2, &encoded(&commands))]);
    let effects = rig.apply(&entry);
    let answers: Vec<_> = effects
        .iter()
        .map(|effect| match effect {
            Effect::Answer { to: Some(A), number, position, outcome } => (*number, *position, *outcome),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(answers[0], (2, Position::new(rig.index, 0), first[0]));
    assert_eq!(answers[1], (3, Position::START, Outcome::Published(true)), "it has been replaced");
    assert_eq!(answers[2], (4, last, Outcome::Published(true)), "the position of the retained message");
    assert_eq!(answers[3].2, Outcome::Unsubscribed(false));
    assert_eq!(rig.read(&session), "1 2");
}

#[test]
fn a_resent_subscription_is_rejected_if_it_is_not_stored() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let terms = terms(QoS::AtLeastOnce);
    let subscribe = Command::Subscribe(Subscribe { session, filter: "a", terms: &terms, group: None });
    let both = [subscribe, Command::Unsubscribe { session, filter: "a" }];
    rig.send(A, &both);
    assert_eq!(rig.send_as(A, 2, &both[..1]), [Outcome::Full], "the subscription does not exist");
    rig.claim(B, claim("c"));
    assert_eq!(rig.send_as(A, 2, &both[..1]), [Outcome::TakenOver]);
}

#[test]
fn commands_after_a_gap_are_not_applied() {
    let mut rig = Rig::new();
    let commands = [Command::Claim(claim("c"))];
    assert_eq!(rig.send_as(A, 2, &commands), []);
    assert_eq!(rig.news, [Effect::Gap { to: A, expected: 1 }]);
    assert_eq!(rig.tables("t"), "");
    assert!(matches!(rig.send_as(A, 1, &commands)[..], [Outcome::Claimed { .. }]));
}

#[test]
fn commands_that_do_not_fit_in_the_entry_must_be_resent() {
    let mut rig = Rig::new();
    let message = message("a", QoS::AtLeastOnce, false, "x");
    let commands = vec![publish(&message); 5000];
    let taken = rig.send_as(A, 1, &commands).len();
    assert!((4000..4096).contains(&taken), "{taken} commands were applied");
    assert_eq!(rig.news, [Effect::Gap { to: A, expected: taken as u64 + 1 }]);
    assert_eq!(rig.send_as(A, taken as u64 + 1, &commands[taken..]).len(), 5000 - taken);
    // The leader must also retry.
    let (own, full) = (encoded(&[Command::Tick, Command::Lost(A)]), encoded(&commands));
    let entry = rig.entry(&[(Some(A), 5001, &full), (None, 8, &own)]);
    let effects = rig.apply(&entry);
    let own = effects.iter().filter_map(|effect| match effect {
        Effect::Answer { to: None, number, outcome, .. } => Some((*number, *outcome)),
        _ => None,
    });
    assert_eq!(own.collect::<Vec<_>>(), [(8, Outcome::More), (9, Outcome::More)]);
}

#[test]
fn unknown_commands_are_skipped() {
    let mut rig = Rig::new();
    let known = encoded(&[Command::Claim(claim("c"))]);
    let entry = rig.entry(&[(Some(A), 1, &[LATER, &known].concat())]);
    for _ in 0..2 {
        let effects = rig.apply(&entry);
        assert!(matches!(effects[0], Effect::Answer { number: 1, outcome: Outcome::Unknown, .. }));
        assert!(matches!(effects[1], Effect::Answer { number: 2, outcome: Outcome::Claimed { .. }, .. }));
    }
    let entry = rig.entry(&[(None, 1, &[LATER, &encoded(&[Command::Lost(A)])].concat())]);
    let effects = rig.apply(&entry);
    assert!(matches!(effects[0], Effect::Answer { to: None, outcome: Outcome::Unknown, .. }), "{effects:?}");
    assert!(matches!(effects[1], Effect::Answer { to: None, outcome: Outcome::Done, .. }));
}

#[test]
fn commands_from_the_wrong_kind_of_sender_are_rejected() {
    let mut rig = Rig::new();
    rig.claim(A, claim("c"));
    for command in [Command::Greet(A), Command::Tick, Command::Lost(A)] {
        assert_eq!(rig.ask(B, command), Outcome::Unknown);
    }
    assert_eq!(rig.lead(Command::Claim(claim("c"))), Outcome::Unknown);
}

#[test]
fn invalid_commands_change_nothing() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    let (terms, good) = (terms(QoS::AtLeastOnce), message("a", QoS::AtLeastOnce, true, "x"));
    let named =
        |tenant, device, id| Command::Claim(Claim { client: Client { tenant, device, id }, ..claim("") });
    let subscribe = |filter, terms| Command::Subscribe(Subscribe { session, filter, terms, group: None });
    let elsewhere = Session { tenant: "u", ..session };
    let rows = rig.store.clone();
    for command in [
        named("", "d", "c"),
        named("t\0S", "d", "c"),
        named("t", "d\0c", "c"),
        subscribe("a", &b"rubbish"[..]),
        subscribe("a#", &terms),
        subscribe("", &terms),
        publish(b""),
        publish(b"rubbish"),
        publish(&good[..good.len() - 1]),
        Command::Publish(Publish {
            tenant: "",
            session: None,
            packet_id: 0,
            message: &good,
            groups: Vec::new(),
        }),
        Command::Publish(Publish {
            tenant: "t",
            session: Some(elsewhere),
            packet_id: 0,
            message: &good,
            groups: Vec::new(),
        }),
    ] {
        for _ in 0..2 {
            assert_eq!(rig.ask(A, command.clone()), Outcome::Unknown, "{command:?}");
        }
    }
    let but_commands = |(key, _): &(&[u8], &[u8])| !key.starts_with(b"\0N");
    assert!(rig.store.rows().filter(but_commands).eq(rows.rows().filter(but_commands)));
}

#[test]
fn corrupt_entries_break_no_invariant() {
    let mut rig = Rig::new();
    rig.claim(A, claim("c"));
    let entry = rig.entry(&[(Some(A), 2, &encoded(&[Command::Claim(claim("c"))]))]);
    assert_eq!(rig.apply(&Bytes::new()), []);
    // No corrupted byte may break the invariants, which the harness checks.
    for at in 0..entry.len() {
        for value in [0, 0xFF, entry[at] ^ 1, entry[at] ^ 0x20] {
            let mut damaged = entry.to_vec();
            damaged[at] = value;
            rig.apply(&damaged.into());
        }
    }
    for len in 0..entry.len() {
        assert_eq!(rig.apply(&entry.slice(..len)), [], "{len} bytes of {}", entry.len());
    }
}
