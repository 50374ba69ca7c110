//! Finds the clients that a policy change would affect, by comparing the state before and after its dry run.

use std::collections::BTreeMap;

use revoq_api::{AdminAction, PolicyChange, PolicyEffect, PolicyPreview};
use revoq_credentials::policy::ClientLimits;
use revoq_credentials::{DeviceName, Labels, PolicyName, State, TenantName};
use revoq_proto::convert::ConvertError;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, query};

use super::PolicyOperation;
use super::versions::{PolicyVersions, policies_of};
use crate::access::AuthorizationProof;
use crate::admin::cancellation::CancellableReader;
use crate::admin::cluster::warnings;
use crate::admin::pipeline::{LISTED_MAX, Rehearsal};
use crate::admin::{AdminOperations, pages};

const DEVICES_PER_PAGE: usize = 1_000;
/// A preview examines at most this many pages of devices.
const PAGES_MAX: usize = 1_000;
/// The maximum number of affected devices that the preview of a policy lists. It counts those among the
/// tenant's first 1,000,000 devices.
const DEVICES_LISTED_MAX: usize = 20; // limit: console

impl AdminOperations {
    pub(crate) async fn rehearse_policy(
        &self,
        request: v1::RehearsePolicyRequest,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let change = PolicyOperation::parse(request.change.ok_or(ConvertError::missing("change"))?)?;
        let permit = self.permit_in(AdminAction::RehearsePolicy, &change.tenant)?;
        self.cut_by_policies(&self.rehearse_policies(permit, &change).await?, &change.tenant).await
    }

    /// Like [`AdminOperations::rehearse_policy`], and also compares the rights of the devices that are not connected.
    pub(crate) async fn preview_policies(&self, change: PolicyChange) -> Result<PolicyPreview, Error> {
        let change = PolicyOperation::parse(change)?;
        let permit = self.permit_in(change.action, &change.tenant)?;
        let rehearsal = self.rehearse_policies(permit, &change).await?;
        let cut = self.cut_by_policies(&rehearsal, &change.tenant).await?;
        let turn = self.policy_turn(&change.tenant).await;
        let (rehearsal, _cancel_on_drop) = CancellableReader::new(rehearsal);
        turn.run(move || {
            Ok(PolicyPreview { cut, ..compare(&*rehearsal.inner.current, &rehearsal, &change.tenant)? })
        })
        .await
    }

    pub(crate) async fn test_policy_change(
        &self,
        change: PolicyChange,
        test: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let change = PolicyOperation::parse(change)?;
        let permit = self.permit_in(change.action, &change.tenant)?;
        self.test_policies_after(test, Some(self.rehearse_policies(permit, &change).await?)).await
    }

    /// Performs a change, with every check. It needs a turn, because a deletion scans all of the tenant's attachments.
    async fn rehearse_policies(
        &self,
        permit: AuthorizationProof<'_>,
        change: &PolicyOperation,
    ) -> Result<Rehearsal, Error> {
        let (rehearsal, result) = self.check_policies(permit, change).await?;
        result.map(|()| rehearsal)
    }

    /// Applies the checks that the state machine lacks. The inner error is the state machine's own.
    pub(super) async fn check_policies(
        &self,
        permit: AuthorizationProof<'_>,
        change: &PolicyOperation,
    ) -> Result<(Rehearsal, Result<(), Error>), Error> {
        let PolicyOperation { tenant, operation, before, .. } = change.clone();
        self.check_label_policies(permit, &tenant, &operation).await?;
        let turn = self.policy_turn(&tenant).await;
        let mut rehearsal = self.rehearsal(permit).await?;
        turn.run(move || {
            if let (Operation::ApplyPolicy { policy, .. }, Some(before)) = (&operation, before)
                && !query::policy(&rehearsal, &tenant, &policy.name)?
                    .map_or_default(|stored| stored.to_string())
                    .lines()
                    .eq(before.lines())
            {
                let text = format!(
                    "nothing changed: policy {} was changed since you read it; read it again",
                    policy.name
                );
                return Err(Error::Precondition(text));
            }
            let result = rehearsal.perform(&operation).map(drop);
            super::shadowing::check(&*rehearsal.current, &rehearsal, &tenant)?;
            Ok((rehearsal, result))
        })
        .await
    }

    async fn cut_by_policies(
        &self,
        rehearsal: &Rehearsal,
        tenant: &TenantName,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let of = tenant.clone();
        let read = rehearsal.read_in_turn(self.policy_turn(tenant).await, move |current, proposed| {
            Ok((PolicyVersions::read(current, proposed, &of)?, warnings::of_policies(proposed, &of)?))
        });
        let (versions, warning) = read.await?;
        let mut cut = self.lost_rights(rehearsal, tenant, &versions).await?;
        cut.sessions = pages::truncate_to_fit(cut.sessions.into_iter().take(LISTED_MAX).collect());
        cut.warnings.splice(..0, warning);
        Ok(cut)
    }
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
        let page = query::list_devices(proposed, tenant, None, DEVICES_PER_PAGE, next.as_ref())?;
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
