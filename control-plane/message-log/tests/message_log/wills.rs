//! Wills with `UpgradeRule::AuthorizeWills` enabled.

use revoq_message_log::query::{PendingWill, WillAuthor};
use revoq_message_log::{
    ClaimCommand, DetachCommand, DiscardTarget, Fingerprint, LogCommand, Outcome, Position,
    PurgeCredentialCommand, Session, UpgradeRule, WILLS_MAX, WillAuthorization, WillDecision, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

const KEY: Fingerprint = Fingerprint([7; 32]);

fn log_with_will_authorization() -> TestLog {
    let mut log = TestLog::new();
    assert_eq!(log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills)), Outcome::Done);
    log
}

fn retained_will() -> Vec<u8> {
    message("w", QoS::AtLeastOnce, true, "gone")
}

fn connect(log: &mut TestLog, delay_s: u32) -> Session<'static> {
    let will_bytes = retained_will();
    let claim = ClaimCommand { will: will(&will_bytes, delay_s), fingerprints: vec![KEY], ..claim("c") };
    let Session { number, claim, .. } = log.claim(A, claim);
    Session { tenant: "t", number, claim }
}

fn disconnect(log: &mut TestLog, session: &Session<'_>, will_check: Option<WillAuthorization>) {
    log.request(A, LogCommand::Detach(DetachCommand { will_check, ..detach(client("c"), session) }));
}

fn pending(log: &TestLog) -> Vec<PendingWill> {
    query::pending_wills(&log.store, Position::START).expect("the read succeeds")
}

fn decide(wills: &[PendingWill], is_authorized: bool) -> LogCommand<'static> {
    LogCommand::DecideWills(
        wills
            .iter()
            .map(|will| WillDecision { will: will.position, is_authorized, presented: None })
            .collect(),
    )
}

type WillTrigger = fn(&mut TestLog, &Session<'_>);

/// Every way in which a will fires, with its delay.
const TRIGGERS: [(&str, u32, WillTrigger); 10] = [
    ("an earlier release reports the disconnect", 0, |log, session| disconnect(log, session, None)),
    ("the node's authorization is too old", 0, |log, session| {
        disconnect(log, session, Some(WillAuthorization::AuthorizedUntil(log.time)));
    }),
    ("the delay ends", 10, |log, session| {
        disconnect(log, session, Some(WillAuthorization::AuthorizedUntil(u64::MAX)));
        log.tick(10);
    }),
    ("the session expires", 500, |log, session| {
        disconnect(log, session, None);
        log.tick(100);
    }),
    ("the node is lost", 0, |log, _| _ = log.apply_as_leader(LogCommand::ProcessLost(A))),
    ("a clean start", 500, |log, session| {
        disconnect(log, session, None);
        log.claim(B, ClaimCommand { clean_start: true, ..claim("c") });
    }),
    ("a takeover that the node reports", 0, |log, session| {
        log.claim(B, claim("c"));
        disconnect(log, session, Some(WillAuthorization::Deferred));
    }),
    ("a takeover from a silent node", 0, |log, _| {
        log.claim(B, claim("c"));
        log.tick(1);
    }),
    ("a revocation", 500, |log, _| {
        log.apply_as_leader(LogCommand::Purge(PurgeCredentialCommand {
            fingerprint: KEY,
            revision: 1,
            publishes_wills: true,
        }));
    }),
    ("an administrator ends the session", 500, |log, session| {
        log.apply_as_leader(LogCommand::Discard(DiscardTarget::Session {
            client: client("c"),
            number: session.number,
            disconnects: true,
        }));
    }),
];

#[test]
fn a_will_is_published_only_once_it_is_authorized() {
    let author = WillAuthor { device: "d".to_owned(), client_id: "c".to_owned(), fingerprints: vec![KEY] };
    for (way, delay_s, trigger) in TRIGGERS {
        for is_authorized in [true, false] {
            // The will is stored before the upgrade.
            let mut log = TestLog::new();
            let session = connect(&mut log, delay_s);
            log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills));
            trigger(&mut log, &session);
            assert_eq!((log.wills().len(), log.usage().retained), (0, 0), "{way}");
            let wills = pending(&log);
            assert_eq!(
                wills.iter().map(|will| will.author.as_ref()).collect::<Vec<_>>(),
                [Some(&author)],
                "{way}"
            );
            log.apply_as_leader(decide(&wills, is_authorized));
            assert_eq!(log.wills().len(), usize::from(is_authorized), "{way}");
            log.apply_as_leader(decide(&wills, true));
            assert_eq!(
                (log.wills().len(), log.usage().retained),
                (0, is_authorized.into()),
                "{way}: second decision"
            );
            assert!(!log.tables("").contains(['J', 'O']), "{way}: {}", log.tables(""));
        }
    }
}

#[test]
fn wills_are_published_immediately_until_the_rule_is_enabled() {
    for (way, delay_s, trigger) in TRIGGERS {
        let mut log = TestLog::new();
        let session = connect(&mut log, delay_s);
        trigger(&mut log, &session);
        assert_eq!((log.wills(), pending(&log).len()), (vec!["gone".to_owned()], 0), "{way}");
    }
}

#[test]
fn until_the_rule_is_enabled_new_fields_change_no_row() {
    let will_bytes = retained_will();
    let rows = |denied_will, will_check| {
        let mut log = TestLog::new();
        log.claim(A, ClaimCommand { denied_will, ..claim("denied") });
        let session = connect(&mut log, 10);
        log.request(
            A,
            LogCommand::Detach(DetachCommand {
                is_will_void: true,
                will_check,
                ..detach(client("c"), &session)
            }),
        );
        log.store.rows().map(|(key, row)| (key.to_vec(), row.to_vec())).collect::<Vec<_>>()
    };
    assert_eq!(rows(will(&will_bytes, 0), Some(WillAuthorization::Deferred)), rows(None, None));
}

#[test]
fn a_will_that_its_node_has_just_authorized_is_published_at_once() {
    for is_taken_over in [false, true] {
        let mut log = log_with_will_authorization();
        let session = connect(&mut log, 0);
        if is_taken_over {
            log.claim(B, claim("c"));
        }
        let until = log.time + 1;
        disconnect(&mut log, &session, Some(WillAuthorization::AuthorizedUntil(until)));
        assert_eq!((log.wills(), pending(&log).len()), (vec!["gone".to_owned()], 0));
    }
}

#[test]
fn a_will_that_was_denied_earlier_is_decided_when_it_fires() {
    let mut log = log_with_will_authorization();
    let will_bytes = retained_will();
    let session = log.claim(A, ClaimCommand { denied_will: will(&will_bytes, 10), ..claim("c") });
    let will_check = Some(WillAuthorization::Deferred);
    log.request(
        A,
        LogCommand::Detach(DetachCommand { is_will_void: true, will_check, ..detach(client("c"), &session) }),
    );
    log.tick(10);
    assert_eq!(pending(&log).len(), 1);
}

#[test]
fn a_will_that_was_taken_over_before_the_upgrade_has_no_author() {
    let mut log = TestLog::new();
    connect(&mut log, 0);
    log.claim(B, claim("c"));
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills));
    log.tick(1);
    assert_eq!(pending(&log).into_iter().map(|will| will.author).collect::<Vec<_>>(), [None]);
}

#[test]
fn pending_wills_beyond_the_limit_of_one_command_are_paged() {
    let mut log = log_with_will_authorization();
    let will_bytes = retained_will();
    let ids: Vec<String> = (0..=WILLS_MAX).map(|number| number.to_string()).collect();
    let claims =
        ids.iter().map(|id| LogCommand::Claim(ClaimCommand { will: will(&will_bytes, 0), ..claim(id) }));
    log.send(A, &claims.collect::<Vec<_>>());
    while log.apply_as_leader(LogCommand::ProcessLost(A)) == Outcome::More {}
    let first = pending(&log);
    let rest = query::pending_wills(&log.store, first[WILLS_MAX - 1].position).expect("the read succeeds");
    assert_eq!(
        log.apply_as_leader(decide(&[first.clone(), rest.clone()].concat(), true)),
        Outcome::Unknown,
        "too many"
    );
    for (wills, expected) in [(first, WILLS_MAX), (rest, 1)] {
        assert_eq!(log.apply_as_leader(decide(&wills, true)), Outcome::Done);
        assert_eq!(log.wills().len(), expected);
    }
    assert!(pending(&log).is_empty());
}
