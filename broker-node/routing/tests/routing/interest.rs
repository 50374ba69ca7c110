//! Interest exchange between peers, checked against the naive matcher.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use revoq_mqtt::{QoS, Topic, TopicFilter, matches};
use revoq_routing::{
    FilterKey, FilterShape, InterestNotice, OwnInterest, PeerInterest, QosClasses, SHAPES_MAX, TENANTS_MAX,
};

use crate::{filter, keys};

const NODES: u8 = 4;
const TENANTS: u64 = 2;
/// A limit that no test reaches.
const UNLIMITED: usize = 1 << 20;

fn recipients(peers: &PeerInterest, tenant: u64, topic: &str, qos: QoS) -> Vec<u8> {
    let mut recipients = Vec::new();
    peers.each_node(tenant, &topic.parse().expect("a topic"), qos, |node| recipients.push(node));
    recipients
}

/// A node's own interest, and a peer's copy of it.
struct InterestPair {
    own: OwnInterest,
    peers: PeerInterest,
}

impl InterestPair {
    fn new(announced_max: usize) -> InterestPair {
        InterestPair { own: OwnInterest::new(keys()), peers: PeerInterest::new(keys(), announced_max) }
    }

    /// Returns whether the peer stored the filter, or `None` if there was no notice.
    fn add(&mut self, tenant: u64, text: &str) -> Option<bool> {
        let notice = self.own.add(tenant, &filter(text), QosClasses::EVERYTHING)?;
        Some(self.peers.apply(7, &notice))
    }

    fn remove(&mut self, tenant: u64, text: &str) -> Option<bool> {
        let notice = self.own.remove(tenant, &filter(text), QosClasses::EVERYTHING)?;
        Some(self.peers.apply(7, &notice))
    }

    fn is_forwarded(&self, tenant: u64, topic: &str) -> bool {
        assert_eq!(self.own.checksum(), self.peers.checksum(7));
        recipients(&self.peers, tenant, topic, QoS::AtMostOnce) == [7]
    }
}

#[test]
fn only_the_first_subscribe_and_last_unsubscribe_are_announced() {
    let mut pair = InterestPair::new(UNLIMITED);
    assert_eq!((pair.add(1, "a/+"), pair.add(1, "a/+")), (Some(true), None));
    assert!(pair.is_forwarded(1, "a/b") && !pair.is_forwarded(1, "a") && !pair.is_forwarded(2, "a/b"));
    assert_eq!((pair.remove(1, "a/+"), pair.is_forwarded(1, "a/b")), (None, true));
    assert_eq!((pair.remove(1, "a/+"), pair.is_forwarded(1, "a/b")), (Some(true), false));
    assert_eq!((pair.remove(1, "a/+"), pair.own.checksum()), (None, 0));
}

#[test]
fn a_node_receives_only_the_qos_classes_it_announced() {
    let mut pair = InterestPair::new(UNLIMITED);
    let high = QosClasses { qos_0: false, qos_1_2: true };
    let low = QosClasses { qos_0: true, qos_1_2: false };
    for (wants, expected) in [(high, [false, true, true]), (low, [true, true, true])] {
        let notice = pair.own.add(1, &filter("a"), wants).expect("the QoS class is new");
        pair.peers.apply(7, &notice);
        let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
        assert_eq!(qos.map(|qos| recipients(&pair.peers, 1, "a", qos) == [7]), expected);
    }
    let notice = pair.own.remove(1, &filter("a"), high).expect("no subscriber is left");
    let InterestNotice::Filter { was, wants, .. } = notice else { panic!("{notice:?}") };
    assert_eq!((was, wants), (QosClasses::EVERYTHING, low));
}

#[test]
fn deep_filters_are_announced_by_their_first_levels() {
    let mut pair = InterestPair::new(UNLIMITED);
    let deep = "a/".repeat(32_766);
    for text in [format!("{deep}+"), format!("+/{deep}a"), format!("$x/{}#", "a/".repeat(40))] {
        assert_eq!(pair.add(1, &text), Some(true));
        assert!(pair.is_forwarded(1, &text.replace(['+', '#'], "b")));
        assert!(!pair.is_forwarded(1, "a/a"));
        assert_eq!(pair.remove(1, &text), Some(true));
    }
}

/// Returns a filter with a different shape for each `number`.
fn filter_with_shape(number: usize) -> String {
    let levels = (0..10).map(|bit| if number >> bit & 1 == 1 { "+" } else { "a" });
    format!("$x/{}", levels.collect::<Vec<_>>().join("/"))
}

#[test]
fn shapes_over_the_limit_match_the_whole_tenant() {
    let mut pair = InterestPair::new(UNLIMITED);
    pair.add(2, "b");
    for number in 0..SHAPES_MAX {
        assert_eq!(pair.add(1, &filter_with_shape(number)), Some(true));
    }
    assert!(!pair.is_forwarded(1, "b"));
    assert_eq!(pair.add(1, &filter_with_shape(SHAPES_MAX)), Some(false));
    assert!(pair.is_forwarded(1, "b") && pair.is_forwarded(1, "$x") && !pair.is_forwarded(2, "c"));
    // Freeing a shape does not affect a filter that has already overflowed.
    assert_eq!(pair.remove(1, &filter_with_shape(0)), Some(true));
    assert_eq!(pair.remove(1, &filter_with_shape(SHAPES_MAX)), Some(false));
    assert!(!pair.is_forwarded(1, "b") && pair.is_forwarded(1, "$x/c/a/a/a/a/a/a/a/a/a"));
    assert_eq!(pair.add(1, &filter_with_shape(SHAPES_MAX)), Some(true));
}

#[test]
fn filters_over_the_limit_match_the_whole_tenant() {
    let mut pair = InterestPair::new(2);
    assert_eq!(["a", "b", "c", "d"].map(|text| pair.add(1, text)), [true, true, false, false].map(Some));
    assert!(pair.is_forwarded(1, "x") && !pair.is_forwarded(2, "x"));
    assert_eq!((pair.remove(1, "c"), pair.is_forwarded(1, "x")), (Some(false), true));
    assert_eq!((pair.remove(1, "d"), pair.is_forwarded(1, "x")), (Some(false), false));
    assert!(pair.is_forwarded(1, "a") && pair.is_forwarded(1, "b"));
}

#[test]
fn a_node_over_the_tenant_limit_receives_everything_until_it_resyncs() {
    let mut pair = InterestPair::new(UNLIMITED);
    for tenant in 0..TENANTS_MAX as u64 {
        assert_eq!(pair.add(tenant, "a"), Some(true));
    }
    assert!(!pair.is_forwarded(0, "x"));
    assert_eq!((pair.add(u64::MAX, "a"), pair.add(u64::MAX, "$share/g/a")), (Some(false), Some(true)));
    assert_eq!(pair.remove(u64::MAX, "a"), Some(false));
    assert!(pair.is_forwarded(0, "x") && pair.is_forwarded(u64::MAX, "x"));
    pair.peers.begin_resync(7);
    assert!(recipients(&pair.peers, 0, "x", QoS::AtMostOnce) == [7]);
    pair.own.snapshot().for_each(|notice| assert!(pair.peers.apply(7, &notice)));
    pair.peers.complete_resync(7);
    assert!(!pair.is_forwarded(0, "x") && pair.is_forwarded(0, "a"));
}

/// Mostly uses small values so that notices collide, and sometimes arbitrary ones.
fn notice() -> impl Strategy<Value = InterestNotice> {
    let wants = || any::<[bool; 2]>().prop_map(|[qos_0, qos_1_2]| QosClasses { qos_0, qos_1_2 });
    let members = || prop_oneof![0..3_u32, any::<u32>()];
    let shape = prop_oneof![0..16_u32, any::<u32>()].prop_map(FilterShape::from);
    let key = (0..3_u64, shape, 0..3_u64).prop_map(|(tenant, shape, hash)| FilterKey { tenant, shape, hash });
    (key, wants(), wants(), 0..3_u64, members(), members(), any::<bool>()).prop_map(
        |(key, was, wants, group, before, members, is_group)| match is_group {
            true => InterestNotice::Group { key, group, was: before, members },
            false => InterestNotice::Filter { key, was, wants },
        },
    )
}

#[derive(Clone, Debug)]
enum InterestAction {
    Subscribe(u8, u64, TopicFilter, QosClasses),
    /// Removes the subscription at this index, modulo the number of subscriptions.
    Unsubscribe(usize),
    /// The node and its clients disappear, and a new node reuses its index.
    Replace(u8),
    /// The node announces its whole interest again.
    Resync(u8),
    Publish(u64, Topic, QoS),
}

fn action() -> impl Strategy<Value = InterestAction> {
    let names = || prop::sample::select(vec!["", "a", "a", "b", "$x"]);
    let levels = vec(prop_oneof![3 => names(), 2 => Just("+")], 0..5);
    let filter = (levels, any::<bool>()).prop_filter_map("empty", |(mut levels, multi)| {
        levels.extend(multi.then_some("#"));
        levels.join("/").parse::<TopicFilter>().ok()
    });
    let topic = vec(names(), 1..6).prop_filter_map("empty", |levels| levels.join("/").parse::<Topic>().ok());
    let wants = prop_oneof![Just([true, true]), Just([true, false]), Just([false, true])]
        .prop_map(|[qos_0, qos_1_2]| QosClasses { qos_0, qos_1_2 });
    let qos = prop::sample::select(vec![QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce]);
    prop_oneof![
        10 => (0..NODES, 0..TENANTS, filter, wants).prop_map(|(node, tenant, filter, wants)| {
            InterestAction::Subscribe(node, tenant, filter, wants)
        }),
        8 => any::<usize>().prop_map(InterestAction::Unsubscribe),
        1 => (0..NODES).prop_map(InterestAction::Replace),
        1 => (0..NODES).prop_map(InterestAction::Resync),
        10 => (0..TENANTS, topic, qos).prop_map(|(tenant, topic, qos)| InterestAction::Publish(tenant, topic, qos)),
    ]
}

/// Several nodes, and another node's copy of their interest.
struct TestMesh {
    owners: Vec<OwnInterest>,
    peers: PeerInterest,
    subscriptions: Vec<(u8, u64, TopicFilter, QosClasses)>,
}

impl TestMesh {
    fn new(announced_max: usize) -> TestMesh {
        let owners = (0..NODES).map(|_| OwnInterest::new(keys())).collect();
        TestMesh { owners, peers: PeerInterest::new(keys(), announced_max), subscriptions: Vec::new() }
    }

    fn apply(&mut self, action: InterestAction) {
        match action {
            InterestAction::Subscribe(node, tenant, filter, wants) => {
                let notice = self.owners[usize::from(node)].add(tenant, &filter, wants);
                notice.iter().for_each(|notice| _ = self.peers.apply(node, notice));
                self.subscriptions.push((node, tenant, filter, wants));
            }
            InterestAction::Unsubscribe(number) => {
                let Some(place) = number.checked_rem(self.subscriptions.len()) else { return };
                let (node, tenant, filter, wants) = self.subscriptions.swap_remove(place);
                let notice = self.owners[usize::from(node)].remove(tenant, &filter, wants);
                notice.iter().for_each(|notice| _ = self.peers.apply(node, notice));
            }
            InterestAction::Replace(node) => {
                self.owners[usize::from(node)] = OwnInterest::new(keys());
                self.peers.remove_node(node);
                self.subscriptions.retain(|(of, ..)| *of != node);
            }
            InterestAction::Resync(node) => {
                self.peers.begin_resync(node);
                let all = self.owners[usize::from(node)].snapshot();
                all.for_each(|notice| _ = self.peers.apply(node, &notice));
                self.peers.complete_resync(node);
            }
            InterestAction::Publish(..) => {}
        }
    }

    /// Returns the nodes that must receive the message.
    fn expected(&self, tenant: u64, topic: &Topic, qos: QoS) -> BTreeSet<u8> {
        let wants = |wants: &QosClasses| if qos == QoS::AtMostOnce { wants.qos_0 } else { wants.qos_1_2 };
        let hits = self
            .subscriptions
            .iter()
            .filter(|(_, of, filter, terms)| *of == tenant && wants(terms) && matches(filter, topic));
        hits.map(|(node, ..)| *node).collect()
    }

    fn verify_checksums(&self) -> Result<(), TestCaseError> {
        for (node, own) in (0..).zip(&self.owners) {
            prop_assert_eq!(self.peers.checksum(node), own.checksum(), "checksum of node {}", node);
        }
        Ok(())
    }
}

proptest! {
    #[test]
    fn recipients_agree_with_the_naive_matcher(
        actions in vec(action(), 0..300),
        announced_max in prop_oneof![Just(UNLIMITED), 0_usize..20],
    ) {
        let mut mesh = TestMesh::new(announced_max);
        for action in actions {
            if let InterestAction::Publish(tenant, topic, qos) = &action {
                let recipients = recipients(&mesh.peers, *tenant, topic.as_str(), *qos);
                prop_assert!(recipients.is_sorted_by(|one, other| one < other), "duplicates in {:?}", recipients);
                let recipients = BTreeSet::from_iter(recipients);
                let expected = mesh.expected(*tenant, topic, *qos);
                prop_assert!(recipients.is_superset(&expected), "{}: {:?}, not {:?}", topic, recipients, expected);
                prop_assert!(announced_max < UNLIMITED || recipients == expected, "{}: {:?} includes extra nodes", topic, recipients);
            }
            mesh.apply(action);
            mesh.verify_checksums()?;
        }
        while !mesh.subscriptions.is_empty() {
            mesh.apply(InterestAction::Unsubscribe(0));
        }
        for tenant in 0..TENANTS {
            prop_assert_eq!(recipients(&mesh.peers, tenant, "a", QoS::AtMostOnce), []);
        }
        mesh.verify_checksums()?;
    }

    /// Arbitrary notices from some nodes do not affect other nodes, and leave no state once their senders are
    /// removed.
    #[test]
    fn arbitrary_notices_affect_only_their_sender(notices in vec((0..NODES, notice()), 0..300)) {
        let mut pair = InterestPair::new(10);
        pair.add(1, "a/+");
        for (node, notice) in notices {
            pair.peers.apply(node, &notice);
            prop_assert!(recipients(&pair.peers, 1, "a/b", QoS::AtMostOnce).contains(&7));
        }
        (0..NODES).for_each(|node| pair.peers.remove_node(node));
        prop_assert!(pair.is_forwarded(1, "a/b") && !pair.is_forwarded(1, "a") && !pair.is_forwarded(0, "a"));
        let topic = "a".parse().expect("a topic");
        (0..3).for_each(|tenant| pair.peers.each_group(tenant, &topic, |group| panic!("{}", group.id())));
    }
}
