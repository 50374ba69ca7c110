//! Streams that continue from a checkpoint of an earlier leader.

use std::time::Duration;

use revoq_message_log::leader::LogLeader;
use revoq_message_log::{
    ChangeHistory, Effect, FrameDecoder, HISTORY_BYTES_MAX, LeaderToNode, NodeToLeader, Position,
    StreamResumption,
};

use crate::harness::{A, interest};

const NOW: Duration = Duration::ZERO;
const LEASE: Duration = Duration::from_secs(10);

struct LeaderAndNode {
    leader: LogLeader,
    history: ChangeHistory,
    applied: u64,
    node: StreamResumption,
}

impl LeaderAndNode {
    /// The node has received a full announcement as of entry 1.
    fn new() -> LeaderAndNode {
        let leader = LogLeader::new(NOW, 1, 0, LEASE, []);
        let history = ChangeHistory::default();
        let node = StreamResumption::default();
        let mut pair = LeaderAndNode { leader, history, applied: 0, node };
        pair.apply(&[interest("old", true)]);
        assert!(!pair.elect());
        pair.leader.announce(A.node, 1, [("t", "old")], true);
        pair.send(&NodeToLeader::AckInterest(1));
        assert_eq!(pair.receive(), ["reset", "old true"]);
        pair
    }

    /// Opens a stream to a new leader, and returns whether it was resumed.
    fn elect(&mut self) -> bool {
        self.leader = LogLeader::new(NOW, 1, self.applied, LEASE, []);
        self.leader.open(NOW, A);
        self.leader.resume(A.node, &self.node.begin_stream(), &self.history)
    }

    fn apply(&mut self, effects: &[Effect]) {
        self.applied += 1;
        self.history.record(self.applied, b"entry", effects);
        self.leader.handle_applied(NOW, self.applied, effects);
    }

    fn send(&mut self, item: &NodeToLeader<'_>) {
        self.leader.handle_frame(NOW, A.node, &item.to_frame().into()).expect("a frame");
    }

    fn receive(&mut self) -> Vec<String> {
        self.receive_frames(usize::MAX)
    }

    fn receive_frames(&mut self, count: usize) -> Vec<String> {
        self.leader.checkpoint(&self.history);
        let mut changes = Vec::new();
        for frame in std::iter::from_fn(|| self.leader.take_frame(A.node)).take(count) {
            let mut items = FrameDecoder::new(&frame);
            while let Some(item) = items.take().expect("items") {
                changes.extend(self.node.observe(&item).then(|| "reset".to_owned()));
                match item {
                    LeaderToNode::Interest { filter, is_wanted, .. } => {
                        changes.push(format!("{filter} {is_wanted}"));
                    }
                    LeaderToNode::Members { filter, .. } => changes.push(filter.to_owned()),
                    LeaderToNode::QueuesChanged { queues, .. } => {
                        changes.extend(queues.iter().map(|queue| format!("queue {}", queue.0)));
                    }
                    _ => {}
                }
            }
        }
        changes
    }
}

fn stored(queue: u64, len: usize) -> Effect {
    let filters = vec![Position(queue)];
    let message = vec![0; len].into();
    Effect::Stored { position: Position(100), publisher: Position::START, filters, message }
}

#[test]
fn a_resumed_stream_carries_only_the_missed_changes() {
    let mut pair = LeaderAndNode::new();
    pair.apply(&[interest("seen", true), stored(6, 1)]);
    pair.receive();
    let group = Effect::Members { tenant: "t".into(), filter: "$share/g/a".into(), members: 1, present: 0 };
    pair.apply(&[interest("new", true), stored(7, 1), group]);
    pair.apply(&[interest("old", false), stored(7, 1)]);
    assert!(pair.elect());
    assert_eq!(pair.receive(), ["new true", "$share/g/a", "old false", "queue 7"]);
    assert!(pair.elect() && pair.receive().is_empty());
}

#[test]
fn messages_are_reported_until_the_node_has_requested_its_queues_again() {
    let mut pair = LeaderAndNode::new();
    assert!(pair.elect());
    pair.apply(&[stored(7, 1)]);
    pair.send(&NodeToLeader::AckInterest(1));
    pair.apply(&[stored(8, 1)]);
    assert_eq!(pair.receive(), ["queue 7"]);
}

#[test]
fn the_leader_says_since_when_requested_queues_are_unchanged() {
    let mut pair = LeaderAndNode::new();
    [7, 8, 9].into_iter().for_each(|queue| pair.apply(&[stored(queue, 1)]));
    // It knows nothing about the entries up to its election.
    for (queues, changed) in [([5, 6], 1), ([6, 7], 2), ([8, 7], 3)] {
        pair.receive();
        pair.send(&NodeToLeader::StartDelivery(queues.map(Position).to_vec()));
        let frame = pair.leader.take_frame(A.node).expect("a response");
        let expected = LeaderToNode::DeliveryStarted(Position::end_of(4), Some(Position::end_of(changed)));
        assert_eq!(FrameDecoder::new(&frame).take().expect("an item"), Some(expected));
    }
}

#[test]
fn no_checkpoint_passes_a_skipped_message() {
    let mut pair = LeaderAndNode::new();
    pair.send(&NodeToLeader::StartDelivery(vec![Position(7)]));
    pair.apply(&vec![stored(7, 1024 * 1024); 10]);
    pair.receive_frames(8);
    assert!(pair.elect());
    assert_eq!(pair.receive(), ["queue 7"]);
}

#[test]
fn a_node_with_part_of_an_entry_starts_over() {
    let mut pair = LeaderAndNode::new();
    pair.apply(&vec![interest(&"a".repeat(1000), true); 100]);
    pair.receive_frames(1);
    assert!(!pair.elect());
}

#[test]
fn a_restored_or_replaced_log_is_not_resumed() {
    let mut pair = LeaderAndNode::new();
    pair.history = ChangeHistory::default();
    assert!(!pair.elect());
    pair.history.record(1, b"another entry", &[interest("other", true)]);
    assert!(!pair.elect());
}

#[test]
fn the_history_is_limited_in_bytes() {
    let mut pair = LeaderAndNode::new();
    let effects = [interest(&"a".repeat(HISTORY_BYTES_MAX / 128), true)];
    (0..127).for_each(|_| pair.apply(&effects));
    assert!(pair.elect());
    pair.apply(&effects);
    assert!(!pair.elect());
}
