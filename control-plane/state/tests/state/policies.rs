//! Policy commands and their events. After each command, [`TestControlPlane::run`] compares the view built
//! from events with the view built from a snapshot.

use proptest::prelude::*;
use revoq_credentials::limits::POLICIES_PER_TENANT_INITIAL;
use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

fn policy(of: &str, text: &str) -> Policy {
    Policy::parse(name(of), text).expect("a policy")
}

fn apply(of: &str, text: &str, attachment: Option<Attachment>) -> Operation {
    Operation::ApplyPolicy {
        tenant: TenantName::default(),
        policy: policy(of, text),
        attachment,
        beside: None,
    }
}

fn attach(of: &str, attachment: Attachment, attached: bool) -> Operation {
    Operation::SetAttachment { tenant: TenantName::default(), policy: name(of), attachment, attached }
}

fn delete(of: &str) -> Operation {
    Operation::DeletePolicy { tenant: TenantName::default(), policy: name(of) }
}

/// The policies of a device without labels.
fn of_device(plane: &TestControlPlane, device: &str) -> Vec<String> {
    let Some(policies) = plane.view.policies(&TenantName::default()) else { return Vec::new() };
    let found = policies.of(Some(&name(device)), &Labels::new());
    found.iter().map(|(attachment, policy)| format!("{attachment}: {}", policy.name)).collect()
}

#[test]
fn a_policy_is_applied_attached_changed_and_deleted() {
    let mut plane = TestControlPlane::new();
    plane.run(create_device("default", "d1", &[])).expect("creates");
    plane.run(apply("own", "allow connect", Some(Attachment::Tenant))).expect("applies");
    assert!(plane.affected.is_empty(), "no session is re-evaluated");
    assert_eq!(query::features(&plane.store).expect("reads"), ["policies"]);
    plane.run(attach("own", Attachment::Device(name("d1")), true)).expect("attaches");
    assert_eq!(of_device(&plane, "d1"), ["device d1: own"], "listed once, by first attachment");
    let changed = plane.run(apply("own", "allow connect\nallow publish a/#", None)).expect("applies");
    let again = plane.run(apply("own", "allow connect\nallow publish a/#", None)).expect("applies");
    assert_eq!((changed.changed, again.changed, again.unchanged), (1, 0, 1));
    let entry = plane.last_entry();
    assert_eq!((entry.action.as_str(), entry.subject.as_str()), ("policy.apply", "policy default/own"));
    assert_eq!(entry.after, "allow connect; allow publish a/#");
    plane.run(attach("own", Attachment::Device(name("d1")), false)).expect("detaches");
    assert_eq!(of_device(&plane, "d1"), ["tenant: own"]);
    plane.run(delete("own")).expect("deletes");
    assert_eq!(plane.view.policies(&TenantName::default()), None);
    for operation in [delete("own"), attach("own", Attachment::Tenant, true)] {
        assert!(matches!(plane.run(operation), Err(Refusal::NotFound { .. })));
    }
}

#[test]
fn the_policies_of_one_client_are_read_without_those_of_others() {
    let mut plane = TestControlPlane::new();
    let site = |value: &str| -> Labels { [(name("site"), name(value))].into_iter().collect() };
    let read = |plane: &TestControlPlane, labels: &Labels| {
        query::policies_of_client(&plane.store, &TenantName::default(), None, labels).expect("reads")
    };
    assert!(read(&plane, &site("b")).are_only_allow_all(), "the upgrade is unfinished");
    for value in ["a", "b"] {
        let clients = Attachment::Label(name("site"), Some(name(value)));
        plane.run(apply(value, "allow connect", Some(clients))).expect("applies");
    }
    assert!(read(&plane, &site("c")).is_empty());
    plane.run(apply("all", "deny connect", Some(Attachment::Tenant))).expect("applies");
    let part = read(&plane, &site("b"));
    let whole = plane.view.policies(&TenantName::default()).expect("exist");
    assert_eq!(part.of(None, &site("b")), whole.of(None, &site("b")));
    assert_eq!(part.of(None, &site("a")).len(), 1, "only the policy of the whole tenant");
}

#[test]
fn limits_need_format_5_and_do_not_put_policies_in_force() {
    let mut plane = crate::epochs::finalized();
    let tenant = TenantName::default();
    // More attachments than a search samples.
    for site in 0..10 {
        let clients = Attachment::Label(name(&format!("site{site}")), None);
        let slow = apply("slow", "limit messages 1", Some(clients));
        assert!(slow.features().any(|feature| feature == Feature::Format5));
        plane.run(slow).expect("applies");
    }
    for (text, expected) in [("allow connect\nlimit bytes 1kB/s", true), ("limit bytes 1kB/s", false)] {
        plane.run(apply("zone", text, Some(Attachment::Label(name("zone1"), None)))).expect("applies");
        assert_eq!(plane.last_entry().after, text.replace('\n', "; "));
        let part = query::policies_of_client(&plane.store, &tenant, None, &Labels::new()).expect("reads");
        assert_eq!(part.are_only_allow_all(), !expected);
        assert_eq!(plane.view.policies(&tenant).expect("exist").are_in_force(), expected);
        assert_eq!(query::are_policies_in_force(&plane.store, &tenant).expect("reads"), expected);
    }
}

#[test]
fn deleting_a_device_removes_its_attachments() {
    let mut plane = TestControlPlane::new();
    let unknown = apply("own", "allow connect", Some(Attachment::Device(name("d1"))));
    assert!(matches!(plane.run(unknown.clone()), Err(Refusal::NotFound { .. })), "unknown device");
    plane.run(create_device("default", "d1", &[])).expect("creates");
    plane.run(unknown).expect("applies");
    plane.transition(device("d1"), Transition::Delete).expect("deletes");
    plane.run(create_device("default", "d1", &[])).expect("creates another");
    assert_eq!(of_device(&plane, "d1"), [""; 0]);
}

#[test]
fn policies_are_limited_per_tenant_and_deleted_with_it() {
    let mut plane = TestControlPlane::new();
    let t1: TenantName = name("t1");
    plane.run(Operation::CreateTenant { name: t1.clone() }).expect("creates");
    let apply = |number: usize, attachment| Operation::ApplyPolicy {
        tenant: name("t1"),
        policy: policy(&format!("p{number}"), "allow connect"),
        attachment,
        beside: None,
    };
    for number in 0..POLICIES_PER_TENANT_INITIAL {
        plane.run_unchecked(apply(number, Some(Attachment::Label(name("a"), None)))).expect("applies");
    }
    let refused = plane.run(apply(POLICIES_PER_TENANT_INITIAL, None));
    assert!(matches!(refused, Err(Refusal::Limit { name, .. }) if name == "policies_per_tenant_max"));
    plane.run(apply(0, None)).expect("an existing policy can be updated at the limit");
    plane.transition(Selector::Tenant(t1.clone()), Transition::Delete).expect("deletes");
    assert_eq!(plane.view.policies(&t1), None);
    assert!(matches!(plane.run(apply(0, None)), Err(Refusal::NotFound { .. })));
}

fn assert_limit(result: &Result<Outcome, Refusal>, limit: &str) {
    assert!(matches!(result, Err(Refusal::Limit { name, .. }) if name == limit), "{result:?}");
}

#[test]
fn the_raised_limits_count_earlier_and_deleted_policies() {
    let mut plane = TestControlPlane::new();
    for number in 0..limits::POLICIES_PER_TENANT_MAX {
        let text = if number == 50 { "allow filtered-subscriptions" } else { "allow connect" };
        let attachment = (number < limits::POLICIES_PER_ATTACHMENT_MAX).then_some(Attachment::Tenant);
        plane.run_unchecked(apply(&format!("p{number}"), text, attachment)).expect("applies");
    }
    assert_limit(&plane.run(apply("more", "allow connect", None)), "policies_per_tenant_max");
    assert_limit(
        &plane.run_unchecked(attach("p500", Attachment::Tenant, true)),
        "policies_per_attachment_max",
    );
    plane.run_unchecked(delete("p0")).expect("deletes");
    plane.run(apply("more", "allow connect", Some(Attachment::Tenant))).expect("there is room again");
    let large = format!("allow publish {}\n", "x".repeat(1_000)).repeat(100);
    let mut results = (1..200).map(|number| plane.run_unchecked(apply(&format!("p{number}"), &large, None)));
    assert_limit(&results.find(Result::is_err).expect("a refusal"), "policy_bytes_per_tenant_max");
    let tenant = TenantName::default();
    let bytes: u64 = query::policies(&plane.store, &tenant).expect("reads").iter().map(Policy::size).sum();
    assert_eq!(query::policy_totals(&plane.store, &tenant).expect("reads"), (10_000, bytes));
    assert!(limits::POLICY_BYTES_PER_TENANT_MAX - bytes < policy("p", &large).size());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, failure_persistence: None, ..ProptestConfig::default() })]

    /// The model is a list of (policy, attachment) pairs.
    #[test]
    fn attachments_agree_with_a_naive_model(steps in prop::collection::vec((0..4_u8, 0..3_usize, 0..4_usize), 1..40)) {
        let mut plane = TestControlPlane::new();
        plane.run(create_device("default", "d1", &[])).expect("creates");
        let label = |value: Option<&str>| Attachment::Label(name("site"), value.map(name));
        let clients = [Attachment::Device(name("d1")), label(None), label(Some("")), Attachment::Tenant];
        let mut there = [false; 3];
        let mut pairs = Vec::new();
        for (kind, which, of) in steps {
            let policy = ["a", "b", "c"][which];
            let attachment = clients[of].clone();
            let result = match kind {
                0 => plane.run(apply(policy, "allow connect", Some(attachment.clone()))),
                1 => plane.run(delete(policy)),
                2 => plane.run(attach(policy, attachment.clone(), true)),
                _ => plane.run(attach(policy, attachment.clone(), false)),
            };
            prop_assert_eq!(result.is_ok(), kind == 0 || there[which]);
            if result.is_ok() {
                there[which] = kind != 1;
                pairs.retain(|(other, to)| *other != which || kind != 1 && *to != attachment);
                if kind == 0 || kind == 2 {
                    pairs.push((which, attachment));
                }
            }
            let found = query::attachments(&plane.store, &TenantName::default(), None).expect("reads");
            let mut found: Vec<_> = found.into_iter().map(|(of, policy)| (policy.to_string(), of)).collect();
            let mut expected: Vec<_> =
                pairs.iter().map(|(which, of)| (["a", "b", "c"][*which].to_owned(), of.clone())).collect();
            found.sort();
            expected.sort();
            prop_assert_eq!(found, expected);
        }
    }
}

fn map(theirs: &str, ours: &str) -> TopicMap {
    TopicMap::new(theirs, ours).expect("a topic map")
}

#[test]
fn topic_maps_are_set_and_deleted() {
    let mut plane = TestControlPlane::new();
    let set = |map: TopicMap, set| Operation::SetTopicMap { tenant: TenantName::default(), map, set };
    plane.run(set(map("v1/devices/me/#", "devices/${device}/#"), true)).expect("sets");
    plane.run(set(map("v1/devices/me/rpc/#", "rpc/${label.site}/${device}/#"), true)).expect("sets");
    let again = plane.run(set(map("v1/devices/me/#", "d/${device}/#"), true)).expect("sets");
    assert_eq!((again.changed, plane.last_entry().before.as_str()), (1, "devices/${device}/#"));
    let policies = plane.view.policies(&TenantName::default()).expect("there are maps");
    let subject = Subject { device: policy::Value::Known("pump"), ..Subject::default() };
    let maps = policies.maps_of(&subject);
    let of = |theirs: &str, ours: Option<&str>| revoq_mqtt::ClientMap {
        theirs: theirs.into(),
        ours: ours.map(Into::into),
    };
    assert_eq!(
        maps,
        [of("v1/devices/me/rpc", None), of("v1/devices/me", Some("d/pump"))].into_iter().collect()
    );
    assert!(policies.need_details(&name("pump")), "one map uses a label");
    for theirs in ["v1/devices/me/rpc/#", "v1/devices/me/#"] {
        plane.run(set(map(theirs, "x/#"), false)).expect("deletes");
    }
    assert_eq!(plane.view.policies(&TenantName::default()), None);
    assert!(matches!(plane.run(set(map("a/#", "x/#"), false)), Err(Refusal::NotFound { .. })));
}

#[test]
fn a_map_for_topics_that_begin_with_a_dollar_needs_format_6() {
    for (theirs, is_needed) in [("$iothub/#", true), ("iothub/#", false)] {
        let set =
            Operation::SetTopicMap { tenant: TenantName::default(), map: map(theirs, "a/#"), set: true };
        assert_eq!(set.features().any(|feature| feature == Feature::Format6), is_needed);
    }
}

#[test]
fn invalid_topic_maps_are_rejected() {
    for (theirs, ours) in [
        ("v1/devices/me", "devices/${device}/#"),
        ("v1/+/me/#", "devices/${device}/#"),
        ("v1/${device}/#", "devices/${device}/#"),
        ("$SYS/#", "devices/${device}/#"),
        ("v1/#", "$SYS/#"),
        ("v1/#", "#"),
        ("/#", "x/#"),
        ("v1/#", "a/${nothing}/#"),
    ] {
        assert!(TopicMap::new(theirs, ours).is_err(), "{theirs} {ours}");
    }
}
