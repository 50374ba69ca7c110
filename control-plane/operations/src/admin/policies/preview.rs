//! Finds the clients that a policy change would affect, by comparing the state before and after its dry run.

use std::collections::BTreeMap;

use revoq_api::{AuthenticatedCaller, PolicyChange, PolicyEffect, PolicyPreview};
use revoq_consensus::StateReader;
use revoq_credentials::policy::ClientLimits;
use revoq_credentials::{Attachment, DeviceName, Labels, PolicyName, Revision, State, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader, Write};
use revoq_state::{Command, Operation, query};

use super::PolicyOperation;
use super::versions::{PolicyVersions, policies_of};
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::cancellation::CancellableReader;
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
        let PolicyOperation { action, tenant, operation } = PolicyOperation::parse(change)?;
        let permit = self.access.permit_in(caller, action, &tenant)?;
        self.check_label_policies(permit, &tenant, &operation).await?;
        let turn = self.policy_turn(&tenant).await;
        let reader = self.read(permit).await?;
        let command = Command::new(caller.to_string(), self.state.clock.stamp(), operation);
        let (reader, _cancel_on_drop) = CancellableReader::new(reader);
        turn.run(move || {
            let proposed = ProposedState::new(&reader, writes_of(&reader.inner, &command)?);
            super::shadowing::check(&reader, &proposed, &tenant)?;
            let warnings = warnings::of_policies(&proposed, &tenant)?.into_iter().collect();
            Ok(PolicyPreview { warnings, ..compare(&reader, &proposed, &tenant)? })
        })
        .await
    }

    /// Performs a dry run for [`shadowing::check`](super::shadowing::check). The commit reports other refusals.
    pub(super) async fn check_shadowing(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        operation: &Operation,
    ) -> Result<(), Error> {
        if !matches!(
            operation,
            Operation::ApplyPolicy { .. }
                | Operation::SetAttachment { attachment: Attachment::Tenant, attached: true, .. }
        ) {
            return Ok(());
        }
        let turn = self.policy_turn(tenant).await;
        let reader = self.read(permit).await?;
        let command = Command::new(permit.caller().to_string(), self.state.clock.stamp(), operation.clone());
        let tenant = tenant.clone();
        turn.run(move || {
            let Ok(writes) = writes_of(&reader, &command) else { return Ok(()) };
            super::shadowing::check(&reader, &ProposedState::new(&reader, writes), &tenant)
        })
        .await
    }

    pub(crate) async fn test_policy_change(
        &self,
        caller: &AuthenticatedCaller,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let PolicyOperation { action, tenant, operation } = PolicyOperation::parse(change)?;
        let permit = self.access.permit_in(caller, action, &tenant)?;
        let turn = self.policy_turn(&tenant).await;
        let reader = self.read(permit).await?;
        let command = Command::new(caller.to_string(), self.state.clock.stamp(), operation);
        let writes = turn.run(move || writes_of(&reader, &command)).await?;
        self.test_policies_after(caller, test, writes).await
    }
}

/// Performs a dry run. It needs a turn, because a deletion scans all of the tenant's attachments.
fn writes_of(reader: &StateReader, command: &Command) -> Result<Vec<Write>, Error> {
    let applied = revoq_state::apply(reader, Revision(reader.applied() + 1), command)?;
    applied.result?;
    Ok(applied.writes)
}

fn compare(
    current: &dyn Reader,
    proposed: &dyn Reader,
    tenant: &TenantName,
) -> Result<PolicyPreview, ReadError> {
    let versions = PolicyVersions::read(current, proposed, tenant)?;
    let mut comparison = PolicyComparison { versions: &versions, known: BTreeMap::new() };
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
        comparison.forget_if_large();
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
    versions: &'a PolicyVersions,
    /// The effect by whether the client is anonymous and by its policies, which most devices share.
    known: BTreeMap<(bool, [Vec<&'a PolicyName>; 2]), Option<PolicyEffect>>,
}

impl PolicyComparison<'_> {
    fn effect_on(&mut self, device: Option<&DeviceName>, labels: &Labels) -> Option<PolicyEffect> {
        let versions = self.versions;
        let policies = [&versions.before, &versions.after].map(|state| policies_of(state, device, labels));
        let names = policies.each_ref().map(|all| all.iter().map(|&policy| &policy.name).collect());
        *self.known.entry((device.is_none(), names)).or_insert_with(|| {
            let [old, new] = policies.each_ref().map(|all| ClientLimits::of(all.iter().copied()));
            versions.effect(device, labels, labels).or((old != new).then_some(PolicyEffect::Changed))
        })
    }

    /// Each device can have another combination of policies.
    fn forget_if_large(&mut self) {
        if self.known.len() > DEVICES_PER_PAGE {
            self.known.clear();
        }
    }
}
