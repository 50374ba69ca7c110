//! Group membership and member selection for shared subscriptions.

use revoq_mqtt::Topic;
use revoq_routing::{MemberSelectionInput, SharedSubscriptionStrategy, SharedSubscriptions, stable_hash};

use crate::{filter, keys};

fn selection_input(random: u64) -> MemberSelectionInput {
    MemberSelectionInput { publisher: stable_hash(b"device-1"), random }
}

/// Creates one group on `a/#` with members 1 to `count`.
fn group(strategy: SharedSubscriptionStrategy, count: u32) -> SharedSubscriptions<u32, u8> {
    let mut shared = SharedSubscriptions::new(strategy, keys());
    for target in 1..=count {
        assert_eq!(shared.subscribe(&filter("$share/g/a/#"), target, 0), None);
    }
    shared
}

/// Returns the member of each group that receives a message if the members in `declining` decline it.
fn recipients_except(shared: &SharedSubscriptions<u32, u8>, topic: &str, declining: &[u32]) -> Vec<u32> {
    let topic: Topic = topic.parse().expect("a topic");
    let mut recipients = Vec::new();
    let groups = shared.offer(
        &topic,
        selection_input(u64::MAX / 2),
        |_| true,
        |_, target, _, _| {
            let takes = !declining.contains(&target);
            recipients.extend(takes.then_some(target));
            takes
        },
    );
    assert_eq!(groups, recipients.len());
    recipients.sort_unstable();
    recipients
}

fn recipients(shared: &SharedSubscriptions<u32, u8>, topic: &str) -> Vec<u32> {
    recipients_except(shared, topic, &[])
}

#[test]
fn members_take_turns() {
    for strategy in [SharedSubscriptionStrategy::RoundRobin, SharedSubscriptionStrategy::LocalFirst] {
        let shared = group(strategy, 3);
        let turns: Vec<_> = (0..6).flat_map(|_| recipients(&shared, "a/b")).collect();
        assert_eq!(turns, [1, 2, 3, 1, 2, 3]);
        assert_eq!(recipients(&shared, "b"), []);
    }
}

#[test]
fn round_robin_spreads_a_skipped_members_share_evenly() {
    let shared = group(SharedSubscriptionStrategy::RoundRobin, 3);
    let turns: Vec<_> = (0..6).flat_map(|_| recipients_except(&shared, "a/b", &[2])).collect();
    assert_eq!(turns, [1, 3, 1, 3, 1, 3]);
}

#[test]
fn round_robin_continues_when_membership_changes() {
    let mut shared = group(SharedSubscriptionStrategy::RoundRobin, 3);
    assert_eq!((recipients(&shared, "a"), recipients(&shared, "a")), (vec![1], vec![2]));
    assert!(shared.unsubscribe(&filter("$share/g/a/#"), 1));
    assert_eq!(recipients(&shared, "a"), [3], "member 3 keeps its turn after moving");
    shared.subscribe(&filter("$share/g/a/#"), 4, 0);
    let mut turns: Vec<_> = (0..3).flat_map(|_| recipients(&shared, "a")).collect();
    turns.sort_unstable();
    assert_eq!(turns, [2, 3, 4]);
}

#[test]
fn a_sticky_group_keeps_its_member() {
    let mut shared = group(SharedSubscriptionStrategy::Sticky, 3);
    assert_eq!((recipients(&shared, "a"), recipients(&shared, "a/b")), (vec![1], vec![1]));
    assert_eq!(recipients_except(&shared, "a", &[1]), [2]);
    assert_eq!(
        (recipients(&shared, "a"), recipients(&shared, "a")),
        (vec![2], vec![2]),
        "even when member 1 is available again"
    );
    assert_eq!(recipients_except(&shared, "a", &[2]), [3]);
    assert!(shared.unsubscribe(&filter("$share/g/a/#"), 1));
    assert_eq!(recipients(&shared, "a"), [3], "a different member left");
    assert!(shared.unsubscribe(&filter("$share/g/a/#"), 3));
    assert_eq!((recipients(&shared, "a"), recipients(&shared, "a")), (vec![2], vec![2]));
}

#[test]
fn hash_strategies_select_by_publisher_or_topic() {
    let shared = group(SharedSubscriptionStrategy::HashTopic, 5);
    let by_topic: Vec<_> = (0..20).map(|n| recipients(&shared, &format!("a/{n}"))).collect();
    assert!((0..20).all(|n| recipients(&shared, &format!("a/{n}")) == by_topic[n]));
    assert!(by_topic.iter().any(|other| *other != by_topic[0]));
    let shared = group(SharedSubscriptionStrategy::HashClientId, 5);
    let by_publisher = recipients(&shared, "a/0");
    assert!((0..20).all(|n| recipients(&shared, &format!("a/{n}")) == by_publisher));
}

#[test]
fn each_group_gets_its_own_copy() {
    let mut shared = SharedSubscriptions::new(SharedSubscriptionStrategy::RoundRobin, keys());
    for (target, text) in
        [(1, "$share/g/a"), (2, "$share/h/a"), (3, "$share/g/#"), (4, "$queue/a"), (5, "$queue/+")]
    {
        assert_eq!(shared.subscribe(&filter(text), target, 0), None);
    }
    assert_eq!(
        (recipients(&shared, "a"), recipients(&shared, "a/b"), shared.len()),
        (vec![1, 2, 3, 4, 5], vec![3], 5)
    );
    assert_eq!(recipients_except(&shared, "a", &[1, 4]), [2, 3, 5]);
    assert_eq!(recipients(&shared, "$SYS"), [], "wildcards skip `$` topics in shared subscriptions too");
}

#[test]
fn members_are_tried_in_two_passes_until_one_accepts() {
    for strategy in SharedSubscriptionStrategy::ALL {
        let shared = group(strategy, 4);
        let mut offered = Vec::new();
        let topic: Topic = "a".parse().expect("a topic");
        let decline = |_, target, _: &u8, second_pass| {
            offered.push((second_pass, target));
            false
        };
        assert_eq!(shared.offer(&topic, selection_input(u64::MAX), |_| true, decline), 0);
        assert!(offered.is_sorted_by_key(|(second_pass, _)| *second_pass), "{strategy:?}");
        offered.sort_unstable();
        assert_eq!(
            offered,
            [false, true].map(|second_pass| [1, 2, 3, 4].map(|target| (second_pass, target))).concat()
        );
        assert_eq!(recipients_except(&shared, "a", &[1, 2, 4]), [3], "{strategy:?}");
    }
}

#[test]
fn a_group_is_removed_with_its_last_member() {
    let mut shared = SharedSubscriptions::new(SharedSubscriptionStrategy::RoundRobin, keys());
    let group = filter("$share/g/a");
    assert_eq!(shared.subscribe(&group, 1, 7), None);
    assert_eq!(shared.subscribe(&group, 1, 8), Some(7), "resubscribing replaces the options");
    shared.subscribe(&group, 2, 0);
    assert!(shared.unsubscribe(&group, 1) && !shared.unsubscribe(&group, 1));
    assert!(!shared.unsubscribe(&filter("$share/h/a"), 2));
    assert_eq!((recipients(&shared, "a"), recipients(&shared, "a")), (vec![2], vec![2]));
    assert!(shared.unsubscribe(&group, 2) && shared.is_empty());
    assert_eq!(recipients(&shared, "a"), []);
    shared.subscribe(&filter("$share/h/b"), 3, 0);
    assert_eq!((recipients(&shared, "a"), recipients(&shared, "b")), (vec![], vec![3]), "the slot is reused");
    assert_eq!(shared.subscribe(&filter("a"), 4, 0), None);
    assert_eq!(recipients(&shared, "a"), [], "no shared subscription");
}
