//! Drain and rebalance commands, and the events that they send to broker nodes.

use revoq_credentials::*;
use revoq_state::*;

use crate::peers::{join, with_join_token};
use crate::support::*;

/// Returns a control plane with a broker node `b1`.
fn plane() -> TestControlPlane {
    let mut plane = with_join_token();
    join(&mut plane, "b1", 11);
    plane
}

fn set(plane: &mut TestControlPlane, named: &str, duration_ms: Option<u64>) -> Result<Outcome, Refusal> {
    plane.run(Operation::SetDrain { node: name(named), duration_ms })
}

/// Returns the drain duration of `b1` according to the view.
fn duration_ms(plane: &TestControlPlane) -> Option<u64> {
    plane.view.drained("b1").map(|drained| drained.duration_ms)
}

#[test]
fn a_node_stays_drained_until_it_is_undrained() {
    let mut plane = plane();
    let first = NodeId(2);
    set(&mut plane, "b1", Some(300_000)).expect("drains");
    assert_eq!(duration_ms(&plane), Some(300_000));
    assert_eq!(plane.affected, [], "no session is re-evaluated");
    let entry = plane.last_entry();
    assert_eq!([entry.action, entry.subject, entry.detail], ["node.drain", "node b1", "within 5m"]);

    // The drain also applies to a new process with the same name.
    plane.run(Operation::RemoveNode { node: first }).expect("removes");
    join(&mut plane, "b1", 12);
    assert_eq!(duration_ms(&plane), Some(300_000));
    set(&mut plane, "b1", Some(0)).expect("shortens the drain");
    assert_eq!(duration_ms(&plane), Some(0));

    assert_eq!(set(&mut plane, "b1", None).expect("undrains").changed, 1);
    assert_eq!((duration_ms(&plane), plane.last_entry().action.as_str()), (None, "node.undrain"));
    assert_eq!(set(&mut plane, "b1", None).expect("is not drained").unchanged, 1);
    assert_eq!(plane.event, None);
}

#[test]
fn invalid_drain_commands_are_refused() {
    let mut plane = plane();
    let replica = query::nodes(&plane.store).expect("reads")[0].name.to_string();
    for (named, duration_ms, text) in [
        ("b2", 1, "there is no broker node `b2`"),
        (replica.as_str(), 1, "there is no broker node"),
        ("b1", limits::DRAIN_DURATION_MS_MAX + 1, "give at most 1d"),
    ] {
        let refusal = set(&mut plane, named, Some(duration_ms)).expect_err("is refused").to_string();
        assert!(refusal.contains(text), "{refusal}");
    }
    set(&mut plane, "b1", Some(1)).expect("drains");
    plane.run(Operation::RemoveNode { node: NodeId(2) }).expect("removes");
    assert_eq!(set(&mut plane, "b1", None).expect("undrains a removed node").changed, 1);
}

#[test]
fn a_rebalance_is_broadcast_and_needs_the_drain_feature() {
    let mut plane = plane();
    plane.run(Operation::Rebalance { share: 70, duration_ms: 600_000 }).expect("rebalances");
    assert_eq!(plane.changes(), [Change::Rebalance(Rebalance { share: 70, duration_ms: 600_000 })]);
    assert_eq!(plane.last_entry().detail, "to 70 sessions each, within 10m");
    assert_eq!(query::features(&plane.store).expect("reads"), ["drain"]);
}
