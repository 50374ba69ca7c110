//! Duplicate, out-of-order and invalid commands.

use revoq_message_log::{
    ClaimCommand, Client, Effect, LogCommand, Outcome, PLACEHOLDER_COMMAND, Position, PublishCommand,
    Session, SubscribeCommand, apply,
};
use revoq_mqtt::QoS;

use crate::harness::*;

/// An unknown command, as a later release would encode it.
const FUTURE_COMMAND: &[u8] = &[0x82, 0x18, 99, 0x82, 0x01, 0x63, b'n', b'e', b'w'];

fn publish(message: &[u8]) -> LogCommand<'_> {
    LogCommand::Publish(plain_publish(message))
}

#[test]
fn a_command_is_applied_once() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let terms = terms(QoS::AtLeastOnce);
    let messages = ["1", "2"].map(|one| message("a", QoS::AtLeastOnce, true, one));
    let commands = [
        LogCommand::Subscribe(SubscribeCommand { session, filter: "a", terms: &terms, group: None }),
        publish(&messages[0]),
        publish(&messages[1]),
        LogCommand::Unsubscribe { session, filter: "b" },
    ];
    let first = log.send(A, &commands[..3]);
    let last = Position::new(log.index, 2);
    // The responses to the first three commands were lost, so the node resends them.
    let entry = log.entry(&[(Some(A), 2, &encoded(&commands))]);
    let effects = log.apply(&entry);
    let responses: Vec<_> = effects
        .iter()
        .map(|effect| match effect {
            Effect::Answer { to: Some(A), number, position, outcome } => (*number, *position, *outcome),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(responses[0], (2, Position::new(log.index, 0), first[0]));
    assert_eq!(responses[1], (3, Position(last.0 - 1), Outcome::Published(true)), "it has been replaced");
    assert_eq!(responses[2], (4, last, Outcome::Published(true)), "the position of the retained message");
    assert_eq!(responses[3].2, Outcome::Unsubscribed(false));
    assert_eq!(log.read(&session), "1 2");
}

#[test]
fn a_resent_subscription_is_rejected_if_it_is_not_stored() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let terms = terms(QoS::AtLeastOnce);
    let subscribe =
        LogCommand::Subscribe(SubscribeCommand { session, filter: "a", terms: &terms, group: None });
    let both = [subscribe, LogCommand::Unsubscribe { session, filter: "a" }];
    log.send(A, &both);
    assert_eq!(log.send_as(A, 2, &both[..1]), [Outcome::Full], "the subscription does not exist");
    log.claim(B, claim("c"));
    assert_eq!(log.send_as(A, 2, &both[..1]), [Outcome::TakenOver]);
}

#[test]
fn commands_after_a_gap_are_not_applied() {
    let mut log = TestLog::new();
    let commands = [LogCommand::Claim(claim("c"))];
    assert_eq!(log.send_as(A, 2, &commands), []);
    assert_eq!(log.effects, [Effect::Gap { to: A, expected: 1 }]);
    assert_eq!(log.tables("t"), "");
    assert!(matches!(log.send_as(A, 1, &commands)[..], [Outcome::Claimed { .. }]));
}

#[test]
fn commands_that_do_not_fit_in_the_entry_must_be_resent() {
    let mut log = TestLog::new();
    let message = message("a", QoS::AtLeastOnce, false, "x");
    let commands = vec![publish(&message); 5000];
    let taken = log.send_as(A, 1, &commands).len();
    assert!((4000..4096).contains(&taken), "{taken} commands were applied");
    assert_eq!(log.effects, [Effect::Gap { to: A, expected: taken as u64 + 1 }]);
    assert_eq!(log.send_as(A, taken as u64 + 1, &commands[taken..]).len(), 5000 - taken);
    // The leader must also retry.
    let own = encoded(&[LogCommand::Tick, LogCommand::ProcessLost(A)]);
    let full = encoded(&commands);
    let entry = log.entry(&[(Some(A), 5001, &full), (None, 8, &own)]);
    let effects = log.apply(&entry);
    let own = effects.iter().filter_map(|effect| match effect {
        Effect::Answer { to: None, number, outcome, .. } => Some((*number, *outcome)),
        _ => None,
    });
    assert_eq!(own.collect::<Vec<_>>(), [(8, Outcome::More), (9, Outcome::More)]);
}

#[test]
fn a_placeholder_is_skipped_and_an_unknown_command_fails_the_entry() {
    let mut log = TestLog::new();
    let known = encoded(&[LogCommand::Claim(claim("c"))]);
    for from in [Some(A), None] {
        let entry = log.entry(&[(from, 1, &[&known, FUTURE_COMMAND].concat())]);
        let applied = apply(&log.store, log.index + 1, &entry);
        assert!(applied.is_err_and(|error| error.0.contains("cannot be decoded")));
    }
    let entry = log.entry(&[(Some(A), 1, &[PLACEHOLDER_COMMAND, &known].concat())]);
    for _ in 0..2 {
        let effects = log.apply(&entry);
        assert!(matches!(effects[0], Effect::Answer { number: 1, outcome: Outcome::Unknown, .. }));
        assert!(matches!(effects[1], Effect::Answer { number: 2, outcome: Outcome::Claimed { .. }, .. }));
    }
}

#[test]
fn commands_from_the_wrong_kind_of_sender_are_rejected() {
    let mut log = TestLog::new();
    log.claim(A, claim("c"));
    for command in [LogCommand::RegisterProcess(A), LogCommand::Tick, LogCommand::ProcessLost(A)] {
        assert_eq!(log.request(B, command), Outcome::Unknown);
    }
    assert_eq!(log.apply_as_leader(LogCommand::Claim(claim("c"))), Outcome::Unknown);
}

#[test]
fn invalid_commands_change_nothing() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    let terms = terms(QoS::AtLeastOnce);
    let good = message("a", QoS::AtLeastOnce, true, "x");
    let named = |tenant, device, id| {
        LogCommand::Claim(ClaimCommand { client: Client { tenant, device, id }, ..claim("") })
    };
    let subscribe =
        |filter, terms| LogCommand::Subscribe(SubscribeCommand { session, filter, terms, group: None });
    let elsewhere = Session { tenant: "u", ..session };
    let rows = log.store.clone();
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
        LogCommand::Publish(PublishCommand { tenant: "", ..plain_publish(&good) }),
        LogCommand::Publish(PublishCommand { session: Some(elsewhere), ..plain_publish(&good) }),
    ] {
        for _ in 0..2 {
            assert_eq!(log.request(A, command.clone()), Outcome::Unknown, "{command:?}");
        }
    }
    let but_commands = |(key, _): &(&[u8], &[u8])| !key.starts_with(b"\0N");
    assert!(log.store.rows().filter(but_commands).eq(rows.rows().filter(but_commands)));
}

#[test]
fn corrupt_entries_break_no_invariant() {
    let mut log = TestLog::new();
    log.claim(A, claim("c"));
    let entry = log.entry(&[(Some(A), 2, &encoded(&[LogCommand::Claim(claim("c"))]))]);
    // No corrupted byte may break the invariants, which the harness checks.
    for at in 0..entry.len() {
        for value in [0, 0xFF, entry[at] ^ 1, entry[at] ^ 0x20] {
            let mut damaged = entry.to_vec();
            damaged[at] = value;
            _ = log.try_apply(&damaged.into());
        }
    }
    for len in 0..entry.len() {
        assert!(log.try_apply(&entry.slice(..len)).is_err(), "{len} bytes of {}", entry.len());
    }
}
