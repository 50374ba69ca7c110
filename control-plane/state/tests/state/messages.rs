//! The message log is bootstrapped only once.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

fn bootstrap(plane: &mut TestControlPlane, replica: u64) -> Result<Outcome, Refusal> {
    plane.run(Operation::FoundMessages { replica: NodeId(replica) })
}

#[test]
fn the_log_is_bootstrapped_only_once() {
    let mut plane = TestControlPlane::new();
    assert_eq!(query::message_log_bootstrap_replica(&plane.store), Ok(None));
    assert_eq!(bootstrap(&mut plane, 1).expect("bootstraps").changed, 1);
    assert_eq!(plane.changes(), [], "broker nodes need not know");
    assert_eq!(plane.last_entry().detail, "begun by replica 1 (replica-1)");
    assert!(query::features(&plane.store).expect("reads").contains(&"messages".to_owned()));

    let refusal = bootstrap(&mut plane, 1).expect_err("already bootstrapped").to_string();
    assert!(refusal.contains("begun by node `1` exists already"), "{refusal}");
    assert_eq!(query::message_log_bootstrap_replica(&plane.store), Ok(Some(NodeId(1))));
}

#[test]
fn only_a_replica_can_bootstrap_the_log() {
    let mut plane = TestControlPlane::new();
    let hash = [1; 32];
    let token = JoinToken { hash, kind: NodeKind::Broker, uses_left: None, expires: START.plus(DAY) };
    plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
    let fingerprint = Fingerprint([11; 32]);
    let node = NewNode { name: name("b1"), kind: NodeKind::Broker, address: None, fingerprint };
    plane.run(Operation::JoinNode { token: hash, node }).expect("joins");
    for (node, text) in [(2, "node 2 is a broker node"), (9, "there is no node `9`")] {
        let refusal = bootstrap(&mut plane, node).expect_err("is refused").to_string();
        assert!(refusal.contains(text), "{refusal}");
    }
    assert_eq!(query::message_log_bootstrap_replica(&plane.store), Ok(None));
}

#[test]
fn sessions_stay_on_their_nodes_until_the_setting_is_set() {
    let mut plane = TestControlPlane::new();
    assert_eq!(plane.view.settings().sessions, SessionStorageMode::Node);
    let set = Operation::SetSetting { key: "sessions".to_owned(), value: None, before: None };
    assert!(set.features().eq([Feature::Messages]));
    plane.run(set).expect("sets the default");
    assert_eq!(plane.view.settings().sessions, SessionStorageMode::Replicated);
}
