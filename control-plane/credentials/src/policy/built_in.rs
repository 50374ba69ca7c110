//! The policies that can be applied by name.

use super::{AttachedPolicy, Attachment, Policy};
use crate::names::PolicyName;

/// The policy that confines each device to its own topics.
pub const OWN_TOPICS: &str = "own-topics";
/// The policy for services, which may publish and subscribe to every topic.
pub const SERVICES: &str = "services";
/// The policy that opens a tenant.
pub const ALLOW_ALL: &str = "allow-all";
/// The names of all built-in policies.
pub const NAMES: [&str; 3] = [OWN_TOPICS, SERVICES, ALLOW_ALL];

/// The label that marks a device as a service. [`SERVICES`] applies only if its value is `yes`.
pub const SERVICE_LABEL: &str = "service";
/// The label that `revoqctl apply` gives to the device of a login that lacks [`SERVICE_LABEL`].
pub const DECLARED_LABEL: &str = "revoq-apply";

/// Returns a built-in policy with its usual attachment.
pub fn find(name: &str) -> Option<AttachedPolicy> {
    let (text, clients) = match name {
        OWN_TOPICS => ("allow connect\nallow publish,subscribe devices/${device}/#", Attachment::Tenant),
        SERVICES => (
            "allow connect\nallow publish,subscribe #\nallow subscribe $SYS/#",
            Attachment::Label(
                SERVICE_LABEL.parse().expect("a label key"),
                Some("yes".parse().expect("a label value")),
            ),
        ),
        ALLOW_ALL => ("allow everything-else", Attachment::Tenant),
        _ => return None,
    };
    Some(AttachedPolicy { policy: Policy::parse(name.parse().ok()?, text).expect("a policy"), clients })
}

/// The policies of a new tenant.
pub fn initial() -> Vec<AttachedPolicy> {
    [OWN_TOPICS, SERVICES].into_iter().filter_map(find).collect()
}

/// The policy [`SERVICES`].
pub fn services() -> AttachedPolicy {
    find(SERVICES).expect("it is built in")
}

/// The policy [`ALLOW_ALL`].
pub fn allow_all() -> Policy {
    find(ALLOW_ALL).expect("it is built in").policy
}

/// Whether a name is that of [`ALLOW_ALL`], to which the upgrade appends a number if the tenant uses the name.
pub fn is_named_allow_all(name: &PolicyName) -> bool {
    let rest = name.as_str().strip_prefix(ALLOW_ALL);
    rest.is_some_and(|rest| {
        rest.is_empty() || rest.strip_prefix('-').is_some_and(|n| n.parse::<u32>().is_ok())
    })
}

/// Whether a policy is [`ALLOW_ALL`], and not a tenant's own policy with such a name.
pub fn is_allow_all(policy: &Policy) -> bool {
    is_named_allow_all(&policy.name) && policy.has_fallback()
}
