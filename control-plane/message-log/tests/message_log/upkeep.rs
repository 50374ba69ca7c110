//! The leader's maintenance tasks: lost processes and invalidated credentials.

use revoq_message_log::{Claim, Command, Fingerprint, Outcome, Process, Purge, query};
use revoq_mqtt::QoS;

use crate::rig::*;

const KEY: Fingerprint = Fingerprint([7; 32]);
const OTHER: Fingerprint = Fingerprint([8; 32]);
const HOUR: u64 = 3600;

fn purge(revision: u64, publishes_wills: bool) -> Command<'static> {
    Command::Purge(Purge { fingerprint: KEY, revision, publishes_wills })
}

fn judged(id: &str, revision: u64) -> Claim<'_> {
    Claim { fingerprints: vec![OTHER, KEY], revision, ..claim(id) }
}

#[test]
fn the_clients_of_a_lost_process_go_offline() {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    let mut rig = Rig::new();
    let kept = rig.claim(A, Claim { will: will(&words, 0), ..claim("kept") });
    rig.claim(A, Claim { will: will(&words, 0), expiry_s: 0, ..claim("transient") });
    rig.claim(B, Claim { will: will(&words, 0), ..claim("elsewhere") });
    rig.subscribe(kept, "w", QoS::AtLeastOnce);
    assert_eq!(rig.lead(Command::Lost(A)), Outcome::Done);
    assert_eq!((rig.wills(), rig.read(&kept)), (vec!["gone".to_owned(); 2], "gone gone".to_owned()));
    assert_eq!(query::processes(&rig.store), Ok(vec![B]));
    assert_eq!(rig.sums().sessions, 2);
    rig.tick(100);
    assert_eq!(rig.sums().sessions, 1);
}

/// Each stepwise operation gets more work than fits in one step.
#[test]
fn large_operations_run_in_steps() {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    let mut rig = Rig::new();
    let reader = rig.claim(B, claim("reader"));
    rig.subscribe(reader, "w", QoS::AtLeastOnce);
    let ids: Vec<String> = (0..1500).map(|number| number.to_string()).collect();
    let claims = ids.iter().map(|id| Command::Claim(Claim { will: will(&words, 0), ..judged(id, 0) }));
    let outcomes = rig.send(A, &claims.collect::<Vec<_>>());
    assert!(
        outcomes.iter().all(|outcome| matches!(outcome, Outcome::Claimed { .. })) && outcomes.len() == 1500
    );
    for (expected, left) in [(Outcome::More, 500), (Outcome::Done, 0)] {
        assert_eq!(rig.lead(Command::Lost(A)), expected);
        assert_eq!(rig.wills().len(), if left > 0 { 1000 } else { 500 });
    }
    assert_eq!(rig.sums().queued, 1500);
    assert_eq!([rig.lead(purge(1, false)), rig.lead(purge(1, false))], [Outcome::More, Outcome::Done]);
    assert_eq!(rig.sums().sessions, 1);
    rig.ask(A, Command::Unsubscribe { session: reader, filter: "w" });
    let lingering = query::lingering(&rig.store, "t").expect("the read succeeds");
    let (filter, until) = lingering[0];
    let sweep = || Command::Sweep(revoq_message_log::Sweep { tenant: "t", filter, until });
    assert_eq!([rig.lead(sweep()), rig.lead(sweep())], [Outcome::More, Outcome::Done]);
    assert_eq!(rig.sums().queued, 0);
}

#[test]
fn purging_a_credential_ends_its_sessions() {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    for publishes_wills in [false, true] {
        let mut rig = Rig::new();
        rig.claim(A, Claim { will: will(&words, 5), ..judged("one", 4) });
        let away = rig.claim(A, judged("two", 4));
        rig.ask(A, Command::Detach(detach(client("two"), &away)));
        rig.claim(A, Claim { fingerprints: vec![OTHER], ..claim("three") });
        assert_eq!(rig.lead(purge(5, publishes_wills)), Outcome::Done);
        assert_eq!(rig.wills().len(), usize::from(publishes_wills));
        assert_eq!(rig.sums().sessions, 1);
        assert_eq!(rig.ask(A, Command::Claim(judged("one", 4))), Outcome::JudgeAgain);
        assert!(matches!(rig.ask(A, Command::Claim(judged("one", 5))), Outcome::Claimed { .. }));
    }
}

#[test]
fn claims_evaluated_before_a_purge_are_rejected_for_a_day() {
    let mut rig = Rig::new();
    rig.lead(purge(5, false));
    rig.tick(23 * HOUR);
    rig.lead(purge(9, false));
    // An earlier purge that arrives late.
    rig.lead(purge(7, false));
    rig.tick(23 * HOUR);
    assert_eq!(rig.ask(A, Command::Claim(judged("c", 8))), Outcome::JudgeAgain);
    rig.tick(HOUR);
    assert_eq!(rig.tables(""), "N", "the purge record has expired");
}

#[test]
fn commands_from_a_replaced_process_are_ignored() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let new = Process { incarnation: [9; 16], ..A };
    rig.lead(Command::Greet(new));
    assert_eq!(rig.send(A, &[Command::Detach(detach(client("c"), &session))]), []);
    assert_eq!(query::processes(&rig.store), Ok(vec![A]), "the old process still holds its clients");
    rig.claim(new, claim("d"));
    rig.lead(Command::Greet(new));
    rig.claim(new, claim("e"));
    rig.lead(Command::Lost(A));
    assert_eq!(query::processes(&rig.store), Ok(vec![new]));
}

/// The node's previous process opened a stream before it exited, and that stream arrives late.
#[test]
fn a_process_that_was_replaced_by_mistake_resumes() {
    let mut rig = Rig::new();
    let new = Process { incarnation: [9; 16], ..A };
    rig.lead(Command::Greet(new));
    rig.claim(new, claim("c"));
    rig.lead(Command::Greet(A));
    rig.lead(Command::Greet(new));
    rig.claim(new, claim("d"));
    assert_eq!(rig.sums().sessions, 2);
}
