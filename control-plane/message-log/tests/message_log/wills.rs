//! Wills with `UpgradeRule::AuthorizeWills` enabled.

use revoq_message_log::query::{Author, PendingWill};
use revoq_message_log::{
    Claim, Command, Detach, Discard, Fingerprint, Outcome, Position, Purge, Rule, Session, WILLS_MAX,
    WillCheck, WillDecision, query,
};
use revoq_mqtt::QoS;

use crate::rig::*;

const KEY: Fingerprint = Fingerprint([7; 32]);

fn authorizing() -> Rig {
    let mut rig = Rig::new();
    assert_eq!(rig.lead(Command::Enable(Rule::AuthorizeWills)), Outcome::Done);
    rig
}

fn words() -> Vec<u8> {
    message("w", QoS::AtLeastOnce, true, "gone")
}

fn connect(rig: &mut Rig, delay_s: u32) -> Session<'static> {
    let words = words();
    let claim = Claim { will: will(&words, delay_s), fingerprints: vec![KEY], ..claim("c") };
    let Session { number, claim, .. } = rig.claim(A, claim);
    Session { tenant: "t", number, claim }
}

fn disconnect(rig: &mut Rig, session: &Session<'_>, will_check: Option<WillCheck>) {
    rig.ask(A, Command::Detach(Detach { will_check, ..detach(client("c"), session) }));
}

fn pending(rig: &Rig) -> Vec<PendingWill> {
    query::pending_wills(&rig.store, Position::START).expect("the read succeeds")
}

fn decide(wills: &[PendingWill], is_authorized: bool) -> Command<'static> {
    Command::DecideWills(
        wills.iter().map(|will| WillDecision { will: will.position, is_authorized }).collect(),
    )
}

type Trigger = fn(&mut Rig, &Session<'_>);

/// Every way in which a will fires, with its delay.
const TRIGGERS: [(&str, u32, Trigger); 10] = [
    ("an earlier release reports the disconnect", 0, |rig, session| disconnect(rig, session, None)),
    ("the node's authorization is too old", 0, |rig, session| {
        disconnect(rig, session, Some(WillCheck::AuthorizedUntil(rig.time)));
    }),
    ("the delay ends", 10, |rig, session| {
        disconnect(rig, session, Some(WillCheck::AuthorizedUntil(u64::MAX)));
        rig.tick(10);
    }),
    ("the session expires", 500, |rig, session| {
        disconnect(rig, session, None);
        rig.tick(100);
    }),
    ("the node is lost", 0, |rig, _| _ = rig.lead(Command::Lost(A))),
    ("a clean start", 500, |rig, session| {
        disconnect(rig, session, None);
        rig.claim(B, Claim { clean_start: true, ..claim("c") });
    }),
    ("a takeover that the node reports", 0, |rig, session| {
        rig.claim(B, claim("c"));
        disconnect(rig, session, Some(WillCheck::Deferred));
    }),
    ("a takeover from a silent node", 0, |rig, _| {
        rig.claim(B, claim("c"));
        rig.tick(1);
    }),
    ("a revocation", 500, |rig, _| {
        rig.lead(Command::Purge(Purge { fingerprint: KEY, revision: 1, publishes_wills: true }));
    }),
    ("an administrator ends the session", 500, |rig, session| {
        rig.lead(Command::Discard(Discard::Session {
            client: client("c"),
            number: session.number,
            disconnects: true,
        }));
    }),
];

#[test]
fn a_will_is_published_only_once_it_is_authorized() {
    let author = Author { device: "d".to_owned(), client_id: "c".to_owned(), fingerprints: vec![KEY] };
    for (way, delay_s, trigger) in TRIGGERS {
        for is_authorized in [true, false] {
            // The will is stored before the upgrade.
            let mut rig = Rig::new();
            let session = connect(&mut rig, delay_s);
            rig.lead(Command::Enable(Rule::AuthorizeWills));
            trigger(&mut rig, &session);
            assert_eq!((rig.wills().len(), rig.sums().retained), (0, 0), "{way}");
            let wills = pending(&rig);
            assert_eq!(
                wills.iter().map(|will| will.author.as_ref()).collect::<Vec<_>>(),
                [Some(&author)],
                "{way}"
            );
            rig.lead(decide(&wills, is_authorized));
            assert_eq!(rig.wills().len(), usize::from(is_authorized), "{way}");
            rig.lead(decide(&wills, true));
            assert_eq!(
                (rig.wills().len(), rig.sums().retained),
                (0, is_authorized.into()),
                "{way}: second decision"
            );
            assert!(!rig.tables("").contains(['J', 'O']), "{way}: {}", rig.tables(""));
        }
    }
}

#[test]
fn wills_are_published_immediately_until_the_rule_is_enabled() {
    for (way, delay_s, trigger) in TRIGGERS {
        let mut rig = Rig::new();
        let session = connect(&mut rig, delay_s);
        trigger(&mut rig, &session);
        assert_eq!((rig.wills(), pending(&rig).len()), (vec!["gone".to_owned()], 0), "{way}");
    }
}

#[test]
fn until_the_rule_is_enabled_new_fields_change_no_row() {
    let words = words();
    let rows = |denied_will, will_check| {
        let mut rig = Rig::new();
        rig.claim(A, Claim { denied_will, ..claim("denied") });
        let session = connect(&mut rig, 10);
        rig.ask(
            A,
            Command::Detach(Detach { is_will_void: true, will_check, ..detach(client("c"), &session) }),
        );
        rig.store.rows().map(|(key, row)| (key.to_vec(), row.to_vec())).collect::<Vec<_>>()
    };
    assert_eq!(rows(will(&words, 0), Some(WillCheck::Deferred)), rows(None, None));
}

#[test]
fn a_will_that_its_node_has_just_authorized_is_published_at_once() {
    for is_taken_over in [false, true] {
        let mut rig = authorizing();
        let session = connect(&mut rig, 0);
        if is_taken_over {
            rig.claim(B, claim("c"));
        }
        let until = rig.time + 1;
        disconnect(&mut rig, &session, Some(WillCheck::AuthorizedUntil(until)));
        assert_eq!((rig.wills(), pending(&rig).len()), (vec!["gone".to_owned()], 0));
    }
}

#[test]
fn a_will_that_was_denied_earlier_is_decided_when_it_fires() {
    let (mut rig, words) = (authorizing(), words());
    let session = rig.claim(A, Claim { denied_will: will(&words, 10), ..claim("c") });
    let will_check = Some(WillCheck::Deferred);
    rig.ask(A, Command::Detach(Detach { is_will_void: true, will_check, ..detach(client("c"), &session) }));
    rig.tick(10);
    assert_eq!(pending(&rig).len(), 1);
}

#[test]
fn a_will_that_was_taken_over_before_the_upgrade_has_no_author() {
    let mut rig = Rig::new();
    connect(&mut rig, 0);
    rig.claim(B, claim("c"));
    rig.lead(Command::Enable(Rule::AuthorizeWills));
    rig.tick(1);
    assert_eq!(pending(&rig).into_iter().map(|will| will.author).collect::<Vec<_>>(), [None]);
}

#[test]
fn pending_wills_beyond_the_limit_of_one_command_are_paged() {
    let (mut rig, words) = (authorizing(), words());
    let ids: Vec<String> = (0..=WILLS_MAX).map(|number| number.to_string()).collect();
    let claims = ids.iter().map(|id| Command::Claim(Claim { will: will(&words, 0), ..claim(id) }));
    rig.send(A, &claims.collect::<Vec<_>>());
    while rig.lead(Command::Lost(A)) == Outcome::More {}
    let first = pending(&rig);
    let rest = query::pending_wills(&rig.store, first[WILLS_MAX - 1].position).expect("the read succeeds");
    assert_eq!(rig.lead(decide(&[first.clone(), rest.clone()].concat(), true)), Outcome::Unknown, "too many");
    for (wills, expected) in [(first, WILLS_MAX), (rest, 1)] {
        assert_eq!(rig.lead(decide(&wills, true)), Outcome::Done);
        assert_eq!(rig.wills().len(), expected);
    }
    assert!(pending(&rig).is_empty());
}
