//! Broker nodes that an earlier release may have fenced or removed too early.

use std::time::Duration;

use revoq_credentials::*;
use revoq_state::cluster::epoch;
use revoq_state::compat::NodeHistory;
use revoq_state::*;

use crate::apply_admin::{join, token};
use crate::support::*;

/// Runs steps such as `join` and `lease=3s` in format 3. Returns the verdict after `elapsed`, both of a replica that
/// starts afterwards and of one that has followed every step.
fn verdicts(steps: &str, elapsed: Duration) -> (bool, bool) {
    let mut plane = TestControlPlane::new();
    plane.run_unchecked(Operation::Repair {}).expect("migrates to format 3");
    let read =
        |plane: &TestControlPlane| NodeHistory::read(&plane.store).expect("reads").expect("is in format 3");
    let verdict = |history: &mut NodeHistory, plane: &TestControlPlane| {
        history.has_unknown_brokers(&plane.store, |_, time| time <= elapsed).expect("reads")
    };
    let (mut follower, mut node) = (read(&plane), NodeId(0));
    for step in steps.split(' ') {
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
            "prune" => ("alice", Operation::PruneAudit { until: plane.last_entry().number }),
            setting => {
                let (key, value) = setting.split_once('=').expect("is a setting");
                ("alice", Operation::set_setting(key.to_owned(), Some(value.to_owned()), None))
            }
        };
        node = plane.run_command(&Command::new(actor, START, operation)).expect(step).node.unwrap_or(node);
        verdict(&mut follower, &plane);
    }
    (verdict(&mut read(&plane), &plane), verdict(&mut follower, &plane))
}

#[test]
fn a_fence_after_a_decrease_is_no_proof_until_the_longer_settings_have_expired() {
    const HOUR: u64 = 3_600;
    for (steps, elapsed, is_unknown) in [
        ("stale_grace=1h join stale_grace=2s begin complete", HOUR + 4, true),
        ("stale_grace=1h join stale_grace=2s begin complete", HOUR + 5, false),
        ("stale_grace=1h join stale_grace=2s begin complete remove complete", HOUR, true),
        ("stale_grace=1h join stale_grace=2s remove complete", HOUR, true),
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
        let verdicts = verdicts(steps, Duration::from_secs(elapsed));
        assert_eq!(verdicts, (is_unknown, is_unknown), "{steps}, after {elapsed} s");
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
        assert_eq!(verdicts(steps, Duration::MAX), (is_unknown, false), "{steps}");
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
