//! The cost of routing at a size n and at 10 n, in steps and allocations.

use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_routing::{
    FilterKey, GROUPS_PER_TOPIC_MAX, MemberSelectionInput, NewGroups, OwnInterest, PeerInterest, QosClasses,
    SharedSubscriptionStrategy, SharedSubscriptions, SubscriptionTable, stable_hash,
};

use crate::{filter, keys};

const TENANT: u64 = 1;

fn topic(text: &str) -> Topic {
    text.parse().expect("a topic")
}

fn groups(count: usize) -> Vec<TopicFilter> {
    (0..count).map(|n| filter(&format!("$share/{n}/t/+"))).collect()
}

#[test]
fn matching_is_linear_in_topic_levels() {
    let steps = |levels: usize| {
        let mut table = SubscriptionTable::new(keys());
        table.subscribe(&filter(&format!("{}#", "+/".repeat(levels))), 0, ());
        table.matches(&topic(&"a/".repeat(levels)), |_, ()| {})
    };
    assert_eq!([steps(12), steps(120)], [13, 121]);
}

#[test]
fn matching_does_not_depend_on_the_filters_of_a_shape() {
    let steps = |filters: usize| {
        let mut table = SubscriptionTable::new(keys());
        for n in 0..filters {
            table.subscribe(&filter(&format!("+/{n}/+")), 0, ());
            table.subscribe(&filter(&format!("a/{n}/b")), 0, ());
        }
        table.matches(&topic("a/7/b"), |_, ()| {})
    };
    assert_eq!(steps(1_000), steps(10_000));
}

#[test]
fn matching_takes_at_most_one_step_per_level_of_each_shape() {
    const LEVELS: usize = 8;
    for shapes in [25, 250] {
        let mut table = SubscriptionTable::new(keys());
        for shape in 1..=shapes {
            let levels: Vec<_> =
                (0..LEVELS).map(|bit| if shape >> bit & 1 == 1 { "+" } else { "a" }).collect();
            table.subscribe(&filter(&levels.join("/")), 0, ());
        }
        let mut found = 0;
        let steps = table.matches(&topic(&["a"; LEVELS].join("/")), |_, ()| found += 1);
        assert_eq!(found, shapes);
        assert!((shapes..=shapes * LEVELS).contains(&steps), "{steps} steps for {shapes} shapes");
    }
}

#[test]
fn an_offer_to_one_group_visits_only_its_members() {
    let selection = MemberSelectionInput { publisher: 0, random: 0 };
    for count in [1_000, 10_000] {
        let mut shared = SharedSubscriptions::new(SharedSubscriptionStrategy::RoundRobin, keys());
        let groups = groups(count);
        for (member, group) in groups.iter().enumerate() {
            shared.subscribe(group, member, ());
        }
        let offer = |shared: &SharedSubscriptions<usize, ()>, group: &TopicFilter, text: &str| {
            let mut members = Vec::new();
            shared.offer_to(stable_hash(group.as_bytes()), &topic(text), selection, |_, member, (), _| {
                members.push(member);
                true
            });
            members
        };
        assert!(groups.iter().enumerate().all(|(member, group)| offer(&shared, group, "t/1") == [member]));
        assert!(offer(&shared, &groups[0], "other").is_empty(), "the publisher's node only compares hashes");
        shared.unsubscribe(&groups[0], 0);
        shared.subscribe(&filter("$share/new/t/+"), 0, ());
        assert!(offer(&shared, &groups[0], "t/1").is_empty(), "another group has taken its slot");
    }
}

#[test]
fn announcing_groups_allocates_linearly_and_finding_one_not_at_all() {
    let allocations = |count: usize| {
        let groups = groups(count);
        let mut own = OwnInterest::new(keys());
        let mut peers = PeerInterest::new(keys(), usize::MAX);
        let announced = allocation_counter::measure(|| {
            for group in &groups {
                peers.apply(1, &own.add(TENANT, group, QosClasses::EVERYTHING).expect("the group is new"));
            }
        });
        let matching = topic("t/1");
        let other = topic("u/1");
        let found = allocation_counter::measure(|| {
            for id in groups.iter().map(|group| stable_hash(group.as_bytes())) {
                let group = peers.matching_group(TENANT, &matching, id).expect("the group matches");
                assert!(group.id() == id && group.owners(QoS::AtLeastOnce).eq([1]));
                assert!(peers.matching_group(TENANT, &other, id).is_none());
            }
        });
        assert_eq!(found.count_total, 0);
        announced.count_total
    };
    assert!(allocations(10_000) <= 11 * allocations(1_000));
}

#[test]
fn a_search_gives_up_after_its_steps_however_many_subscriptions_match() {
    for count in [1_000, 10_000] {
        let mut table = SubscriptionTable::new(keys());
        for n in 0..count {
            let levels = (0..14).map(|level| if n >> level & 1 == 1 { "+" } else { "a" });
            table.subscribe(&filter(&Vec::from_iter(levels).join("/")), n, ());
        }
        let topic = topic(&["a"; 14].join("/"));
        let mut found = 0;
        assert_eq!(table.matches_within(&topic, 100, |_, ()| found += 1), None);
        assert!(found <= 100);
        assert!(table.matches_within(&topic, 20 * count, |_, ()| {}).is_some());
    }
}

/// Joins a group on node 1, if the limit allows that.
fn join(own: &mut OwnInterest, peers: &mut PeerInterest, group: &str) -> bool {
    let group = filter(group);
    let key = FilterKey::new(TENANT, &group.inner().expect("it is shared"));
    peers.admits_member(key, stable_hash(group.as_bytes()), &mut NewGroups::default())
        && peers.apply(1, &own.add(TENANT, &group, QosClasses::EVERYTHING).expect("a further member"))
}

#[test]
fn only_groups_that_can_match_one_topic_count_towards_their_limit() {
    for devices in [1_000, 10_000] {
        let own = &mut OwnInterest::new(keys());
        let peers = &mut PeerInterest::new(keys(), usize::MAX);
        assert!((0..2 * devices).all(|n| join(own, peers, &format!("$share/{}/d/{}", n % 2, n / 2))));
        let joined = (0..devices).filter(|n| join(own, peers, &format!("$share/{n}/t/+"))).count();
        assert_eq!(joined, GROUPS_PER_TOPIC_MAX - 2);
        let further = ["0/t/+", "a/u/+", "b/u/+", "a/other", "b/other", "c/d/1"];
        let accepted = further.map(|group| join(own, peers, &format!("$share/{group}")));
        assert_eq!(accepted, [true, true, true, true, false, false]);
        peers.remove_node(1);
        assert!(join(own, peers, "$share/c/d/1") && join(own, peers, "$share/d/d/1"));
    }
}

#[test]
fn groups_with_distinct_shapes_are_limited_too() {
    let own = &mut OwnInterest::new(keys());
    let peers = &mut PeerInterest::new(keys(), usize::MAX);
    let shape =
        |n: usize| Vec::from_iter((0..14).map(|level| if n >> level & 1 == 1 { "+" } else { "a" })).join("/");
    let joined = (0..10_000).filter(|n| join(own, peers, &format!("$share/g/{}", shape(*n)))).count();
    assert_eq!(joined, 2 * GROUPS_PER_TOPIC_MAX);
}
