//! Each strategy, checked against a simple model and for an even distribution of messages.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::Strategy as Generate;
use revoq_mqtt::{Topic, TopicFilter, matches};
use revoq_routing::{MemberSelectionInput, SharedSubscriptionStrategy, SharedSubscriptions, stable_hash};

use crate::keys;

const FILTERS: [&str; 6] =
    ["$share/g/a/b", "$share/h/a/b", "$share/g/a/+", "$share/g/#", "$queue/a/b", "$queue/+/b"];
const TOPICS: [&str; 4] = ["a/b", "a/c", "b/b", "$x/b"];
const TARGETS: u32 = 12;

#[derive(Clone, Debug)]
enum GroupAction {
    Subscribe(usize, u32),
    Unsubscribe(usize, u32),
    /// Sets the members that decline every message from now on.
    Decline(BTreeSet<u32>),
    Publish {
        topic: usize,
        publisher: u8,
        random: u64,
    },
}

fn action() -> impl Generate<Value = GroupAction> {
    let declining = prop::collection::btree_set(0..TARGETS, 0..5);
    prop_oneof![
        3 => (0..FILTERS.len(), 0..TARGETS).prop_map(|(filter, target)| GroupAction::Subscribe(filter, target)),
        2 => (0..FILTERS.len(), 0..TARGETS).prop_map(|(filter, target)| GroupAction::Unsubscribe(filter, target)),
        1 => declining.prop_map(GroupAction::Decline),
        12 => (0..TOPICS.len(), 0..4_u8, any::<u64>())
            .prop_map(|(topic, publisher, random)| GroupAction::Publish { topic, publisher, random }),
    ]
}

/// A model group, with its deliveries since the membership or the declining members last changed.
#[derive(Default)]
struct ModelGroup {
    members: BTreeSet<u32>,
    counts: BTreeMap<u32, usize>,
    by_publisher: BTreeMap<u8, u32>,
    by_topic: BTreeMap<usize, u32>,
    /// The most recent recipient. Reset only when that member leaves.
    last: Option<u32>,
}

#[derive(Default)]
struct ReferenceModel {
    groups: BTreeMap<usize, ModelGroup>,
    declining: BTreeSet<u32>,
}

impl ReferenceModel {
    fn change(&mut self, filter: usize, change: impl FnOnce(&mut BTreeSet<u32>) -> bool) -> bool {
        let group = self.groups.entry(filter).or_default();
        let changed = change(&mut group.members);
        if changed {
            group.reset_history();
        }
        if group.members.is_empty() {
            self.groups.remove(&filter);
        }
        changed
    }

    /// Returns the groups that match the topic.
    fn matching(&self, topic: usize) -> Vec<usize> {
        let is_match = |filter: &usize| {
            let filter: TopicFilter = FILTERS[*filter].parse().expect("a filter");
            let inner = filter.inner();
            matches(&inner.expect("shared"), &TOPICS[topic].parse().expect("a topic"))
        };
        self.groups.keys().copied().filter(is_match).collect()
    }
}

impl ModelGroup {
    fn reset_history(&mut self) {
        self.counts.clear();
        self.by_publisher.clear();
        self.by_topic.clear();
    }

    /// Checks that the strategy allows `target` to receive the message.
    fn check(
        &mut self,
        strategy: SharedSubscriptionStrategy,
        topic: usize,
        publisher: u8,
        target: u32,
        available: &BTreeSet<u32>,
    ) -> Result<(), TestCaseError> {
        prop_assert!(available.contains(&target), "{} declines messages or is not a member", target);
        *self.counts.entry(target).or_default() += 1;
        match strategy {
            SharedSubscriptionStrategy::RoundRobin | SharedSubscriptionStrategy::LocalFirst => {
                let counts = available.iter().map(|member| self.counts.get(member).copied().unwrap_or(0));
                let least = counts.clone().min();
                let most = counts.max();
                prop_assert!(most <= least.map(|least| least + 1), "{:?} of {:?}", self.counts, available);
            }
            SharedSubscriptionStrategy::Sticky => {
                let expected = self.last.filter(|last| available.contains(last));
                prop_assert_eq!(expected.unwrap_or(target), target);
            }
            SharedSubscriptionStrategy::HashClientId => {
                prop_assert_eq!(*self.by_publisher.entry(publisher).or_insert(target), target);
            }
            SharedSubscriptionStrategy::HashTopic => {
                prop_assert_eq!(*self.by_topic.entry(topic).or_insert(target), target);
            }
            SharedSubscriptionStrategy::Random => {}
        }
        self.last = Some(target);
        Ok(())
    }
}

fn publish(
    shared: &SharedSubscriptions<u32, usize>,
    model: &mut ReferenceModel,
    strategy: SharedSubscriptionStrategy,
    topic: usize,
    publisher: u8,
    random: u64,
) -> Result<(), TestCaseError> {
    let name: Topic = TOPICS[topic].parse().expect("a topic");
    let selection = MemberSelectionInput { publisher: stable_hash(&[publisher]), random };
    let mut offered = BTreeSet::new();
    let mut taken = BTreeMap::new();
    let mut twice = false;
    let groups = shared.offer(
        &name,
        selection,
        |_| true,
        |_, target, filter, second_pass| {
            twice |= !offered.insert((second_pass, *filter, target)) || taken.contains_key(filter);
            let takes = !model.declining.contains(&target);
            if takes {
                taken.insert(*filter, target);
            }
            takes
        },
    );
    prop_assert!(!twice, "offered twice in one pass, or after a member accepted");
    prop_assert_eq!(groups, taken.len());
    for filter in model.matching(topic) {
        let group = model.groups.get_mut(&filter).expect("the group exists");
        let available: BTreeSet<u32> = group.members.difference(&model.declining).copied().collect();
        let Some(target) = taken.remove(&filter) else {
            prop_assert!(available.is_empty(), "{} got nothing", FILTERS[filter]);
            continue;
        };
        group.check(strategy, topic, publisher, target, &available)?;
    }
    prop_assert!(taken.is_empty(), "groups that do not match: {:?}", taken);
    Ok(())
}

fn run(strategy: SharedSubscriptionStrategy, actions: Vec<GroupAction>) -> Result<(), TestCaseError> {
    let mut shared = SharedSubscriptions::new(strategy, keys());
    let mut model = ReferenceModel::default();
    let filters = FILTERS.map(|text| text.parse::<TopicFilter>().expect("a filter"));
    for action in actions {
        match action {
            GroupAction::Subscribe(filter, target) => {
                let is_new = model.change(filter, |members| members.insert(target));
                let replaced = shared.subscribe(&filters[filter], target, filter);
                prop_assert_eq!(replaced, (!is_new).then_some(filter));
            }
            GroupAction::Unsubscribe(filter, target) => {
                let was_there = model.change(filter, |members| members.remove(&target));
                // A member that rejoins counts as a new member.
                if let Some(group) = model.groups.get_mut(&filter) {
                    group.last.take_if(|last| *last == target);
                }
                prop_assert_eq!(shared.unsubscribe(&filters[filter], target), was_there);
            }
            GroupAction::Decline(targets) => {
                model.declining = targets;
                model.groups.values_mut().for_each(ModelGroup::reset_history);
            }
            GroupAction::Publish { topic, publisher, random } => {
                publish(&shared, &mut model, strategy, topic, publisher, random)?;
            }
        }
        let members = model.groups.values().map(|group| group.members.len()).sum();
        prop_assert_eq!((shared.len(), shared.members()), (model.groups.len(), members));
    }
    Ok(())
}

proptest! {
    #[test]
    fn each_strategy_agrees_with_the_model(
        strategy in prop::sample::select(SharedSubscriptionStrategy::ALL.to_vec()),
        actions in vec(action(), 0..300),
    ) {
        run(strategy, actions)?;
    }
}

#[test]
fn sticky_does_not_return_to_a_member_that_rejoins() -> Result<(), TestCaseError> {
    use GroupAction::{Publish, Subscribe, Unsubscribe};
    let publish = || Publish { topic: 0, publisher: 0, random: 0 };
    let actions =
        vec![Subscribe(1, 0), Subscribe(1, 1), publish(), Unsubscribe(1, 0), Subscribe(1, 0), publish()];
    run(SharedSubscriptionStrategy::Sticky, actions)
}

/// Returns how many of `count` messages each member receives.
fn spread(strategy: SharedSubscriptionStrategy, members: usize, count: u64) -> Vec<u64> {
    let mut shared = SharedSubscriptions::new(strategy, keys());
    for target in 0..members {
        shared.subscribe(&"$share/g/#".parse().expect("a filter"), target, ());
    }
    let mut counts = vec![0; members];
    for n in 0..count {
        let topic: Topic = format!("device/{n}/state").parse().expect("a topic");
        let publisher = stable_hash(format!("device-{n}").as_bytes());
        let random = stable_hash(&n.to_be_bytes());
        shared.offer(
            &topic,
            MemberSelectionInput { publisher, random },
            |_| true,
            |_, target, (), _| {
                counts[target] += 1;
                true
            },
        );
    }
    counts
}

#[test]
fn messages_are_spread_evenly() {
    for (members, count) in [(2_u32, 20_000), (7, 20_000), (50, 100_000)] {
        let mean = count as f64 / f64::from(members);
        // Standard deviation of a member's count under uniform random selection.
        let deviation = (mean * (1.0 - 1.0 / f64::from(members))).sqrt();
        for strategy in [
            SharedSubscriptionStrategy::Random,
            SharedSubscriptionStrategy::HashClientId,
            SharedSubscriptionStrategy::HashTopic,
        ] {
            let counts = spread(strategy, members as usize, count);
            let outlier = counts.iter().find(|count| (**count as f64 - mean).abs() > 5.0 * deviation);
            assert_eq!(outlier, None, "{strategy:?}: {mean} ± {deviation}: {counts:?}");
        }
        for strategy in [SharedSubscriptionStrategy::RoundRobin, SharedSubscriptionStrategy::LocalFirst] {
            let counts = spread(strategy, members as usize, count);
            let least = counts.iter().min();
            let most = counts.iter().max();
            assert!(most <= least.map(|least| least + 1).as_ref(), "{strategy:?}: {counts:?}");
        }
    }
}

/// Returns the member selected for each of 5,000 publishers.
fn assignment(shared: &SharedSubscriptions<u32, ()>) -> Vec<u32> {
    let topic: Topic = "t".parse().expect("a topic");
    let mut chosen = Vec::new();
    for n in 0..5_000_u32 {
        let selection = MemberSelectionInput { publisher: stable_hash(&n.to_be_bytes()), random: 0 };
        shared.offer(
            &topic,
            selection,
            |_| true,
            |_, target, (), _| {
                chosen.push(target);
                true
            },
        );
    }
    chosen
}

#[test]
fn few_publishers_change_member_when_membership_changes() {
    let filter: TopicFilter = "$share/g/t".parse().expect("a filter");
    let mut shared = SharedSubscriptions::new(SharedSubscriptionStrategy::HashClientId, keys());
    for target in 0..10 {
        shared.subscribe(&filter, target, ());
    }
    let before = assignment(&shared);
    shared.subscribe(&filter, 10, ());
    let after = assignment(&shared);
    let moved: Vec<_> = before.iter().zip(&after).filter(|(before, after)| before != after).collect();
    assert!(moved.iter().all(|(_, after)| **after == 10), "publishers move only to the new member");
    assert!((300..600).contains(&moved.len()), "{} of 5000, an eleventh expected", moved.len());
    assert!(shared.unsubscribe(&filter, 3));
    let last = assignment(&shared);
    let moved: Vec<_> = after.iter().zip(&last).filter(|(before, after)| before != after).collect();
    assert!(
        moved.iter().all(|(before, _)| **before == 3 || **before == 10),
        "only publishers of the removed member and of the last member move"
    );
    assert!((700..1_150).contains(&moved.len()), "{} of 5000, two elevenths expected", moved.len());
}
