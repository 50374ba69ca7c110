//! Distribution of mesh addresses to broker nodes.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

const TOKEN: [u8; 32] = [1; 32];

/// A cluster in which broker nodes can join.
pub(crate) fn with_join_token() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    let token = JoinToken { hash: TOKEN, kind: NodeKind::Broker, uses_left: None, expires: START.plus(DAY) };
    plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
    plane
}

/// Joins a broker node and returns its id. `certificate` determines its fingerprint.
pub(crate) fn join(plane: &mut TestControlPlane, named: &str, certificate: u8) -> NodeId {
    let fingerprint = Fingerprint([certificate; 32]);
    let node = NewNode { name: name(named), kind: NodeKind::Broker, address: None, fingerprint };
    plane.run(Operation::JoinNode { token: TOKEN, node }).expect("joins").node.expect("has an id")
}

fn set(plane: &mut TestControlPlane, node: NodeId, address: &str) -> Result<Outcome, Refusal> {
    let address = (!address.is_empty()).then(|| address.to_owned());
    plane.run(Operation::SetNodeAddress { node, address })
}

fn peers(plane: &TestControlPlane) -> Vec<(u64, &str, &str)> {
    plane.view.peers().map(|peer| (peer.node.0, peer.name.as_str(), peer.address.as_str())).collect()
}

#[test]
fn a_broker_is_a_peer_while_it_has_an_address() {
    let mut plane = with_join_token();
    let first = join(&mut plane, "b1", 11);
    let second = join(&mut plane, "b2", 12);
    assert_eq!(peers(&plane), [], "no node has an address yet");

    set(&mut plane, first, "b1.example:7001").expect("sets");
    set(&mut plane, second, "[::1]:7002").expect("sets");
    assert_eq!(peers(&plane), [(2, "b1", "b1.example:7001"), (3, "b2", "[::1]:7002")]);
    let fingerprints: Vec<_> = plane.view.peers().map(|peer| peer.fingerprint.0[0]).collect();
    assert_eq!(fingerprints, [11, 12]);
    assert_eq!(plane.affected, [], "no session is affected");

    set(&mut plane, first, "b1.example:7003").expect("moves");
    set(&mut plane, second, "").expect("leaves the mesh");
    assert_eq!(plane.changes(), [Change::PeerGone(second)]);
    assert_eq!(peers(&plane), [(2, "b1", "b1.example:7003")]);
    plane.run(Operation::RemoveNode { node: first }).expect("removes");
    assert_eq!(peers(&plane), []);
}

#[test]
fn an_unchanged_address_produces_no_event() {
    let mut plane = with_join_token();
    let node = join(&mut plane, "b1", 11);
    assert_eq!(set(&mut plane, node, "b1:7001").expect("sets").changed, 1);
    let entry = plane.last_entry();
    assert_eq!((entry.action.as_str(), entry.after.as_str()), ("node.address", "b1:7001"));
    let again = set(&mut plane, node, "b1:7001").expect("another replica was faster");
    assert_eq!((again.changed, again.unchanged), (0, 1));
    assert_eq!(plane.event, None);
}

#[test]
fn only_broker_nodes_can_set_an_address() {
    let mut plane = with_join_token();
    let node = join(&mut plane, "b1", 11);
    for (node, address, text) in [
        (NodeId(1), "r1:7000".to_owned(), "node 1 is a replica"),
        (NodeId(9), "b9:7000".to_owned(), "there is no node `9`"),
        (node, "b".repeat(limits::ADDRESS_BYTES_MAX + 1), "at most 256 bytes"),
    ] {
        let refusal = set(&mut plane, node, &address).expect_err("is refused").to_string();
        assert!(refusal.contains(text), "{refusal}");
    }
}

#[test]
fn the_first_address_enables_the_mesh_feature() {
    let mut plane = with_join_token();
    let node = join(&mut plane, "b1", 11);
    assert!(query::features(&plane.store).expect("reads").is_empty(), "no feature is needed yet");
    set(&mut plane, node, "b1:7001").expect("sets");
    assert_eq!(query::features(&plane.store).expect("reads"), ["mesh"]);
}

#[test]
fn a_fence_completes_only_for_the_row_that_was_evaluated() {
    let mut plane = with_join_token();
    let node = join(&mut plane, "broker", 7);
    let mut step = |step| plane.run_unchecked(Operation::FenceNode { node, step }).expect("applies");
    let first = step(NodeFenceStep::Begin).revision;
    step(NodeFenceStep::Reverse);
    let second = step(NodeFenceStep::Begin).revision;
    assert_eq!(step(NodeFenceStep::Complete(first)).changed, 0, "the fence was reversed in between");

    let setting = Operation::set_setting("stale_grace".to_owned(), Some("1h".to_owned()), None);
    let third = plane.run(setting).expect("applies").revision;
    let mut step = |step| plane.run_unchecked(Operation::FenceNode { node, step }).expect("applies");
    assert_eq!(step(NodeFenceStep::Complete(second)).changed, 0, "the grace period has changed");
    assert_eq!(step(NodeFenceStep::Complete(third)).changed, 1);
    assert_eq!(step(NodeFenceStep::Begin).changed, 0, "the node is fenced already");
    assert!(
        plane.run(Operation::FenceNode { node: NodeId(1), step: NodeFenceStep::Begin }).is_err(),
        "a replica"
    );
}
