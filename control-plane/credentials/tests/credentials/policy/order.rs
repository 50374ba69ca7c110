//! The policies of a client, and their evaluation order.

use revoq_credentials::{Attachment, Labels, Policy, TenantPolicies};

use crate::support::name;

fn policy(policy: &str, text: &str) -> Policy {
    Policy::parse(name(policy), text).expect("a policy")
}

fn label(key: &str, value: Option<&str>) -> Attachment {
    Attachment::Label(name(key), value.map(name))
}

fn device(device: &str) -> Attachment {
    Attachment::Device(name(device))
}

/// Returns a fixed set of policies with the given attachments.
fn policies(attached: &[(Attachment, &str)]) -> TenantPolicies {
    let mut policies = TenantPolicies::default();
    for letter in ["z", "y", "e", "d", "c", "b", "a"] {
        policies.set(policy(letter, "allow publish x/${client_id}"));
    }
    for (attachment, policy) in attached {
        policies.attach(name(policy), attachment.clone());
    }
    policies
}

#[test]
fn device_then_labels_then_tenant() {
    let policies = policies(&[
        (Attachment::Tenant, "a"),
        (Attachment::Tenant, "b"),
        (label("site", None), "b"),
        (label("site", Some("north")), "e"),
        (label("site", Some("north")), "d"),
        (label("site", Some("south")), "a"),
        (label("model", Some("x")), "c"),
        (label("model", Some("x")), "z"),
        (device("d1"), "z"),
        (device("d1"), "y"),
        (device("d2"), "a"),
    ]);
    let labels: Labels = [(name("site"), name("north")), (name("model"), name("x"))].into();
    let found = |device: Option<&str>, labels| -> Vec<String> {
        let found = policies.of(device.map(name).as_ref(), labels);
        found.iter().map(|(attachment, policy)| format!("{attachment}: {}", policy.name)).collect()
    };
    let expected = [
        "device d1: y",
        "device d1: z",
        "label model=x: c",
        "label site=north: d",
        "label site=north: e",
        "label site: b",
        "tenant: a",
    ];
    assert_eq!(found(Some("d1"), &labels), expected, "each policy once");
    assert_eq!(found(Some("d3"), &labels)[..2], ["label model=x: c", "label model=x: z"]);
    assert_eq!(found(None, &Labels::new()), ["tenant: a", "tenant: b"]);
}

#[test]
fn details_are_needed_where_labels_or_credentials_decide() {
    let needs = |policies: &TenantPolicies| policies.need_details(&name("d1"));
    let mut one = policies(&[(Attachment::Tenant, "a"), (device("d2"), "b")]);
    assert!(!needs(&one) && one.are_in_force());
    for variable in ["label.site", "username", "cert.cn", "cert.san.uri"] {
        let text = format!("allow connect\ndeny publish x/${{{variable}}}/#");
        one.set(policy("b", &text));
        assert!(!needs(&one), "the policy applies to another device");
        one.set(policy("a", &text));
        assert!(needs(&one), "{variable}");
        one.set(policy("a", "allow connect"));
    }
    one.attach(name("a"), label("site", None));
    assert!(needs(&one));
    one.detach(&name("a"), &label("site", None));
    assert!(!needs(&one));
}
