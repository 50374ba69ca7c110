//! Policies: syntax, encoding, evaluation order and decisions.

mod decisions;
mod encoding;
mod limits;
mod naive;
mod order;
mod substituted;
mod text;

use revoq_credentials::{Attachment, CompiledPolicyRules, Policy, Subject, TenantPolicies};

fn policy(text: &str) -> Policy {
    Policy::parse("p".parse().expect("a name"), text).unwrap_or_else(|error| panic!("{error}:\n{text}"))
}

/// The rules of a client with these policies, of which there may be ten.
fn rules_of(texts: &[impl AsRef<str>], subject: &Subject<'_>) -> CompiledPolicyRules {
    let mut policies = TenantPolicies::default();
    for (number, text) in texts.iter().enumerate() {
        let mut policy = policy(text.as_ref());
        policy.name = format!("p{number}").parse().expect("a name");
        policies.attach(policy.name.clone(), Attachment::Tenant);
        policies.set(policy);
    }
    policies.rules(None, subject.labels, subject)
}
