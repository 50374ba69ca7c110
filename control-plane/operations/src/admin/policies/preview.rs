//! Finds the clients that a policy change would affect, by comparing the state before and after its dry run.

use std::collections::BTreeMap;

use revoq_api::{AuthenticatedCaller, PolicyChange, PolicyEffect, PolicyPreview};
use revoq_credentials::policy::{ClientLimits, TenantPolicies, Value};
use revoq_credentials::{
    CompiledPolicyRules, DeviceName, Labels, Policy, PolicyName, State, Subject, TenantName,
};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use super::PolicyOperation;
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings;
use crate::admin::proposed_state::ProposedState;

const DEVICES_PER_PAGE: usize = 1_000;
/// A preview examines at most this many pages of devices.
const PAGES_MAX: usize = 1_000;
/// The maximum number of affected devices that the preview of a policy lists. It counts those among the
/// tenant's first 1,000,000 devices.
const DEVICES_LISTED_MAX: usize = 20; // limit: console

impl AdminOperations {
    pub(crate) async fn preview_policies(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
    ) -> Result<PolicyPreview, Error> {
        let PolicyOperation { action, tenant, operation, lints } = PolicyOperation::parse(change)?;
        let permit = self.access.permit_in(caller, action, &tenant)?;
        let reader = self.read(permit).await?;
        let applied = self.dry_run_operation(&reader, permit, operation)?;
        applied.result?;
        run_blocking(move || {
            let proposed = ProposedState::new(&reader, applied.writes);
            let warnings = warnings::of_policies(&proposed, &tenant)?.into_iter().chain(lints).collect();
            Ok(PolicyPreview { warnings, ..compare(&reader, &proposed, &tenant)? })
        })
        .await
    }

    pub(crate) async fn test_policy_change(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let PolicyOperation { action, tenant, operation, .. } = PolicyOperation::parse(change)?;
        let permit = self.access.permit_in(caller, action, &tenant)?;
        let applied = self.dry_run_operation(&self.read(permit).await?, permit, operation)?;
        applied.result?;
        self.test_policies_after(caller, test, applied.writes).await
    }
}

fn compare(
    current: &dyn Reader,
    proposed: &dyn Reader,
    tenant: &TenantName,
) -> Result<PolicyPreview, ReadError> {
    let states = [&query::policies_in_force(current, tenant)?, &query::policies_in_force(proposed, tenant)?];
    let mut comparison = PolicyComparison { states, known: BTreeMap::new() };
    let mut preview = PolicyPreview::default();
    let mut next = None;
    if query::settings(current)?.admits_anonymous() {
        preview.anonymous = comparison.effect_on(None, &Labels::new());
    }
    for _ in 0..PAGES_MAX {
        let page = query::list_devices(current, tenant, None, DEVICES_PER_PAGE, next.as_ref())?;
        let devices = page.items.into_iter();
        for device in devices.filter(|device| !matches!(device.status.state, State::Revoked | State::Deleted))
        {
            preview.examined += 1;
            if let Some(effect) = comparison.effect_on(Some(&device.name), &device.labels) {
                preview.affected += 1;
                preview.locked_out += u64::from(effect == PolicyEffect::LockedOut);
                preview.devices.push((effect, device.name));
            }
        }
        preview.devices.sort();
        preview.devices.truncate(DEVICES_LISTED_MAX);
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    Ok(PolicyPreview { is_partial: next.is_some(), ..preview })
}

/// A tenant's policies before and after a change.
struct PolicyComparison<'a> {
    states: [&'a TenantPolicies; 2],
    /// The effect by whether the client is anonymous and by its policies, which most devices share.
    known: BTreeMap<(bool, [Vec<&'a PolicyName>; 2]), Option<PolicyEffect>>,
}

impl PolicyComparison<'_> {
    fn effect_on(&mut self, device: Option<&DeviceName>, labels: &Labels) -> Option<PolicyEffect> {
        let policies: [Vec<_>; 2] =
            self.states.map(|state| state.of(device, labels).into_iter().map(|(_, policy)| policy).collect());
        let names = policies.each_ref().map(|all| all.iter().map(|&policy| &policy.name).collect());
        let [before, after] = [0, 1].map(|n| self.states[n].are_in_force().then_some(&policies[n][..]));
        *self.known.entry((device.is_none(), names)).or_insert_with(|| {
            let [old, new] = policies.each_ref().map(|all| ClientLimits::of(all.iter().copied()));
            effect(device, before, after).or((old != new).then_some(PolicyEffect::Changed))
        })
    }
}

/// Compares a client's policies. `None` means that the tenant has none in force.
pub(crate) fn effect(
    device: Option<&DeviceName>,
    before: Option<&[&Policy]>,
    after: Option<&[&Policy]>,
) -> Option<PolicyEffect> {
    let may_connect = |policies: &[&Policy]| may_connect(device, policies);
    match (before.is_none_or(may_connect), after.is_none_or(may_connect)) {
        _ if before == after => None,
        _ if after.is_none() => Some(PolicyEffect::Unrestricted),
        (true, false) => Some(PolicyEffect::LockedOut),
        (false, true) => Some(PolicyEffect::Admitted),
        _ => Some(PolicyEffect::Changed),
    }
}

/// `connect` has no topic, so the decision depends only on whether the client has a device.
fn may_connect(device: Option<&DeviceName>, policies: &[&Policy]) -> bool {
    let anyone = Subject {
        device: device.map(DeviceName::as_str).into(),
        client_id: Value::Unset,
        username: Value::Unset,
        tenant: Value::Unset,
        labels: &Labels::new(),
        certificate_name: Value::Unset,
        certificate_uri: Value::Unset,
    };
    CompiledPolicyRules::compile(policies.iter().flat_map(|policy| policy.statements()), &anyone)
        .connect()
        .allowed
}
