//! Access to events. Only an allow statement that spells out `$revoq/events` grants it, so neither
//! `everything-else` nor a statement written for other topics exposes them.

use super::filter::SplitTopicFilter;

/// Whether a subscription's filter, or a topic, is within `$revoq/events/#`. A broader subscription is
/// authorized like any other, and each event is authorized when it is delivered.
pub fn names_events(filter: impl AsRef<[u8]>) -> bool {
    is_within_events(SplitTopicFilter::of_subscription(filter.as_ref()))
}

pub(super) fn is_within_events(filter: SplitTopicFilter<'_>) -> bool {
    SplitTopicFilter::of(b"$revoq/events/#").contains(filter)
}

#[cfg(test)]
mod tests {
    use crate::Labels;
    use crate::policy::{Attachment, Policy, QoS, Subject, TenantPolicies, Value};

    #[test]
    fn only_a_statement_that_names_events_grants_them() {
        let subject = Subject {
            device: Value::Known("pump"),
            client_id: Value::Known("events"),
            username: Value::Unset,
            tenant: Value::Known("t"),
            labels: &Labels::new(),
            certificate_name: Value::Unset,
            certificate_uri: Value::Unset,
        };
        for (text, expected) in [
            ("allow subscribe #", false),
            ("allow everything-else", false),
            ("allow subscribe $revoq/#", false),
            ("allow subscribe $revoq/+/#", false),
            ("allow subscribe $revoq/${client_id}/#", false),
            ("allow subscribe $revoq/events/fence/#", false),
            ("deny subscribe $revoq/#\nallow subscribe $revoq/events/#", false),
            ("allow subscribe $revoq/#\nallow subscribe $revoq/events/#", true),
            ("allow subscribe $revoq/events/presence/${device}/+", true),
        ] {
            let policy = Policy::parse("p".parse().expect("a name"), text).expect("a policy");
            let mut policies = TenantPolicies::default();
            policies.attach(policy.name.clone(), Attachment::Tenant);
            policies.set(policy);
            let rules = policies.rules(None, subject.labels, &subject);
            let topic = "$revoq/events/presence/pump/connected";
            let qos = QoS::AtLeastOnce;
            assert_eq!(rules.receive(topic, qos).allowed, expected, "{text}");
            assert_eq!(rules.subscribe(format!("$share/g/{topic}"), qos).allowed, expected, "{text}");
        }
    }
}
