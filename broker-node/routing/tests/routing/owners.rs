//! Owner selection for shared subscriptions that span several broker nodes.

use std::collections::BTreeMap;

use revoq_mqtt::{QoS, Topic};
use revoq_routing::{
    InterestNotice, MemberSelectionInput, OwnInterest, PeerInterest, QosClasses, SHAPES_MAX,
    SharedSubscriptionStrategy, stable_hash,
};

use crate::{filter, keys};

const TENANT: u64 = 1;
const GROUP: &str = "$share/g/a/#";

/// Several nodes, and the combined interest that each of them sees.
struct TestMesh {
    owners: BTreeMap<u8, OwnInterest>,
    peers: PeerInterest,
}

impl TestMesh {
    /// `members` gives the number of members of [`GROUP`] on each node.
    fn new(members: &[(u8, u32)]) -> TestMesh {
        let mut mesh = TestMesh { owners: BTreeMap::new(), peers: PeerInterest::new(keys(), 1_000) };
        for (node, count) in members {
            (0..*count).for_each(|_| assert!(mesh.join(*node, GROUP)));
        }
        mesh
    }

    fn join(&mut self, node: u8, text: &str) -> bool {
        let own = self.owners.entry(node).or_insert_with(|| OwnInterest::new(keys()));
        let notice = own.add(TENANT, &filter(text), QosClasses::EVERYTHING).expect("the count changes");
        self.peers.apply(node, &notice)
    }

    fn leave(&mut self, node: u8, text: &str) {
        let own = self.owners.get_mut(&node).expect("the node has members");
        let notice = own.remove(TENANT, &filter(text), QosClasses::EVERYTHING).expect("the count changes");
        assert!(self.peers.apply(node, &notice));
    }

    /// Returns, for each matching group, the order in which node 1 offers message `number` to the owners.
    fn orders(&self, strategy: SharedSubscriptionStrategy, topic: &str, number: u32) -> Vec<Vec<u8>> {
        let topic: Topic = topic.parse().expect("a topic");
        let key = stable_hash(&number.to_be_bytes());
        let selection = MemberSelectionInput { publisher: key, random: key };
        let mut orders = Vec::new();
        self.peers.each_group(TENANT, &topic, |group| {
            orders.push(group.order(strategy, 1, &topic, QoS::AtLeastOnce, selection, u64::from).collect());
        });
        orders
    }

    /// Returns the first owner for each of 6,000 messages with distinct publishers and topics.
    fn chosen(&self, strategy: SharedSubscriptionStrategy) -> Vec<u8> {
        (0..6_000).map(|number| self.orders(strategy, &format!("a/{number}"), number)[0][0]).collect()
    }
}

fn count(chosen: &[u8], node: u8) -> usize {
    chosen.iter().filter(|chosen| **chosen == node).count()
}

#[test]
fn each_owner_is_tried_once() {
    let mesh = TestMesh::new(&[(3, 2), (1, 1), (200, 3)]);
    for (strategy, number) in
        SharedSubscriptionStrategy::ALL.into_iter().flat_map(|strategy| [(strategy, 0), (strategy, 1)])
    {
        let mut orders = mesh.orders(strategy, "a/b", number);
        orders[0].sort_unstable();
        assert_eq!(orders, [[1, 3, 200]], "{strategy:?}");
    }
    assert!(mesh.orders(SharedSubscriptionStrategy::Random, "b", 0).is_empty());
}

#[test]
fn owners_are_chosen_by_their_share_of_the_members() {
    let mesh = TestMesh::new(&[(1, 1), (2, 2), (3, 3)]);
    // The tolerance is six standard deviations, except for round robin, which is deterministic.
    for (strategy, tolerance) in [
        (SharedSubscriptionStrategy::RoundRobin, 4),
        (SharedSubscriptionStrategy::Random, 235),
        (SharedSubscriptionStrategy::HashClientId, 235),
        (SharedSubscriptionStrategy::HashTopic, 235),
    ] {
        let chosen = mesh.chosen(strategy);
        for (node, expected) in [(1, 1_000), (2, 2_000), (3, 3_000)] {
            assert!(
                count(&chosen, node).abs_diff(expected) <= tolerance,
                "{strategy:?}: {}",
                count(&chosen, node)
            );
        }
    }
}

#[test]
fn local_first_prefers_the_local_node() {
    let mut mesh = TestMesh::new(&[(1, 1), (2, 100)]);
    assert_eq!(count(&mesh.chosen(SharedSubscriptionStrategy::LocalFirst), 1), 6_000);
    mesh.leave(1, GROUP);
    assert_eq!(count(&mesh.chosen(SharedSubscriptionStrategy::LocalFirst), 2), 6_000);
}

#[test]
fn a_sticky_group_keeps_its_owner() {
    let mut mesh = TestMesh::new(&[(1, 1), (2, 1), (3, 1)]);
    let owner = mesh.chosen(SharedSubscriptionStrategy::Sticky)[0];
    let other = if owner == 1 { 2 } else { 1 };
    (0..10).for_each(|_| assert!(mesh.join(other, GROUP)));
    assert_eq!(count(&mesh.chosen(SharedSubscriptionStrategy::Sticky), owner), 6_000);
    mesh.peers.remove_node(6 - owner - other);
    assert_eq!(count(&mesh.chosen(SharedSubscriptionStrategy::Sticky), owner), 6_000);
    mesh.peers.remove_node(owner);
    assert_eq!(count(&mesh.chosen(SharedSubscriptionStrategy::Sticky), other), 6_000);
}

#[test]
fn few_keys_change_owner_when_membership_changes() {
    for strategy in [SharedSubscriptionStrategy::HashClientId, SharedSubscriptionStrategy::HashTopic] {
        let mut mesh = TestMesh::new(&[(1, 3), (2, 3), (3, 3)]);
        let before = mesh.chosen(strategy);
        assert_eq!(mesh.chosen(strategy), before);
        assert!(mesh.join(2, GROUP));
        let after = mesh.chosen(strategy);
        let moved: Vec<_> = before.iter().zip(&after).filter(|(before, after)| before != after).collect();
        assert!(
            moved.iter().all(|(_, after)| **after == 2),
            "keys move only to the owner that gained a member"
        );
        assert!((250..550).contains(&moved.len()), "{} of 6000, a fifteenth expected", moved.len());
        mesh.peers.remove_node(3);
        let last = mesh.chosen(strategy);
        assert!(after.iter().zip(&last).all(|(after, last)| *after == 3 || after == last));
    }
}

#[test]
fn each_group_has_its_own_owners() {
    let mut mesh = TestMesh::new(&[(1, 1)]);
    assert!(mesh.join(2, "$share/h/a/#") && mesh.join(3, "$queue/a/#") && mesh.join(4, "$share/g/+"));
    let mut orders = mesh.orders(SharedSubscriptionStrategy::Random, "a", 0);
    orders.sort_unstable();
    assert_eq!(orders, [[1], [2], [3], [4]]);
    mesh.peers.each_node(TENANT, &"a".parse().expect("a topic"), QoS::AtMostOnce, |node| {
        panic!("node {node} has only shared subscriptions");
    });
}

#[test]
fn a_node_remains_an_owner_during_a_resync() {
    let mut mesh = TestMesh::new(&[(1, 1), (2, 2)]);
    assert!(mesh.join(2, "$share/gone/a"));
    let all: Vec<InterestNotice> = mesh.owners[&2].snapshot().collect();
    mesh.peers.begin_resync(2);
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::LocalFirst, "a", 0).len(), 2);
    let (kept, _): (Vec<InterestNotice>, Vec<InterestNotice>) =
        all.iter().partition(|notice| matches!(notice, InterestNotice::Group { members: 2, .. }));
    kept.iter().for_each(|notice| assert!(mesh.peers.apply(2, notice)));
    mesh.peers.complete_resync(2);
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::LocalFirst, "a", 0), [[1, 2]]);
}

#[test]
fn groups_over_the_shape_limit_match_the_whole_tenant() {
    let mut mesh = TestMesh::new(&[]);
    for number in 0..=SHAPES_MAX {
        let levels = (0..10).map(|bit| if number >> bit & 1 == 1 { "+" } else { "a" });
        let text = levels.collect::<Vec<_>>().join("/");
        assert!(mesh.join(1, &format!("$share/g/{text}")));
    }
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::Random, "$x", 0), [[1]]);
    // The last group's shape would fit now, but the group must not be split across two keys.
    mesh.leave(1, "$share/g/a/a/a/a/a/a/a/a/a/a");
    assert!(mesh.join(2, "$share/g/a/a/a/a/a/a/a/a/+/a"));
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::LocalFirst, "$x", 0), [[1, 2]]);
    mesh.peers.remove_node(1);
    mesh.peers.remove_node(2);
    assert!(mesh.orders(SharedSubscriptionStrategy::Random, "$x", 0).is_empty());
}

#[test]
fn groups_over_the_limit_are_ignored() {
    let mut mesh = TestMesh::new(&[(1, 1)]);
    mesh.peers = PeerInterest::new(keys(), 1);
    assert!(mesh.join(1, "$share/g/a") && !mesh.join(1, "$share/g/b") && mesh.join(2, "$share/g/b"));
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::LocalFirst, "b", 0), [[2]]);
    mesh.leave(1, "$share/g/a");
    assert!(mesh.join(1, "$share/g/b"), "there is room again");
    assert_eq!(mesh.orders(SharedSubscriptionStrategy::LocalFirst, "b", 0), [[1, 2]]);
}

#[test]
fn qos_0_members_are_offered_only_qos_0() {
    let topic = "a/b".parse::<Topic>().expect("a topic");
    let only_qos_0 = QosClasses { qos_0: true, qos_1_2: false };
    let mut owners = [0, 1].map(|_| OwnInterest::new(keys()));
    let mut peers = PeerInterest::new(keys(), 100);
    for (node, wants) in [(0, only_qos_0), (1, QosClasses::EVERYTHING), (0, only_qos_0)] {
        let notice = owners[usize::from(node)].add(TENANT, &filter(GROUP), wants).expect("a new member");
        peers.apply(node, &notice);
    }
    let mut offered = Vec::new();
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        peers.each_group(TENANT, &topic, |group| {
            let selection = MemberSelectionInput { publisher: 0, random: 0 };
            let mut owners: Vec<u8> = group
                .order(SharedSubscriptionStrategy::Random, 2, &topic, qos, selection, u64::from)
                .collect();
            owners.sort_unstable();
            offered.push(owners);
        });
    }
    assert_eq!(offered, [vec![0, 1], vec![1], vec![1]]);
    for (own, node) in owners.iter().zip(0..) {
        assert_eq!(own.checksum(), peers.checksum(node));
    }
}
