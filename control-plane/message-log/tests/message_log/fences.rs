//! Subscription responses that wait until every broker node knows their filter.

use std::time::Duration;

use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::{Effect, FrameDecoder, LeaderToNode, NodeToLeader, Outcome, Position, Process};

use crate::harness::{A, B, HIGH_LIMITS, interest};

const NOW: Duration = Duration::ZERO;
const PROOF: LeadershipProof = LeadershipProof { term: 1, commit: 7 };

/// Returns a new leader that knows nodes A and B.
fn elected() -> LogLeader {
    let row = |Process { node, .. }| BrokerNodeRow { node, name: node.to_string(), joined: 0, fence: None };
    LogLeader::new(NOW, PROOF.term, PROOF.commit, Duration::from_secs(10), [A, B].map(row))
}

/// Handles an item from a process, and returns the numbers of the commands of node A that are answered.
fn send(leader: &mut LogLeader, from: Process, item: &NodeToLeader<'_>) -> Vec<u64> {
    leader.handle_frame(NOW, from.node, &revoq_rows::encode(item).into()).expect("the frame is valid");
    while let Some(action) = leader.poll() {
        match action {
            LeaderAction::Announce(node) => leader.announce(node, PROOF.commit, [], true),
            LeaderAction::ConfirmLeadership => leader.handle_proof(NOW, Some(PROOF)),
        }
    }
    let frame = leader.take_frame(A.node).unwrap_or_default();
    let mut items = FrameDecoder::new(&frame);
    let mut answered = Vec::new();
    while let Some(item) = items.take::<LeaderToNode<'_>>().expect("the frame is valid") {
        if let LeaderToNode::Response { number, .. } = item {
            answered.push(number);
        }
    }
    answered
}

#[test]
fn a_repeated_subscription_waits_only_for_its_own_filter() {
    let mut leader = elected();
    for process in [A, B] {
        leader.open(NOW, process);
        send(&mut leader, process, &NodeToLeader::Renew(1));
        send(&mut leader, process, &NodeToLeader::AckInterest(PROOF.commit));
    }
    let subscribed = |number, is_new, index| {
        let since = Position::new(index, 1);
        let outcome = Outcome::Subscribed { filter: Some(since), is_new, since };
        Effect::Answer { to: Some(A), number, position: Position::new(8, number), outcome }
    };
    leader.handle_applied(
        NOW,
        8,
        &[interest("new", true), subscribed(1, true, 8), subscribed(2, false, 8), subscribed(3, false, 5)],
    );
    assert_eq!(send(&mut leader, A, &NodeToLeader::AckInterest(8)), [3]);
    assert_eq!(send(&mut leader, B, &NodeToLeader::AckInterest(8)), [1, 2]);
}

#[test]
fn a_webhook_is_confirmed_once_every_node_knows_its_filter() {
    let mut leader = elected();
    for process in [A, B] {
        leader.open(NOW, process);
        send(&mut leader, process, &NodeToLeader::Renew(1));
    }
    while leader.next_entry(0, HIGH_LIMITS).is_some() {
        leader.handle_entry_completed(NOW);
    }
    let since = Position::new(8, 1);
    let outcome = Outcome::Subscribed { filter: Some(since), is_new: true, since };
    leader.handle_applied(
        NOW,
        8,
        &[interest("new", true), Effect::Answer { to: None, number: 0, position: since, outcome }],
    );
    for (process, is_confirmed) in [(A, false), (B, true)] {
        send(&mut leader, process, &NodeToLeader::AckInterest(8));
        assert_eq!(leader.next_entry(0, HIGH_LIMITS).is_some(), is_confirmed);
    }
}
