//! Policies and their attachments.

pub(super) mod client_request;
pub(super) mod evaluation;
pub(super) mod imported;
pub(super) mod preview;
pub(super) mod shadowing;
mod topic_maps;
pub(super) mod turn;
pub(super) mod versions;

use std::collections::BTreeMap;

use prost::Message as _;
use revoq_api::{AdminAction, PolicyChange};
use revoq_credentials::limits::POLICIES_PER_TENANT_INITIAL;
use revoq_credentials::policy::lint;
use revoq_credentials::{Attachment, Feature, Policy, PolicyName, Refusal, Revision, TenantName};
use revoq_proto::convert::policies::{policy, policy_error, to_policy};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::list_policies_response::Listed;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query::LabelAttachments;
use revoq_state::{Operation, PolicyAttachment, query};
use tracing::warn;

use super::AdminOperations;
use super::cluster::warnings;
use super::pages::BYTES_MAX;
use super::pipeline::{Part, Plan, until_plan_holds};
use crate::access::AuthorizationProof;

/// The maximum number of attachments listed per policy.
const ATTACHMENTS_LISTED_MAX: usize = 10;

fn list(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Listed>, Error> {
    let mut clients: BTreeMap<PolicyName, Vec<Attachment>> = BTreeMap::new();
    for (attachment, policy) in query::attachments(reader, tenant, None)? {
        clients.entry(policy).or_default().push(attachment);
    }
    let listed = |policy: Policy| {
        let clients = clients.remove(&policy.name).unwrap_or_default();
        Listed {
            policy: Some(to_policy(tenant, &policy)),
            clients: clients.iter().take(ATTACHMENTS_LISTED_MAX).map(Into::into).collect(),
            clients_count: u32::try_from(clients.len()).unwrap_or(u32::MAX),
        }
    };
    let mut policies: Vec<_> = query::policies(reader, tenant)?.into_iter().map(listed).collect();
    omit_texts(&mut policies);
    Ok(policies)
}

/// Omits the texts of the last policies, until the list fits in a response.
fn omit_texts(policies: &mut [Listed]) {
    let mut bytes: usize = policies.iter().map(Listed::encoded_len).sum();
    for policy in policies.iter_mut().rev().filter_map(|listed| listed.policy.as_mut()) {
        if bytes > BYTES_MAX {
            bytes -= std::mem::take(&mut policy.text).len();
        }
    }
}

impl AdminOperations {
    /// Creates or replaces a policy, and optionally attaches it.
    pub(super) async fn apply_policy(
        &self,
        request: v1::ApplyPolicyRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        self.change_policies(PolicyChange::Apply(request)).await
    }

    /// Enables the feature that raises the limit on policies, if a new policy with this name needs it.
    async fn raise_policy_limit(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        name: &PolicyName,
    ) -> Result<(), Error> {
        let feature = Feature::FilteredSubscriptions;
        let reader = self.read(permit).await?;
        if !query::is_in_use(&reader, feature)?
            && query::policy(&reader, tenant, name)?.is_none()
            && query::policy_totals(&reader, tenant)?.0 >= POLICIES_PER_TENANT_INITIAL as u64
        {
            self.change(permit, Operation::UseFeature { name: feature.name().to_owned() }).await?;
        }
        Ok(())
    }

    /// Refuses an operation that would give a device too many policies through its labels.
    async fn check_label_policies(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        operation: &Operation,
    ) -> Result<(), Error> {
        let mut added = Vec::new();
        match operation {
            Operation::ApplyPolicy { policy, attachment, beside, .. } => {
                added.extend(attachment.clone().map(|attachment| (attachment, policy.name.clone())));
                added.extend(beside.clone().map(|other| (other.attachment, other.policy)));
            }
            Operation::SetAttachment { policy, attachment, attached: true, .. } => {
                added.push((attachment.clone(), policy.clone()));
            }
            _ => {}
        }
        if !added.iter().any(|(attachment, _)| matches!(attachment, Attachment::Label(..))) {
            return Ok(());
        }
        let reader = self.read(permit).await?;
        let tenant = tenant.clone();
        let checked = run_blocking(move || {
            let before = LabelAttachments::read(&reader, &tenant)?;
            Ok(before.check_change(&before.with(added)))
        });
        checked.await?.map_err(|refusal| self.count_limit(refusal))
    }

    /// Counts a refusal by a limit that the state machine does not check.
    pub(super) fn count_limit(&self, refusal: Refusal) -> Error {
        if let Refusal::Limit { name, .. } = &refusal {
            self.state.counts.state_limit(name);
        }
        refusal.into()
    }

    /// Lists policies. Those beyond the response size limit are returned without their statements.
    pub(super) async fn list_policies(
        &self,
        request: v1::ListPoliciesRequest,
    ) -> Result<v1::ListPoliciesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ListPolicies, &tenant).await?;
        self.policy_turn(&tenant)
            .await
            .run(move || {
                let policies = list(&reader, &tenant)?;
                Ok(v1::ListPoliciesResponse { policies, revision: reader.applied() })
            })
            .await
    }

    /// Returns a policy with all its attachments.
    pub(super) async fn show_policy(&self, request: v1::PolicyName) -> Result<v1::ShowPolicyResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let reader = self.read_in(AdminAction::ShowPolicy, &tenant).await?;
        let policy = query::policy(&reader, &tenant, &name)?
            .ok_or_else(|| Error::NotFound { what: "policy".into(), value: format!("{tenant}/{name}") })?;
        let turn = self.policy_turn(&tenant).await;
        turn.run(move || {
            let clients = query::attachments(&reader, &tenant, Some(&name))?;
            let clients = clients.iter().map(|(attachment, _)| attachment.into()).collect();
            let policy = Some(to_policy(&tenant, &policy));
            Ok(v1::ShowPolicyResponse { policy, clients, revision: reader.applied() })
        })
        .await
    }

    /// Attaches a policy to clients, or detaches it.
    pub(super) async fn attach_policy(
        &self,
        request: v1::AttachPolicyRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        self.change_policies(PolicyChange::Attach(request)).await
    }

    pub(super) async fn delete_policy(&self, request: v1::PolicyName) -> Result<v1::ChangeResponse, Error> {
        self.change_policies(PolicyChange::Delete(request)).await
    }

    async fn change_policies(&self, change: PolicyChange) -> Result<v1::ChangeResponse, Error> {
        let change = PolicyOperation::parse(change)?;
        let tenant = &change.tenant;
        let permit = self.permit_in(change.action, tenant)?;
        let revision = until_plan_holds(|| Box::pin(self.execute_policies(permit, &change))).await?.0;
        let check = async {
            let turn = self.policy_turn(tenant).await;
            let reader = self.read(permit).await?;
            let tenant = tenant.clone();
            turn.run(move || Ok(warnings::of_policies(&reader, &tenant)?)).await
        };
        // The change is committed, so a failed check must not fail the request.
        let warning = check.await.unwrap_or_else(|error| {
            warn!(%error, "failed to check the policies after a change");
            Some("the change was applied without checking that a policy allows `connect`".to_owned())
        });
        Ok(v1::ChangeResponse { revision, warnings: warning.into_iter().collect() })
    }

    async fn execute_policies(
        &self,
        permit: AuthorizationProof<'_>,
        change: &PolicyOperation,
    ) -> Result<Revision, Error> {
        let PolicyOperation { tenant, operation, before, .. } = change;
        let mut condition = None;
        // The commit reports the state machine's refusals, and has them audited.
        match operation {
            Operation::ApplyPolicy { policy, .. } => {
                self.raise_policy_limit(permit, tenant, &policy.name).await?;
                let (rehearsal, _) = self.check_policies(permit, change).await?;
                condition = Some(query::policy_digest(
                    query::policy(&*rehearsal.current, tenant, &policy.name)?.as_ref(),
                ));
            }
            Operation::SetAttachment { attachment: Attachment::Tenant, attached: true, .. } => {
                drop(self.check_policies(permit, change).await?);
            }
            _ => self.check_label_policies(permit, tenant, operation).await?,
        }
        let plan = Plan::of([Part { operation: operation.clone(), condition }]).conditional(before.is_some());
        Ok(self.execute(permit, plan, false).await?.outcome.revision)
    }
}

/// A parsed [`PolicyChange`].
#[derive(Clone)]
pub(super) struct PolicyOperation {
    pub(super) action: AdminAction,
    pub(super) tenant: TenantName,
    pub(super) operation: Operation,
    /// The text that the stored policy must have.
    pub(super) before: Option<String>,
}

impl PolicyOperation {
    pub(super) fn parse(change: PolicyChange) -> Result<PolicyOperation, Error> {
        let before = if let PolicyChange::Apply(request) = &change { request.before.clone() } else { None };
        let (action, tenant, operation) = match change {
            PolicyChange::Apply(request) => {
                let source = request.policy.ok_or(ConvertError::missing("policy"))?;
                let (tenant, policy) = policy(&source)?;
                let attachment = request.clients.map(Attachment::try_from).transpose()?;
                let beside = request.beside.map(beside).transpose()?;
                check_text(&source.text)?;
                (
                    AdminAction::ApplyPolicy,
                    tenant.clone(),
                    Operation::ApplyPolicy { tenant, policy, attachment, beside },
                )
            }
            PolicyChange::Attach(request) => {
                let tenant: TenantName = parse("tenant", &request.tenant)?;
                let policy = parse("policy", &request.policy)?;
                let attached = !request.detach;
                let attachment = request.clients.ok_or(ConvertError::missing("clients"))?.try_into()?;
                (
                    AdminAction::AttachPolicy,
                    tenant.clone(),
                    Operation::SetAttachment { tenant, policy, attachment, attached },
                )
            }
            PolicyChange::Delete(request) => {
                let tenant: TenantName = parse("tenant", &request.tenant)?;
                let policy = parse("name", &request.name)?;
                (AdminAction::DeletePolicy, tenant.clone(), Operation::DeletePolicy { tenant, policy })
            }
        };
        Ok(PolicyOperation { action, tenant, operation, before })
    }
}

/// Refuses a text with a known mistake. Stored policies are not checked again.
pub(super) fn check_text(text: &str) -> Result<(), ConvertError> {
    lint(text).map_err(|error| policy_error(&error))
}

fn beside(wire: v1::apply_policy_request::Beside) -> Result<PolicyAttachment, ConvertError> {
    let clients = wire.clients.ok_or(ConvertError::missing("clients"))?;
    Ok(PolicyAttachment { policy: parse("policy", &wire.policy)?, attachment: clients.try_into()? })
}
