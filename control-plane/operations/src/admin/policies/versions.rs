//! Compares a tenant's policies before and after a change.

use revoq_api::PolicyEffect;
use revoq_credentials::{
    CompiledPolicyRules, DeviceName, Labels, Policy, Subject, TenantName, TenantPolicies,
};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

/// Both versions share the policies that are unchanged, so comparing a client's policies visits no statement of those.
#[derive(Clone)]
pub(crate) struct PolicyVersions {
    pub(crate) before: TenantPolicies,
    pub(crate) after: TenantPolicies,
}

impl PolicyVersions {
    pub(crate) fn read(
        current: &dyn Reader,
        proposed: &dyn Reader,
        tenant: &TenantName,
    ) -> Result<PolicyVersions, ReadError> {
        let before = query::policies_in_force(current, tenant)?;
        let mut after = query::policies_in_force(proposed, tenant)?;
        after.share_equal(&before);
        Ok(PolicyVersions { before, after })
    }

    /// How the change affects the statements of a client, given its labels before and after.
    pub(crate) fn effect(
        &self,
        device: Option<&DeviceName>,
        old: &Labels,
        new: &Labels,
    ) -> Option<PolicyEffect> {
        let before = policies_of(&self.before, device, old);
        let after = policies_of(&self.after, device, new);
        if before == after {
            return None;
        }
        let before = rules_of(&self.before, device, old);
        let after = rules_of(&self.after, device, new);
        Some(match (before.connect().allowed, after.connect().allowed) {
            (_, true) if after.is_open() && !before.is_open() => PolicyEffect::Unrestricted,
            (true, false) => PolicyEffect::LockedOut,
            (false, true) => PolicyEffect::Admitted,
            _ => PolicyEffect::Changed,
        })
    }
}

/// The policies of a client, in evaluation order.
pub(crate) fn policies_of<'a>(
    policies: &'a TenantPolicies,
    device: Option<&DeviceName>,
    labels: &Labels,
) -> Vec<&'a Policy> {
    policies.of(device, labels).into_iter().map(|(_, policy)| policy).collect()
}

/// The rules for requests without a topic, which depend only on whether the client has a device.
fn rules_of(policies: &TenantPolicies, device: Option<&DeviceName>, labels: &Labels) -> CompiledPolicyRules {
    let anyone = Subject { device: device.map(DeviceName::as_str).into(), ..Subject::default() };
    policies.rules(device, labels, &anyone)
}
