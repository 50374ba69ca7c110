//! Policies and their attachments.

use std::collections::BTreeMap;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Attachment, Operation, Policy, PolicyName, Revision, TenantName, query};
use revoq_replica::Error;
use tracing::warn;

use super::pages::{PageItem, shorten};
use super::{AdminOperations, RevisionedList, ensure_tenant_exists, warnings};
use crate::access::{AccessTarget, AuthorizationProof};

/// The maximum number of attachments listed per policy.
const ATTACHMENTS_LISTED_MAX: usize = 10;

/// A committed change of a tenant's policies.
pub(crate) struct PolicyChangeResult {
    pub(crate) revision: Revision,
    /// Warnings about the tenant's policies after the change.
    pub(crate) warnings: Vec<String>,
}

/// A policy in a list.
pub(crate) struct PolicySummary {
    pub(crate) name: PolicyName,
    /// The statements. Empty if they do not fit in the response.
    pub(crate) text: String,
    /// The first [`ATTACHMENTS_LISTED_MAX`] attachments.
    pub(crate) clients: Vec<Attachment>,
    /// The total number of attachments.
    pub(crate) clients_count: usize,
}

impl PageItem for PolicySummary {
    fn bytes(&self) -> usize {
        self.text.len() + (1 + ATTACHMENTS_LISTED_MAX) * 1_024
    }
}

impl AdminOperations {
    /// Creates or replaces a policy, and optionally attaches it.
    pub(crate) async fn apply_policy(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        policy: Policy,
        attachment: Option<Attachment>,
        beside: Option<(PolicyName, Attachment)>,
    ) -> Result<PolicyChangeResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::ApplyPolicy, AccessTarget::Tenant(&tenant))?;
        let operation = Operation::ApplyPolicy { tenant: tenant.clone(), policy, attachment, beside };
        self.change_policies(permit, &tenant, operation).await
    }

    pub(crate) async fn list_policies(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<RevisionedList<PolicySummary>, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ListPolicies, AccessTarget::Tenant(tenant))?)
            .await?;
        ensure_tenant_exists(&reader, tenant)?;
        let mut clients: BTreeMap<PolicyName, Vec<Attachment>> = BTreeMap::new();
        for (attachment, policy) in query::attachments(&reader, tenant, None)? {
            clients.entry(policy).or_default().push(attachment);
        }
        let listed = |policy: Policy| {
            let mut clients = clients.remove(&policy.name).unwrap_or_default();
            let clients_count = clients.len();
            clients.truncate(ATTACHMENTS_LISTED_MAX);
            PolicySummary { text: policy.to_string(), name: policy.name, clients, clients_count }
        };
        let mut items: Vec<_> = query::policies(&reader, tenant)?.into_iter().map(listed).collect();
        shorten(&mut items, |policy| policy.text.clear());
        Ok(RevisionedList { items, revision: Revision(reader.applied()) })
    }

    /// Returns a policy with all its attachments.
    pub(crate) async fn show_policy(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        name: &PolicyName,
    ) -> Result<(Policy, Vec<Attachment>, Revision), Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ShowPolicy, AccessTarget::Tenant(tenant))?)
            .await?;
        let policy = query::policy(&reader, tenant, name)?
            .ok_or_else(|| Error::NotFound { what: "policy", value: format!("{tenant}/{name}") })?;
        let clients = query::attachments(&reader, tenant, Some(name))?;
        let clients = clients.into_iter().map(|(attachment, _)| attachment).collect();
        Ok((policy, clients, Revision(reader.applied())))
    }

    /// Attaches a policy to clients, or detaches it if `attached` is `false`.
    pub(crate) async fn attach_policy(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        policy: PolicyName,
        attachment: Attachment,
        attached: bool,
    ) -> Result<PolicyChangeResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::AttachPolicy, AccessTarget::Tenant(&tenant))?;
        let operation = Operation::SetAttachment { tenant: tenant.clone(), policy, attachment, attached };
        self.change_policies(permit, &tenant, operation).await
    }

    pub(crate) async fn delete_policy(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        policy: PolicyName,
    ) -> Result<PolicyChangeResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::DeletePolicy, AccessTarget::Tenant(&tenant))?;
        self.change_policies(permit, &tenant, Operation::DeletePolicy { tenant: tenant.clone(), policy })
            .await
    }

    async fn change_policies(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        operation: Operation,
    ) -> Result<PolicyChangeResult, Error> {
        let revision = self.change_idempotently(permit, operation).await?.revision;
        let check = async { Ok::<_, Error>(warnings::of_policies(&self.read(permit).await?, tenant)?) };
        // The change is committed, so a failed check must not fail the request.
        let warning = check.await.unwrap_or_else(|error| {
            warn!(%error, "failed to check the policies after a change");
            Some("the change was applied without checking that a policy allows `connect`".to_owned())
        });
        Ok(PolicyChangeResult { revision, warnings: warning.into_iter().collect() })
    }
}
