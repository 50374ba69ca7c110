//! Broker nodes that an earlier release may have fenced or removed too early.

use std::time::Duration;

use revoq_credentials::*;
use revoq_state::cluster::epoch;
use revoq_state::compat::NodeHistory;
use revoq_state::*;

use crate::apply_admin::{join, token};
use crate::support::*;

const HOUR: u64 = 3_600;

/// A clock that shows this many seconds after the first step.
fn clock_at(seconds: u64) -> impl Fn(Millis, Duration) -> bool {
    move |since, time| since.plus(time.as_secs() * 1_000) <= START.plus(seconds * 1_000)
}

fn read(plane: &TestControlPlane) -> NodeHistory {
    NodeHistory::read(&plane.store).expect("reads").expect("is in format 3")
}

/// Stores the fence of the latest audit entry. The node has confirmed it, unless its grace period has expired.
fn store_fence(plane: &TestControlPlane, node: NodeId, expiry: Option<Millis>) -> Operation {
    let line = KeptFenceNode {
        node,
        name: "b1".to_owned(),
        end: if expiry.is_some() { FenceEnd::Fenced } else { FenceEnd::Confirmed },
        sessions_cut: 0,
        gate_micros: 0,
        confirmed_micros: 0,
        until: expiry,
        declared_dead_by: None,
    };
    let revision = plane.last_entry().revision;
    Operation::KeepFences { fences: vec![KeptFence { revision, nodes: vec![line] }], until: revision }
}

/// Runs steps such as `join` and `lease=3s` in format 3. Also returns the history of a replica that has followed every
/// step, and the node.
fn run(steps: &str) -> (TestControlPlane, NodeHistory, NodeId) {
    let mut plane = TestControlPlane::new();
    plane.run_unchecked(Operation::Repair {}).expect("migrates to format 3");
    plane.run_unchecked(Operation::UseFeature { name: Feature::Access.to_string() }).expect("stores fences");
    let (mut follower, mut node, mut now) = (read(&plane), NodeId(0), START);
    for step in steps.split(' ') {
        if step == "wait" {
            now = now.plus(HOUR * 1_000);
            continue;
        }
        let fence = |step| Operation::FenceNode { node, step };
        let (actor, operation) = match step {
            "join" => {
                let token = token(1, NodeKind::Broker, None);
                plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
                ("broker b1", join(1, "b1", NodeKind::Broker, 11))
            }
            "begin" => ("control-plane", fence(NodeFenceStep::Begin)),
            "complete" => {
                let row = query::node_fence(&plane.store, node).expect("reads").expect("has begun");
                ("control-plane", fence(NodeFenceStep::Complete(row.revision)))
            }
            "return" => ("control-plane", fence(NodeFenceStep::Reverse)),
            "forget" => ("control-plane", Operation::RemoveNode { node }),
            "leave" => ("broker b1", Operation::RemoveNode { node }),
            "remove" => ("alice", fence(NodeFenceStep::Remove)),
            "declare" => ("alice", fence(NodeFenceStep::DeclareDead("alice".to_owned()))),
            "expire" => ("control-plane", store_fence(&plane, node, Some(now))),
            "confirm" => ("control-plane", store_fence(&plane, node, None)),
            "prune" => ("alice", Operation::PruneAudit { until: plane.last_entry().number }),
            setting => {
                let (key, value) = setting.split_once('=').expect("is a setting");
                ("alice", Operation::set_setting(key.to_owned(), Some(value.to_owned()), None))
            }
        };
        node = plane.run_command(&Command::new(actor, now, operation)).expect(step).node.unwrap_or(node);
        follower.has_unknown_brokers(&plane.store, &[], |_, _| false).expect("reads");
    }
    (plane, follower, node)
}

/// The verdicts after `elapsed` seconds, of a replica that starts after the steps and of one that has followed them.
fn verdicts(steps: &str, elapsed: u64) -> (bool, bool) {
    let (plane, follower, _) = run(steps);
    let verdict = |mut history: NodeHistory| {
        history.has_unknown_brokers(&plane.store, &[], clock_at(elapsed)).expect("reads")
    };
    (verdict(read(&plane)), verdict(follower))
}

#[test]
fn an_expiry_that_is_not_committed_yet_is_checked_like_a_fence() {
    for (steps, elapsed, expected) in [
        ("join stale_grace=2s", 304, true),
        ("join stale_grace=2s", 305, false),
        ("join lease=3s begin", 0, true),
        ("join prune", HOUR, true),
        ("stale_grace=2s join", 0, false),
        ("join stale_grace=1h", 0, false),
        ("join begin complete stale_grace=2s", 0, false),
    ] {
        let (plane, _, node) = run(steps);
        let verdict = read(&plane).has_unknown_brokers(&plane.store, &[node], clock_at(elapsed));
        assert_eq!(verdict, Ok(expected), "{steps}, after {elapsed} s");
    }
}

#[test]
fn a_fence_after_a_decrease_is_no_proof_until_the_longer_settings_have_expired() {
    for (steps, elapsed, is_unknown) in [
        ("stale_grace=1h join stale_grace=2s begin complete", HOUR + 4, true),
        ("stale_grace=1h join stale_grace=2s begin complete", HOUR + 5, false),
        ("stale_grace=1h join stale_grace=2s begin complete remove complete", HOUR, true),
        ("stale_grace=1h join stale_grace=2s remove complete", HOUR, true),
        ("stale_grace=1h join wait stale_grace=2s begin complete", 2 * HOUR + 4, true),
        ("join begin return stale_grace=2s wait begin complete", HOUR, false),
        // Without node fencing, there was no cluster time.
        ("join stale_grace=2s wait begin complete", HOUR, true),
        ("stale_grace=1h join stale_grace=2s begin", 0, false),
        ("stale_grace=1h stale_grace=2s join begin complete", 0, false),
        ("stale_grace=1h join begin complete stale_grace=2s", 0, false),
        ("join stale_grace=1h begin complete", 0, false),
        ("stale_grace=1s lease=60s join lease=3s begin complete", 60, true),
        ("stale_grace=1s lease=60s join lease=3s begin complete", 61, false),
        ("join stale_grace=never stale_grace=2s begin complete forget", 1_000 * HOUR, true),
        ("stale_grace=never join stale_grace=2s begin complete stale_grace=never", 1_000 * HOUR, true),
        ("stale_grace=never join stale_grace=2s forget", 1_000 * HOUR, true),
        ("stale_grace=never join stale_grace=2s begin complete return", 0, false),
        ("stale_grace=never join stale_grace=2s begin complete leave", 0, false),
        ("stale_grace=never join stale_grace=2s begin complete declare forget", 0, false),
        ("stale_grace=never join stale_grace=2s declare return begin complete", 0, true),
    ] {
        let verdicts = verdicts(steps, elapsed);
        assert_eq!(verdicts, (is_unknown, is_unknown), "{steps}, after {elapsed} s");
    }
}

#[test]
fn an_expiry_in_a_stored_fence_is_checked_like_a_committed_one() {
    for (steps, elapsed, expected) in [
        ("stale_grace=never join stale_grace=2s expire", 1_000 * HOUR, (true, true)),
        ("stale_grace=1h join stale_grace=2s expire", HOUR + 4, (true, true)),
        ("stale_grace=1h join stale_grace=2s expire", HOUR + 5, (false, false)),
        ("stale_grace=2s join expire", 0, (false, false)),
        ("stale_grace=never join stale_grace=2s expire lease=9s confirm", 0, (false, false)),
        ("stale_grace=never join stale_grace=2s expire begin complete return", 0, (false, false)),
        ("stale_grace=never join stale_grace=2s begin return lease=9s expire", 0, (true, true)),
        ("stale_grace=never join stale_grace=2s expire leave", 0, (false, false)),
        ("stale_grace=never join stale_grace=2s expire declare", 0, (false, false)),
        ("join prune expire", 1_000 * HOUR, (true, false)),
    ] {
        assert_eq!(verdicts(steps, elapsed), expected, "{steps}, after {elapsed} s");
    }
}

#[test]
fn pruned_entries_may_have_recorded_any_grace_period() {
    for (steps, is_unknown) in [
        ("join begin complete forget prune", true),
        ("join leave prune", true),
        ("join begin complete prune", true),
        ("join begin complete prune forget", true),
        ("join prune begin complete", true),
        ("join prune", false),
        ("join prune leave", false),
        ("join declare prune", false),
        ("join prune declare forget", false),
        ("lease=9s prune join begin complete forget", false),
    ] {
        // The replica that has followed every step knows that no setting was lowered.
        assert_eq!(verdicts(steps, 1_000 * HOUR), (is_unknown, false), "{steps}");
    }
}

#[test]
fn only_a_shrink_to_one_replica_by_the_control_plane_may_be_a_forced_recovery() {
    for (actor, removed, expected) in [
        ("control-plane", &[2, 3][..], true),
        ("control-plane", &[1, 3], true),
        ("control-plane", &[1], false),
        ("alice", &[2, 3], false),
    ] {
        let mut plane = TestControlPlane::new();
        let token = token(1, NodeKind::Replica, Some(3));
        plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
        let replica = |id: u8| join(1, &format!("r{id}"), NodeKind::Replica, 10 + id);
        for id in [2, 3] {
            plane.run(replica(id)).expect("joins");
        }
        for &id in removed {
            let removal = Command::new(actor, START, Operation::RemoveNode { node: NodeId(id) });
            plane.run_command(&removal).expect("removes");
        }
        plane.run(replica(4)).expect("joins");
        let verdict = read(&plane).has_unknown_brokers(&plane.store, &[], clock_at(1_000 * HOUR));
        assert_eq!(verdict, Ok(expected), "{actor} removes {removed:?}");
    }
}

#[test]
fn the_migration_records_the_verdict() {
    for has_unknown_brokers in [false, true] {
        let mut plane = TestControlPlane::new();
        for operation in [Operation::Repair {}, Operation::MigrateToFormat4 { has_unknown_brokers }] {
            let command = Command::decode(&Command::new("control-plane", START, operation).encode());
            plane.run_unchecked(command.expect("decodes").operation).expect("migrates");
        }
        assert_eq!(epoch::awaits_unknown_brokers(&plane.store), Ok(has_unknown_brokers));
        assert!(NodeHistory::read(&plane.store).expect("reads").is_none());
    }
}
