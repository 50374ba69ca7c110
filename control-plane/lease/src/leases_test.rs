//! Unit tests for [`LeaseTracker`].
use std::time::Duration;

use revoq_credentials::{LeaseGracePeriod, NodeFence, NodeFenceStep, NodeFencing, NodeId, Revision};

use super::*;

const NODE: u64 = 7;
/// `LEASE_END` is a 5 s lease plus its margin. `GRACE_END` adds 10 s of grace plus drift.
const LEASE_END: Duration = Duration::from_millis(5_150);
const GRACE_END: Duration = Duration::from_millis(5_150 + 10_100);

const TERMS: LeaseTerms =
    LeaseTerms { lease: Duration::from_secs(5), grace: LeaseGracePeriod::Bounded(Duration::from_secs(10)) };

fn s(seconds: u64) -> MonotonicTime {
    Duration::from_secs(seconds)
}

fn row(node: u64) -> BrokerNodeRow {
    BrokerNodeRow { node, name: format!("broker-{node}"), joined: 0, fence: None }
}

fn renewal(process: u8, sequence: u64) -> LeaseRenewal {
    LeaseRenewal { node: NODE, incarnation: IncarnationId([process; 16]), sequence }
}

fn ack(process: u8, revision: u64) -> RevisionAck {
    RevisionAck {
        node: NODE,
        incarnation: IncarnationId([process; 16]),
        revision,
        sessions: None,
        cuts: Vec::new(),
        farewell: false,
    }
}

/// Returns a leader elected at 0 s and settled at revision 10, with one node that has never renewed.
fn leader() -> LeaseTracker {
    let mut leases = LeaseTracker::new(TERMS);
    leases.elected(s(0), 1);
    leases.record_proof(proof(1, 10));
    leases.rows(s(0), 10, []);
    assert!(leases.settled());
    leases.rows(s(0), 10, [row(NODE)]);
    leases
}

fn proof(term: u64, commit: u64) -> LeadershipProof {
    LeadershipProof { term, commit }
}

fn granted(
    leases: &mut LeaseTracker,
    now: MonotonicTime,
    process: u8,
    sequence: u64,
    commit: u64,
) -> Vec<LeaseGrant> {
    leases.renew(now, renewal(process, sequence)).expect("the leader knows the node");
    let batch = leases.begin_proof().expect("a renewal is queued");
    let term = leases.term().expect("the leader has a term");
    leases.complete_proof(&batch, proof(term, commit))
}

fn fence_status(leases: &LeaseTracker, now: MonotonicTime, target: u64) -> FenceStatus {
    leases.fence(now, target, target)[0].status
}

#[test]
fn a_node_without_a_lease_blocks_nothing() {
    let leases = leader();
    assert_eq!(fence_status(&leases, s(1), 11), FenceStatus::Fenced { since: None });
    assert_eq!(leases.pending_nodes(s(1), 11).nodes, 0);
}

#[test]
fn a_lease_blocks_until_the_ack() {
    let mut leases = leader();
    let grants = granted(&mut leases, s(1), 1, 1, 10);
    assert_eq!(grants, [LeaseGrant { renewal: renewal(1, 1), commit: 10, lease: s(5) }]);
    assert_eq!(fence_status(&leases, s(2), 11), FenceStatus::Waiting { until: s(1) + GRACE_END });
    let cut = SessionCutReport { revision: 11, sessions: 3, gate: Duration::from_micros(40) };
    assert!(leases.acknowledge(s(2), RevisionAck { cuts: vec![cut], ..ack(1, 11) }));
    let entry = &leases.fence(s(3), 11, 11)[0];
    assert_eq!((entry.status, entry.cut, entry.received), (FenceStatus::Confirmed, Some(cut), Some(s(2))));
    assert!(!leases.acknowledge(s(4), ack(1, 11)), "nothing new");
}

#[test]
fn a_fence_checks_nodes_one_at_a_time() {
    let mut leases = leader();
    leases.rows(s(0), 10, [row(1), row(2), row(3)]);
    for node in 1..=3 {
        let batch = {
            let wanted = LeaseRenewal { node, ..renewal(1, 1) };
            leases.renew(s(node), wanted).expect("the leader knows the node");
            leases.begin_proof().expect("a renewal is queued")
        };
        leases.complete_proof(&batch, proof(leases.term().expect("the leader has a term"), 10));
    }
    let mut nodes: Vec<u64> = leases.node_ids().collect();
    assert_eq!(leases.next_pending_deadline(s(4), 11, &mut nodes), Some(s(3) + GRACE_END), "node 3");
    leases.acknowledge(s(4), RevisionAck { node: 1, ..ack(1, 11) });
    leases.acknowledge(s(4), RevisionAck { node: 3, ..ack(1, 11) });
    assert_eq!(leases.next_pending_deadline(s(4), 11, &mut nodes), Some(s(2) + GRACE_END));
    assert_eq!(nodes, [1, 2], "node 1 was not checked");
    assert_eq!(
        leases.next_pending_deadline(s(2) + GRACE_END, 11, &mut nodes),
        None,
        "node 2 has expired and node 1 has acknowledged"
    );
    assert!(nodes.is_empty());
}

#[test]
fn a_lease_blocks_until_its_grace_period_expires() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    let end = s(1) + GRACE_END;
    assert!(matches!(fence_status(&leases, end - Duration::from_millis(1), 11), FenceStatus::Waiting { .. }));
    assert_eq!(fence_status(&leases, end, 11), FenceStatus::Fenced { since: Some(end) });
    assert_eq!(leases.pending_nodes(end, 11), FencePendingNodes::default());
}

#[test]
fn with_unbounded_grace_an_expired_node_is_unconfirmed() {
    let mut leases = leader();
    leases.set_terms(s(0), 5, LeaseTerms { grace: LeaseGracePeriod::Never, ..TERMS });
    granted(&mut leases, s(1), 1, 1, 10);
    assert_eq!(fence_status(&leases, s(2), 11), FenceStatus::Waiting { until: s(1) + LEASE_END });
    assert_eq!(fence_status(&leases, s(7), 11), FenceStatus::Unconfirmed { since: s(1) + LEASE_END });
    leases.acknowledge(s(8), ack(1, 11));
    assert_eq!(fence_status(&leases, s(8), 11), FenceStatus::Confirmed);
}

#[test]
fn a_shorter_grace_applies_only_once_it_is_acknowledged() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.set_terms(s(2), 11, LeaseTerms { grace: LeaseGracePeriod::Bounded(Duration::ZERO), ..TERMS });
    assert_eq!(fence_status(&leases, s(2), 12), FenceStatus::Waiting { until: s(1) + GRACE_END });
    leases.acknowledge(s(2), ack(1, 11));
    assert_eq!(fence_status(&leases, s(2), 12), FenceStatus::Waiting { until: s(1) + LEASE_END });
}

#[test]
fn a_renewal_blocks_from_its_receipt_until_its_proof_fails() {
    let mut leases = leader();
    leases.renew(s(1), renewal(1, 1)).expect("accepted");
    assert!(
        matches!(fence_status(&leases, s(1), 11), FenceStatus::Waiting { .. }),
        "a grant may be in flight"
    );
    let batch = leases.begin_proof().expect("a renewal is queued");
    assert!(leases.begin_proof().is_none(), "the batch took every renewal");
    leases.fail_proof(&batch);
    assert_eq!(fence_status(&leases, s(1), 11), FenceStatus::Fenced { since: None });
    assert!(leases.complete_proof(&batch, proof(1, 10)).is_empty(), "the batch has already failed");
}

#[test]
fn a_duplicate_renewal_joins_only_one_batch() {
    let mut leases = leader();
    leases.renew(s(1), renewal(1, 1)).expect("accepted");
    let first = leases.begin_proof().expect("a renewal is queued");
    leases.renew(s(1), renewal(1, 1)).expect("a duplicate is accepted");
    assert!(leases.begin_proof().is_none(), "the renewal is already in a batch");
    leases.fail_proof(&first);
    // Revision 11 is committed and its fence is complete. A proof that started earlier must not grant at 10.
    assert_eq!(fence_status(&leases, s(1), 11), FenceStatus::Fenced { since: None });
    leases.renew(s(1), renewal(1, 1)).expect("accepted again");
    let second = leases.begin_proof().expect("a renewal is queued");
    assert!(matches!(fence_status(&leases, s(1), 11), FenceStatus::Waiting { .. }));
    assert_eq!(leases.complete_proof(&second, proof(1, 11)).len(), 1);
}

#[test]
fn a_proof_for_another_term_is_ignored() {
    let mut leases = leader();
    // The replica was deposed and re-elected in term 3, but `leases` does not know yet. Another leader
    // granted leases in term 2.
    leases.renew(s(1), renewal(1, 1)).expect("accepted");
    let batch = leases.begin_proof().expect("a renewal is queued");
    assert!(leases.complete_proof(&batch, proof(3, 30)).is_empty());
    leases.record_proof(proof(3, 30));
    assert!(!leases.covers(20));
    // Now the election is reported, and a proof from term 1 arrives late.
    leases.elected(s(2), 3);
    leases.record_proof(proof(1, 10));
    leases.rows(s(2), 10, [row(NODE)]);
    assert!(!leases.settled(), "nodes may have joined in term 2");
    leases.acknowledge(s(2), ack(1, 10));
    assert!(matches!(fence_status(&leases, s(2), 5), FenceStatus::Waiting { .. }), "a lease is presumed");
    leases.record_proof(proof(3, 30));
    leases.rows(s(2), 30, [row(NODE), row(8)]);
    assert!(leases.covers(30));
}

#[test]
fn a_grant_that_requires_the_revision_does_not_block_its_fence() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    // A one-way partition: the broker keeps renewing but never acknowledges 11.
    for second in 2..20 {
        granted(&mut leases, s(second), 1, second, 11);
    }
    let end = s(1) + GRACE_END;
    assert_eq!(fence_status(&leases, end, 11), FenceStatus::Fenced { since: Some(end) });
    assert!(matches!(fence_status(&leases, end, 12), FenceStatus::Waiting { .. }));
}

#[test]
fn a_lagging_process_gets_no_more_leases() {
    let mut leases = leader();
    for second in 1..=16 {
        granted(&mut leases, s(second), 1, second, 10 + second);
    }
    assert_eq!(leases.renew(s(17), renewal(1, 17)), Err(RenewalError::TooMany(NODE)));
    assert_eq!(
        fence_status(&leases, s(17), 11),
        FenceStatus::Fenced { since: None },
        "every grant requires 11"
    );
    assert_eq!(fence_status(&leases, s(16), 12), FenceStatus::Waiting { until: s(1) + GRACE_END });
    leases.acknowledge(s(17), ack(1, 20));
    assert_eq!(fence_status(&leases, s(17), 20), FenceStatus::Confirmed);
    assert_eq!(fence_status(&leases, s(17), 21), FenceStatus::Waiting { until: s(10) + GRACE_END });
    assert_eq!(leases.renew(s(17), renewal(1, 17)), Ok(()));
}

#[test]
fn a_new_leader_presumes_old_leases() {
    let mut leases = leader();
    leases.elected(s(100), 2);
    assert!(!leases.settled());
    leases.record_proof(proof(2, 20));
    assert!(!leases.covers(20));
    leases.rows(s(100), 19, [row(NODE), row(8)]);
    assert!(!leases.settled(), "the rows predate the election");
    leases.rows(s(101), 20, [row(NODE), row(8)]);
    assert!(leases.settled());
    assert!(leases.covers(20));
    assert!(!leases.covers(21), "a later leader may have committed it");
    leases.rows(s(102), 21, [row(NODE), row(8), row(9)]);
    let end = s(100) + GRACE_END;
    let statuses = |leases: &LeaseTracker, now| {
        leases.fence(now, 15, 15).iter().map(|entry| entry.status).collect::<Vec<_>>()
    };
    let waiting = FenceStatus::Waiting { until: end };
    assert_eq!(
        statuses(&leases, s(102)),
        [waiting, waiting, FenceStatus::Fenced { since: None }],
        "node 9 joined under this leader"
    );
    // An ack of a revision from this term lifts the presumption that the node holds a lease. An ack of a
    // revision from an earlier term could be arbitrarily old.
    leases.acknowledge(s(103), ack(1, 19));
    assert_eq!(statuses(&leases, s(103))[0], waiting);
    leases.acknowledge(s(104), ack(1, 20));
    assert_eq!(statuses(&leases, s(104))[0], FenceStatus::Confirmed);
    assert_eq!(statuses(&leases, end)[1], FenceStatus::Fenced { since: Some(end) });
    // The lease that the previous leader may have granted to this same process still counts.
    assert_eq!(fence_status(&leases, s(104), 21), waiting);
}

#[test]
fn a_new_leader_presumes_the_longest_lease_that_may_still_run() {
    let mut leases = LeaseTracker::new(LeaseTerms { lease: s(60), ..TERMS });
    leases.set_terms(s(99), 15, TERMS);
    leases.elected(s(100), 2);
    leases.record_proof(proof(2, 20));
    leases.rows(s(100), 20, [row(NODE)]);
    let FenceStatus::Waiting { until } = fence_status(&leases, s(101), 20) else {
        panic!("no presumed lease")
    };
    assert!(until > s(170), "60 s of lease and 10 s of grace: {until:?}");
}

#[test]
fn a_new_leader_presumes_no_grace_that_ended_before_the_node_joined() {
    let mut leases = LeaseTracker::new(TERMS);
    leases.set_terms(s(0), 5, LeaseTerms { grace: LeaseGracePeriod::Bounded(Duration::ZERO), ..TERMS });
    leases.elected(s(1), 1);
    leases.record_proof(proof(1, 10));
    leases.rows(s(1), 10, [BrokerNodeRow { joined: 4, ..row(1) }, BrokerNodeRow { joined: 5, ..row(2) }]);
    let lines = leases.fence(s(1), 11, 11);
    assert_eq!(lines[0].status, FenceStatus::Waiting { until: s(1) + GRACE_END }, "its view may be older");
    assert_eq!(lines[1].status, FenceStatus::Waiting { until: s(1) + LEASE_END });
}

#[test]
fn a_successor_process_ends_the_leases_of_its_predecessor() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    // The process is killed, and its successor starts from a snapshot at revision 10.
    granted(&mut leases, s(2), 2, 1, 10);
    leases.acknowledge(s(2), ack(2, 10));
    assert!(matches!(fence_status(&leases, s(2), 11), FenceStatus::Waiting { .. }));
    leases.acknowledge(s(3), ack(2, 11));
    assert_eq!(
        fence_status(&leases, s(3), 11),
        FenceStatus::Confirmed,
        "the first was alive before 11, the second after"
    );
    // A late message from the dead process does not affect its successor.
    leases.acknowledge(s(3), ack(1, 10));
    assert_eq!(fence_status(&leases, s(3), 11), FenceStatus::Confirmed);
    assert!(matches!(fence_status(&leases, s(4), 12), FenceStatus::Waiting { .. }));
}

#[test]
fn processes_whose_order_is_not_known_both_count() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    granted(&mut leases, s(2), 2, 1, 12);
    leases.acknowledge(s(3), ack(1, 12));
    assert!(matches!(fence_status(&leases, s(3), 13), FenceStatus::Waiting { .. }));
    leases.acknowledge(s(3), ack(2, 13));
    assert_eq!(fence_status(&leases, s(3), 13), FenceStatus::Confirmed);
}

#[test]
fn excess_processes_are_rejected_until_one_expires() {
    let mut leases = leader();
    for process in 1..=8 {
        granted(&mut leases, s(1), process, 1, 10);
    }
    assert_eq!(leases.renew(s(2), renewal(9, 1)), Err(RenewalError::TooMany(NODE)));
    assert_eq!(leases.renew(s(30), renewal(9, 1)), Ok(()));
}

#[test]
fn a_farewell_ends_the_lease() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.acknowledge(s(2), RevisionAck { farewell: true, ..ack(1, 10) });
    assert_eq!(fence_status(&leases, s(2), 11), FenceStatus::Fenced { since: None });
    assert_eq!(leases.renew(s(3), renewal(1, 2)), Err(RenewalError::ProcessEnded(NODE)), "a late renewal");
    assert_eq!(leases.renew(s(3), renewal(2, 1)), Ok(()), "the next process");
}

#[test]
fn a_removed_node_blocks_as_long_as_it_may_serve() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.rows(s(2), 12, []);
    assert_eq!(leases.renew(s(2), renewal(1, 2)), Err(RenewalError::UnknownNode(NODE)));
    assert_eq!(fence_status(&leases, s(2), 12), FenceStatus::Waiting { until: s(1) + GRACE_END });
    leases.acknowledge(s(3), ack(1, 12));
    assert!(leases.fence(s(3), 12, 12).is_empty(), "the node has cut all its sessions");

    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.rows(s(2), 12, []);
    leases.elected(s(3), 2);
    leases.record_proof(proof(2, 13));
    leases.rows(s(3), 13, []);
    assert_eq!(leases.pending_nodes(s(4), 13).nodes, 1, "presumed, although its row is gone");
    leases.rows(s(20), 14, []);
    assert!(leases.fence(s(20), 14, 14).is_empty());
}

#[test]
fn only_the_leader_tracks_leases() {
    let mut leases = leader();
    leases.deposed();
    assert_eq!(leases.renew(s(1), renewal(1, 1)), Err(RenewalError::NotLeader));
    assert!(!leases.acknowledge(s(1), ack(1, 11)));
    assert!(!leases.settled());
    let mut leases = leader();
    leases.renew(s(1), renewal(1, 1)).expect("accepted");
    let batch = leases.begin_proof().expect("a renewal is queued");
    leases.deposed();
    leases.elected(s(2), 3);
    assert!(
        leases.complete_proof(&batch, proof(3, 11)).is_empty(),
        "a proof of an earlier term grants nothing in this one"
    );
}

#[test]
fn an_unknown_node_is_refused() {
    let mut leases = leader();
    let unknown = LeaseRenewal { node: 99, ..renewal(1, 1) };
    assert_eq!(leases.renew(s(1), unknown), Err(RenewalError::UnknownNode(99)));
    assert!(!leases.acknowledge(s(1), RevisionAck { node: 99, ..ack(1, 11) }));
}

#[test]
fn the_node_status_reflects_the_lease_state() {
    use crate::NodeLeaseState;
    let mut leases = leader();
    let state = |leases: &LeaseTracker, now| leases.status(now)[0].state;
    assert_eq!(state(&leases, s(1)), NodeLeaseState::Gone);
    granted(&mut leases, s(1), 1, 1, 10);
    leases.acknowledge(s(1), RevisionAck { sessions: Some(4), ..ack(1, 10) });
    let entry = &leases.status(s(2))[0];
    assert_eq!((entry.state, entry.sessions, entry.revision), (NodeLeaseState::Fresh, 4, 10));
    assert_eq!(entry.until, Some(s(1) + LEASE_END));
    assert_eq!(state(&leases, s(10)), NodeLeaseState::Stale);
    assert_eq!(state(&leases, s(20)), NodeLeaseState::Fenced);
    assert!(leases.forgettable_nodes(s(20), s(60)).is_empty());
    assert_eq!(leases.forgettable_nodes(s(80), s(60)), [NODE]);
    leases.elected(s(100), 2);
    assert_eq!(state(&leases, s(101)), NodeLeaseState::Stale, "the previous leader may have granted a lease");
    leases.set_terms(s(101), 30, LeaseTerms { grace: LeaseGracePeriod::Never, ..TERMS });
    assert!(leases.forgettable_nodes(s(1_000_000), s(60)).is_empty());
}

#[test]
fn no_fence_waits_for_an_exited_node() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.acknowledge(s(1), ack(1, 11));
    assert_eq!(leases.pending_nodes(s(2), 12).nodes, 1);
    leases.exit(NODE, 13);
    let statuses = |leases: &LeaseTracker, revision| -> Vec<FenceStatus> {
        leases.fence(s(2), revision, revision).iter().map(|line| line.status).collect()
    };
    assert_eq!(statuses(&leases, 11), [FenceStatus::Confirmed]);
    assert_eq!(statuses(&leases, 12), [FenceStatus::Exited]);
    assert!(statuses(&leases, 13).is_empty() && leases.status(s(2)).is_empty());
    assert_eq!(leases.renew(s(2), renewal(1, 2)), Err(RenewalError::UnknownNode(NODE)), "a late renewal");
    leases.elected(s(2), 2);
    assert_eq!(leases.pending_nodes(s(2), 12).nodes, 0, "a new leader presumes no lease");
}

fn fenced_row(state: NodeFencing, revision: u64, is_removed: bool) -> BrokerNodeRow {
    let node = NodeId(NODE);
    let name = "broker".parse().expect("a name");
    let fence = NodeFence { node, name, joined: None, state, revision: Revision(revision), is_removed };
    BrokerNodeRow { fence: Some(fence), ..row(NODE) }
}

#[test]
fn a_declaration_for_a_node_without_a_row_is_kept_if_a_grace_period_was_unbounded() {
    for (grace, forgettable) in [(LeaseGracePeriod::Never, &[][..]), (TERMS.grace, &[NODE])] {
        let mut leases = LeaseTracker::new(LeaseTerms { grace, ..TERMS });
        leases.set_terms(s(0), 7, TERMS);
        leases.elected(s(0), 1);
        leases.record_proof(LeadershipProof { term: 1, commit: 12 });
        leases.rows(s(0), 12, [fenced_row(NodeFencing::DeclaredDead("alice".to_owned()), 12, true)]);
        assert_eq!(leases.forgettable_nodes(s(1_000), s(60)), forgettable, "{grace}");
    }
}

fn due_step(leases: &LeaseTracker, now: MonotonicTime) -> Option<NodeFenceStep> {
    leases.due_fence_steps(now, u64::MAX).pop().map(|(_, step)| step)
}

#[test]
fn a_silent_node_is_fenced_in_two_steps_and_no_later_leader_waits_for_it() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    assert_eq!(due_step(&leases, s(15)), None);
    assert_eq!(due_step(&leases, s(17)), Some(NodeFenceStep::Begin));
    leases.rows(s(17), 11, [fenced_row(NodeFencing::Pending, 11, false)]);
    assert_eq!(due_step(&leases, s(17)), None, "the row is not covered");
    leases.record_proof(proof(1, 11));
    assert!(leases.due_fence_steps(s(17), 10).is_empty(), "the terms may be out of date");
    assert_eq!(due_step(&leases, s(17)), Some(NodeFenceStep::Complete(Revision(11))));

    leases.rows(s(17), 12, [fenced_row(NodeFencing::Fenced, 12, false)]);
    leases.elected(s(18), 2);
    assert!(
        matches!(fence_status(&leases, s(18), 14), FenceStatus::Waiting { .. }),
        "the rows may be out of date"
    );
    leases.record_proof(proof(2, 14));
    leases.rows(s(18), 14, [fenced_row(NodeFencing::Fenced, 12, false)]);
    assert_eq!(fence_status(&leases, s(18), 14), FenceStatus::Fenced { since: None });
    assert_eq!(leases.status(s(18))[0].state, NodeLeaseState::Fenced);
}

#[test]
fn a_fenced_node_gets_no_lease_until_the_reversal_is_committed() {
    let mut leases = leader();
    leases.renew(s(1), renewal(1, 1)).expect("the node is not fenced yet");
    let batch = leases.begin_proof().expect("a renewal is queued");
    leases.rows(s(1), 11, [fenced_row(NodeFencing::Pending, 11, false)]);
    assert_eq!(leases.complete_proof(&batch, proof(1, 11)), []);
    assert_eq!(leases.renew(s(2), renewal(1, 2)), Err(RenewalError::Fenced(NODE)));
    assert_eq!(due_step(&leases, s(2)), Some(NodeFenceStep::Reverse));
    leases.rows(s(2), 12, [row(NODE)]);
    assert_eq!(due_step(&leases, s(3)), None, "the node has time to repeat its request");
    assert_eq!(granted(&mut leases, s(3), 1, 3, 12).len(), 1);
}

#[test]
fn a_declaration_ends_the_wait_until_the_node_is_heard_from() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.rows(s(7), 12, [fenced_row(NodeFencing::DeclaredDead("alice".to_owned()), 12, false)]);
    let line = leases.fence(s(7), 11, 11).remove(0);
    assert_eq!((line.status, line.declared_dead_by.as_deref()), (FenceStatus::DeclaredDead, Some("alice")));
    assert_eq!(leases.renew(s(8), renewal(1, 2)), Err(RenewalError::Fenced(NODE)));
    assert!(matches!(fence_status(&leases, s(8), 11), FenceStatus::Waiting { .. }));
}

#[test]
fn a_removed_node_is_waited_for_until_it_acknowledges_its_removal() {
    let mut leases = leader();
    granted(&mut leases, s(1), 1, 1, 10);
    leases.rows(s(2), 11, [fenced_row(NodeFencing::Pending, 11, true)]);
    leases.record_proof(proof(1, 11));
    assert_eq!(due_step(&leases, s(2)), None);
    leases.acknowledge(s(2), ack(1, 11));
    assert_eq!(due_step(&leases, s(2)), Some(NodeFenceStep::Complete(Revision(11))));
}
