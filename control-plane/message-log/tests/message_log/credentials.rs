//! The replacement of a connected session's credentials.

use revoq_message_log::{
    ClaimCommand, Fingerprint, LogCommand, Outcome, Position, PurgeCredentialCommand,
    ReplaceCredentialsCommand, UpgradeRule, query,
};

use crate::harness::*;

const DEVICE: Fingerprint = Fingerprint([1; 32]);
const OLD: Fingerprint = Fingerprint([2; 32]);
const NEW: Fingerprint = Fingerprint([3; 32]);
const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::CompleteDelivery);

/// Connects a client with a will, and returns the command that replaces `OLD` by `NEW`.
fn connect(log: &mut TestLog) -> LogCommand<'static> {
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills));
    let gone = will_message();
    let session =
        log.claim(A, ClaimCommand { will: will(&gone, 0), fingerprints: vec![DEVICE, OLD], ..claim("c") });
    LogCommand::ReplaceCredentials(ReplaceCredentialsCommand {
        client: client("c"),
        claim: session.claim,
        fingerprints: vec![DEVICE, NEW],
        revision: 8,
    })
}

fn purge(log: &mut TestLog, fingerprint: Fingerprint) {
    log.apply_as_leader(LogCommand::Purge(PurgeCredentialCommand {
        fingerprint,
        revision: 9,
        publishes_wills: true,
    }));
}

#[test]
fn the_session_and_the_will_follow_the_new_credentials() {
    for revoked in [DEVICE, NEW] {
        let mut log = TestLog::new();
        let replace = connect(&mut log);
        assert_eq!(log.request(A, replace.clone()), Outcome::Unknown, "another replica may not know it");
        log.apply_as_leader(ENABLE);
        assert_eq!(log.request(A, replace.clone()), Outcome::Done);
        assert_eq!(log.send_as(A, 3, &[replace]), [Outcome::Done], "resent to a new leader");
        purge(&mut log, OLD);
        assert_eq!(log.usage().sessions, 1);
        purge(&mut log, revoked);
        assert_eq!(log.usage().sessions, 0);
        assert!(!log.tables("").contains('K'));
        let wills = query::pending_wills(&log.store, Position::START).expect("the read succeeds");
        assert_eq!(wills[0].author.as_ref().expect("an author").fingerprints, [DEVICE, NEW]);
    }
}

#[test]
fn a_replacement_that_was_overtaken_fails_even_if_it_is_resent() {
    let events: [fn(&mut TestLog); 4] = [
        |log| purge(log, OLD),
        |log| purge(log, NEW),
        |log| _ = log.claim(B, claim("c")),
        |log| _ = log.apply_as_leader(LogCommand::ProcessLost(A)),
    ];
    for event in events {
        let mut log = TestLog::new();
        log.apply_as_leader(ENABLE);
        let replace = connect(&mut log);
        event(&mut log);
        assert_ne!(log.request(A, replace.clone()), Outcome::Done);
        assert_eq!(log.send_as(A, 2, &[replace]), [Outcome::TakenOver]);
        assert!(!query::has_sessions(&log.store, &NEW).expect("the read succeeds"));
    }
}
