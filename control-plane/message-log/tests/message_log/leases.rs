//! The leases that the leader grants to broker nodes.

use std::time::Duration;

use revoq_credentials::{NodeFence, NodeFencing, NodeId, Revision};
use revoq_lease::{BrokerNodeRow, LeadershipProof};
use revoq_message_log::leader::{LeaderAction, LogLeader};
use revoq_message_log::{Effect, FrameDecoder, LeaderToNode, NodeToLeader, Outcome, Position, Process};

use crate::harness::{A, B, interest};

const NOW: Duration = Duration::ZERO;
const PROOF: LeadershipProof = LeadershipProof { term: 3, commit: 7 };

pub(crate) fn row(process: Process) -> BrokerNodeRow {
    BrokerNodeRow { node: process.node, name: format!("broker-{}", process.node), joined: 0, fence: None }
}

fn elected(nodes: impl IntoIterator<Item = BrokerNodeRow>) -> LogLeader {
    LogLeader::new(NOW, PROOF.term, PROOF.commit, Duration::from_secs(10), nodes)
}

fn send(leader: &mut LogLeader, from: Process, item: &NodeToLeader<'_>) {
    let frame = minicbor::to_vec(item).expect("an item");
    leader.handle_frame(NOW, from.node, &frame.into()).expect("a frame");
}

/// Performs the leader's actions, and counts the selected items that it sends to a process.
fn count_sent(leader: &mut LogLeader, to: Process, is_selected: fn(&LeaderToNode<'_>) -> bool) -> usize {
    while let Some(action) = leader.poll() {
        match action {
            LeaderAction::Announce(node) => leader.announce(node, PROOF.commit, [], true),
            LeaderAction::ConfirmLeadership => leader.handle_proof(NOW, Some(PROOF)),
        }
    }
    let mut count = 0;
    while let Some(frame) = leader.take_frame(to.node) {
        let mut items = FrameDecoder::new(&frame);
        while let Some(item) = items.take::<LeaderToNode<'_>>().expect("items") {
            count += usize::from(is_selected(&item));
        }
    }
    count
}

fn grants(leader: &mut LogLeader, to: Process) -> usize {
    count_sent(leader, to, |item| matches!(item, LeaderToNode::Grant { .. }))
}

fn responses(leader: &mut LogLeader, to: Process) -> usize {
    count_sent(leader, to, |item| matches!(item, LeaderToNode::Response { .. }))
}

/// Applies a subscription of a persistent session on node A, and lets that node acknowledge it.
fn subscribe(leader: &mut LogLeader) {
    let index = PROOF.commit + 1;
    let filter = Position::end_of(PROOF.commit);
    let outcome = Outcome::Subscribed { filter: Some(filter), is_new: true, since: filter };
    let effects = [interest("a", true), Effect::Answer { to: Some(A), number: 1, position: filter, outcome }];
    leader.handle_applied(NOW, index, &effects);
    send(leader, A, &NodeToLeader::AckInterest(index));
}

#[test]
fn the_first_renewal_of_a_term_is_granted() {
    let mut leader = elected([row(A)]);
    leader.open(NOW, A);
    send(&mut leader, A, &NodeToLeader::Renew(1));
    assert_eq!(grants(&mut leader, A), 1);
}

#[test]
fn a_rejected_renewal_is_granted_as_soon_as_the_node_row_allows_it() {
    let fence = NodeFence {
        node: NodeId(A.node),
        name: "broker-1".parse().expect("a name"),
        joined: None,
        state: NodeFencing::Fenced,
        revision: Revision(1),
        is_removed: false,
    };
    for before in [None, Some(BrokerNodeRow { fence: Some(fence), ..row(A) })] {
        let mut leader = elected(before.clone());
        leader.open(NOW, A);
        send(&mut leader, A, &NodeToLeader::Renew(1));
        leader.handle_nodes(NOW, before);
        assert_eq!(grants(&mut leader, A), 0);
        for expected in [1, 0] {
            leader.handle_nodes(NOW, [row(A)]);
            assert_eq!(grants(&mut leader, A), expected);
        }
    }
}

#[test]
fn a_subscription_waits_for_a_node_that_may_hold_a_lease_from_an_earlier_leader() {
    let mut leader = elected([row(A), row(B)]);
    leader.open(NOW, A);
    subscribe(&mut leader);
    assert_eq!(responses(&mut leader, A), 0);
    leader.handle_timeout(Duration::from_secs(11));
    assert_eq!(responses(&mut leader, A), 1);
}

#[test]
fn a_subscription_waits_for_a_leased_node_until_its_row_shows_that_it_has_stopped() {
    let fenced = |state, is_removed| {
        let fence = NodeFence { state, is_removed, ..NodeFence::without_row(NodeId(B.node), Revision(1)) };
        BrokerNodeRow { fence: Some(fence), ..row(B) }
    };
    for stopped in [None, Some(fenced(NodeFencing::Fenced, false))] {
        let mut leader = elected([row(A), row(B)]);
        [A, B].into_iter().for_each(|process| leader.open(NOW, process));
        send(&mut leader, B, &NodeToLeader::Renew(1));
        assert_eq!(grants(&mut leader, B), 1);
        leader.close(NOW, B.node);
        subscribe(&mut leader);
        for serving in [row(B), fenced(NodeFencing::Pending, true)] {
            leader.handle_nodes(NOW, [row(A), serving]);
            assert_eq!(responses(&mut leader, A), 0);
        }
        leader.handle_nodes(NOW, [row(A)].into_iter().chain(stopped));
        assert_eq!(responses(&mut leader, A), 1);
    }
}

#[test]
fn a_subscription_does_not_wait_for_the_earlier_process_of_a_node() {
    let mut leader = elected([row(A), row(B)]);
    let successor = Process { incarnation: [0xff; 16], ..B };
    [A, B].into_iter().for_each(|process| leader.open(NOW, process));
    send(&mut leader, B, &NodeToLeader::Renew(1));
    assert_eq!(grants(&mut leader, B), 1);
    leader.open(NOW, successor);
    subscribe(&mut leader);
    assert_eq!(responses(&mut leader, A), 0);
    send(&mut leader, successor, &NodeToLeader::AckInterest(PROOF.commit + 1));
    assert_eq!(responses(&mut leader, A), 1);
}

#[test]
fn a_subscription_does_not_wait_for_a_node_that_joined_later_and_has_no_lease() {
    let mut leader = elected([row(A)]);
    leader.open(NOW, A);
    leader.handle_nodes(NOW, [row(A), row(B)]);
    subscribe(&mut leader);
    assert_eq!(responses(&mut leader, A), 1);
}
