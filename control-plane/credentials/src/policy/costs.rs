//! Counts the steps and allocations of decisions, at one size and at ten times that size.

use std::cell::Cell;

use allocation_counter::measure;

use super::{
    Attachment, CompiledPolicyRules, Policy, PolicyMixture, QoS, Subject, TenantPolicies, TopicMap, Value,
};
use crate::limits::{PATTERN_BYTES_MAX, STATEMENTS_PER_POLICY_MAX, TOPIC_MAPS_PER_TENANT_MAX};
use crate::names::Labels;

thread_local! {
    /// The comparisons of names and of the parts of templates.
    pub(super) static STEPS: Cell<usize> = const { Cell::new(0) };
}

const QOS: QoS = QoS::AtMostOnce;

fn policy(name: usize, statements: usize, line: &dyn Fn(usize) -> String) -> Policy {
    let text = Vec::from_iter((0..statements).map(line)).join("\n");
    Policy::parse(format!("p{name}").parse().expect("a name"), &text).expect("a policy")
}

/// Attaches `count` policies to all clients.
fn tenant(count: usize, statements: usize, line: &dyn Fn(usize) -> String) -> TenantPolicies {
    let mut policies = TenantPolicies::default();
    for name in 0..count {
        let policy = policy(name, statements, line);
        policies.attach(policy.name.clone(), Attachment::Tenant);
        policies.set_compiled(policy);
    }
    policies
}

fn subject(client_id: &str) -> Subject<'_> {
    Subject { device: Value::Known("pump"), client_id: Value::Known(client_id), ..Subject::default() }
}

fn rules(policies: &TenantPolicies, client_id: &str) -> CompiledPolicyRules {
    policies.rules(None, &Labels::new(), &subject(client_id))
}

fn bytes_held<T>(make: impl FnOnce() -> T) -> i64 {
    let mut made = None;
    let used = measure(|| made = Some(make()));
    drop(made);
    used.bytes_current
}

/// The steps of a SUBSCRIBE that no statement matches, and which therefore meets every policy.
fn steps(policies: &TenantPolicies, filter: &str) -> usize {
    let rules = rules(policies, "c");
    STEPS.set(0);
    assert_eq!(rules.subscribe(filter, QOS).by, None, "{filter}");
    STEPS.get()
}

#[test]
fn a_decision_does_not_visit_each_statement() {
    let deep = "a/".repeat(100);
    for (pattern, filter) in [
        ("secret-N/#", "secret-500/x"),
        ("+/secret/N/${device}", "a/secret/007/valve"),
        ("N/y", "+/z"),
        ("N-${device}/#", "500-pump/x"),
        ("${device}-${client_id}-N/#", "pump-c-500/x"),
        (&format!("{deep}N"), &format!("{deep}500")),
    ] {
        let line = |n| format!("deny subscribe {}", pattern.replace('N', &format!("{n:03}")));
        let [few, many] = [10, 100].map(|statements| steps(&tenant(1, statements, &line), filter));
        // A binary search among ten times as many names takes up to four more steps.
        assert!(few > 0 && many <= few + 4, "{pattern}: {few} and {many} steps");
    }
}

#[test]
fn statements_with_every_arrangement_of_wildcards_do_not_branch_the_search() {
    let levels =
        |n: usize| (0..7).map(|bit| if (n >> bit) & 1 == 0 { "a/" } else { "+/" }).collect::<String>();
    let line = |n| format!("allow subscribe {}x", levels(n));
    let [few, many] = [10, 100].map(|count| steps(&tenant(1, count, &line), "a/a/a/a/a/a/a/y"));
    assert_eq!([few, many], [8, 8]);
}

#[test]
fn a_decision_is_linear_in_policies_and_in_levels() {
    let of = |policies, levels| {
        let prefix = "a/".repeat(levels);
        steps(&tenant(policies, 100, &|n| format!("deny subscribe {prefix}{n}")), &format!("{prefix}x"))
    };
    assert_eq!(of(100, 10), 10 * of(10, 10));
    assert!(of(10, 100) <= 10 * of(10, 10));
}

#[test]
fn a_decision_does_not_allocate() {
    let rules = rules(&tenant(10, 100, &|n| format!("allow publish,subscribe {n}/x-${{client_id}}/#")), "c");
    let allocations = measure(|| {
        assert!(rules.publish("99/x-c/a/b", QOS, false).allowed);
        assert!(!rules.subscribe("99/+/#", QOS).allowed);
    });
    assert_eq!(allocations.count_total, 0);
}

#[test]
fn a_client_costs_the_same_whatever_the_statements_of_its_policies() {
    let client_id = "c".repeat(1_024);
    let of = |statements, variables| {
        let policies =
            tenant(35, statements, &|n| format!("allow publish {n}/{}", "${client_id}".repeat(variables)));
        let used = measure(|| drop(rules(&policies, &client_id)));
        (used.count_total, used.bytes_total)
    };
    assert_eq!(of(10, 8), of(100, 80));
    assert!(of(100, 80).1 < 8 * 1_024, "{:?}", of(100, 80));
}

#[test]
fn a_client_holds_24_bytes_per_policy() {
    let held = |count| {
        let policies = tenant(count, 100, &|n| format!("allow publish {n}/${{device}}"));
        bytes_held(|| rules(&policies, "c"))
    };
    assert_eq!(held(100) - held(10), 90 * 24);
}

#[test]
fn a_client_costs_the_same_whatever_the_policies_of_other_devices() {
    let of = |devices| {
        let mut policies = tenant(1, 1, &|_| "allow connect".to_owned());
        for name in 1..=devices {
            let own = policy(name, 1, &|_| "allow publish a".to_owned());
            policies
                .attach(own.name.clone(), Attachment::Device(format!("d{name}").parse().expect("a name")));
            policies.set_compiled(own);
        }
        let device = "d1".parse().expect("a name");
        measure(|| drop(policies.rules(Some(&device), &Labels::new(), &subject("c")))).bytes_total
    };
    assert_eq!(of(900), of(9_000));
}

#[test]
fn a_client_keeps_only_the_labels_that_its_policies_use() {
    let policies = tenant(1, 1, &|_| "allow publish ${label.k0}".to_owned());
    let held = |count| {
        let label = |n| (format!("k{n}").parse().expect("a key"), "v".parse().expect("a value"));
        let labels: Labels = (0..count).map(label).collect();
        let subject = Subject { labels: &labels, ..Subject::default() };
        bytes_held(|| policies.rules(None, &labels, &subject))
    };
    assert_eq!(held(6), held(60));
}

#[test]
fn the_topic_maps_of_a_client_hold_each_value_once() {
    let client_id = "c".repeat(1_024);
    let held = |variables| {
        let mut policies = TenantPolicies::default();
        for n in 0..TOPIC_MAPS_PER_TENANT_MAX {
            let ours = format!("{}/#", "${client_id}".repeat(variables));
            policies.set_map(TopicMap::new(&format!("m{n}/#"), &ours).expect("a map"));
        }
        bytes_held(|| policies.maps_of(&subject(&client_id)))
    };
    assert_eq!(held(8), held(80));
    assert!(held(80) < 2 * 1_024, "{}", held(80));
}

#[test]
fn an_index_is_linear_in_its_policy_up_to_the_largest() {
    // Each statement has another name at each level, which gives the most names.
    let line = |levels: usize, n: usize| {
        let name = char::from(b'0' + u8::try_from(n % 75).expect("a digit or letter"));
        let depth = if n < 75 { "/" } else { "" };
        format!("allow publish {depth}{}", format!("{name}/").repeat(levels))
    };
    let bytes = |levels| bytes_held(|| tenant(1, STATEMENTS_PER_POLICY_MAX, &|n| line(levels, n)));
    let levels = (PATTERN_BYTES_MAX - 1) / 2;
    assert!(bytes(levels) <= 10 * bytes(levels / 10));
    assert!(bytes(levels) < 8 * 100 * 1_024, "{}", bytes(levels));
}

#[test]
fn the_cost_of_a_comparison_counts_long_filters_and_address_ranges() {
    let cost = |line: &dyn Fn(usize) -> String, statements| {
        let old = policy(0, statements, line);
        let new = policy(1, statements, line);
        PolicyMixture { old: vec![&old], new: vec![&new], mixed: vec![&old, &new] }.cost()
    };
    let [short, long] =
        [100, 1_000].map(|bytes| cost(&|_| format!("allow publish {}", "x".repeat(bytes)), 100));
    assert!(long > 7 * short, "{short} and {long}");
    let ranges = |count| Vec::from_iter((0..count).map(|n| format!("10.0.0.{n}"))).join(",");
    let [few, many] = [10, 100].map(|count| cost(&|_| format!("limit addresses {}", ranges(count)), 1));
    assert!(many > 50 * few, "{few} and {many}");
}
