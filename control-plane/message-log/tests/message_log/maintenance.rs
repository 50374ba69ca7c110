//! The leader's maintenance tasks: lost processes and invalidated credentials.

use revoq_message_log::{
    ClaimCommand, Fingerprint, LogCommand, Outcome, Process, PurgeCredentialCommand, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

const KEY: Fingerprint = Fingerprint([7; 32]);
const OTHER: Fingerprint = Fingerprint([8; 32]);
const HOUR: u64 = 3600;

fn purge(revision: u64, publishes_wills: bool) -> LogCommand<'static> {
    LogCommand::Purge(PurgeCredentialCommand { fingerprint: KEY, revision, publishes_wills })
}

fn accepted_claim(id: &str, revision: u64) -> ClaimCommand<'_> {
    ClaimCommand { fingerprints: vec![OTHER, KEY], revision, ..claim(id) }
}

#[test]
fn the_clients_of_a_lost_process_go_offline() {
    let will_bytes = will_message();
    let mut log = TestLog::new();
    let persistent = log.claim(A, ClaimCommand { will: will(&will_bytes, 0), ..claim("kept") });
    log.claim(A, ClaimCommand { will: will(&will_bytes, 0), expiry_s: 0, ..claim("transient") });
    log.claim(B, ClaimCommand { will: will(&will_bytes, 0), ..claim("elsewhere") });
    log.subscribe(persistent, "w", QoS::AtLeastOnce);
    assert_eq!(log.apply_as_leader(LogCommand::ProcessLost(A)), Outcome::Done);
    assert_eq!((log.wills(), log.read(&persistent)), (vec!["gone".to_owned(); 2], "gone gone".to_owned()));
    assert_eq!(query::processes(&log.store), Ok(vec![B]));
    assert_eq!(log.usage().sessions, 2);
    log.tick(100);
    assert_eq!(log.usage().sessions, 1);
}

/// Each stepwise operation gets more work than fits in one step.
#[test]
fn large_operations_run_in_steps() {
    let will_bytes = will_message();
    let mut log = TestLog::new();
    let reader = log.claim(B, claim("reader"));
    log.subscribe(reader, "w", QoS::AtLeastOnce);
    let ids: Vec<String> = (0..1500).map(|number| number.to_string()).collect();
    let claims = ids
        .iter()
        .map(|id| LogCommand::Claim(ClaimCommand { will: will(&will_bytes, 0), ..accepted_claim(id, 0) }));
    let outcomes = log.send(A, &claims.collect::<Vec<_>>());
    assert!(
        outcomes.iter().all(|outcome| matches!(outcome, Outcome::Claimed { .. })) && outcomes.len() == 1500
    );
    for (expected, left) in [(Outcome::More, 500), (Outcome::Done, 0)] {
        assert_eq!(log.apply_as_leader(LogCommand::ProcessLost(A)), expected);
        assert_eq!(log.wills().len(), if left > 0 { 1000 } else { 500 });
    }
    assert_eq!(log.usage().queued, 1500);
    assert_eq!(
        [log.apply_as_leader(purge(1, false)), log.apply_as_leader(purge(1, false))],
        [Outcome::More, Outcome::Done]
    );
    assert_eq!(log.usage().sessions, 1);
    log.request(A, LogCommand::Unsubscribe { session: reader, filter: "w" });
    let sweepable = query::sweepable_queues(&log.store, "t").expect("the read succeeds");
    let (filter, until) = sweepable[0];
    let sweep = || LogCommand::Sweep(revoq_message_log::SweepQueueCommand { tenant: "t", filter, until });
    assert_eq!([log.apply_as_leader(sweep()), log.apply_as_leader(sweep())], [Outcome::More, Outcome::Done]);
    assert_eq!(log.usage().queued, 0);
}

#[test]
fn purging_a_credential_ends_its_sessions() {
    let will_bytes = will_message();
    for publishes_wills in [false, true] {
        let mut log = TestLog::new();
        log.claim(A, ClaimCommand { will: will(&will_bytes, 5), ..accepted_claim("one", 4) });
        let offline = log.claim(A, accepted_claim("two", 4));
        log.request(A, LogCommand::Detach(detach(client("two"), &offline)));
        log.claim(A, ClaimCommand { fingerprints: vec![OTHER], ..claim("three") });
        assert_eq!(log.apply_as_leader(purge(5, publishes_wills)), Outcome::Done);
        assert_eq!(log.wills().len(), usize::from(publishes_wills));
        assert_eq!(log.usage().sessions, 1);
        assert_eq!(log.request(A, LogCommand::Claim(accepted_claim("one", 4))), Outcome::JudgeAgain);
        assert!(matches!(
            log.request(A, LogCommand::Claim(accepted_claim("one", 5))),
            Outcome::Claimed { .. }
        ));
    }
}

#[test]
fn claims_evaluated_before_a_purge_are_rejected_for_a_day() {
    let mut log = TestLog::new();
    log.apply_as_leader(purge(5, false));
    log.tick(23 * HOUR);
    log.apply_as_leader(purge(9, false));
    // An earlier purge that arrives late.
    log.apply_as_leader(purge(7, false));
    log.tick(23 * HOUR);
    assert_eq!(log.request(A, LogCommand::Claim(accepted_claim("c", 8))), Outcome::JudgeAgain);
    log.tick(HOUR);
    assert_eq!(log.tables(""), "N", "the purge record has expired");
}

#[test]
fn commands_from_a_replaced_process_are_ignored() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let new = Process { incarnation: [9; 16], ..A };
    log.apply_as_leader(LogCommand::RegisterProcess(new));
    assert_eq!(log.send(A, &[LogCommand::Detach(detach(client("c"), &session))]), []);
    assert_eq!(query::processes(&log.store), Ok(vec![A]), "the old process still holds its clients");
    log.claim(new, claim("d"));
    log.apply_as_leader(LogCommand::RegisterProcess(new));
    log.claim(new, claim("e"));
    log.apply_as_leader(LogCommand::ProcessLost(A));
    assert_eq!(query::processes(&log.store), Ok(vec![new]));
}

/// The node's previous process opened a stream before it exited, and that stream arrives late.
#[test]
fn a_process_that_was_replaced_by_mistake_resumes() {
    let mut log = TestLog::new();
    let new = Process { incarnation: [9; 16], ..A };
    log.apply_as_leader(LogCommand::RegisterProcess(new));
    log.claim(new, claim("c"));
    log.apply_as_leader(LogCommand::RegisterProcess(A));
    log.apply_as_leader(LogCommand::RegisterProcess(new));
    log.claim(new, claim("d"));
    assert_eq!(log.usage().sessions, 2);
}
