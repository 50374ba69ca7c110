//! Compares a tenant's policies before and after a change.

use revoq_api::PolicyEffect;
use revoq_credentials::{DeviceName, Labels, Policy, Subject, TenantName, TenantPolicies};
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
        let before = self.before.are_in_force().then(|| policies_of(&self.before, device, old));
        let after = self.after.are_in_force().then(|| policies_of(&self.after, device, new));
        if before == after {
            return None;
        }
        Some(match (may_connect(&self.before, device, old), may_connect(&self.after, device, new)) {
            _ if after.is_none() => PolicyEffect::Unrestricted,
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

/// `connect` has no topic, so the decision depends only on whether the client has a device.
fn may_connect(policies: &TenantPolicies, device: Option<&DeviceName>, labels: &Labels) -> bool {
    let anyone = Subject { device: device.map(DeviceName::as_str).into(), ..Subject::default() };
    !policies.are_in_force() || policies.rules(device, labels, &anyone).connect().allowed
}
