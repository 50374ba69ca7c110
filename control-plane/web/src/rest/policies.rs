//! Authorization policies.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use revoq_api::view::{CommittedChange, List, Policy, PolicyClientSelector};
use revoq_api::{AdminAction, Api, ApiError, ErrorCode, PolicyChange};
use revoq_credentials::policy::AttachedPolicy;
use revoq_credentials::policy::built_in::{self, OWN_TOPICS, SERVICES};
use revoq_proto::v1;
use revoq_proto::v1::apply_policy_request::Beside;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::cuts::ChangeOrCuts;
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, RestPathExtractor};
use super::texts::NameText;
use super::{JsonResult, Problem, RestState};
use crate::policy_change::change_policies;

/// List a tenant's policies, each with its first attachments.
#[utoipa::path(get, path = AdminAction::ListPolicies.path(), params(TenantParameter), responses((status = 200, body = List<Policy>)))]
pub(super) async fn policies(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<List<Policy>> {
    let message = v1::ListPoliciesRequest { tenant };
    let answer = api.list_policies(caller, message).await?;
    Ok(Json(List::new(answer.revision, answer.policies)))
}

/// Get a policy with all its attachments.
#[utoipa::path(get, path = AdminAction::ShowPolicy.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = Policy)))]
pub(super) async fn policy(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<Policy> {
    let message = v1::PolicyName { tenant, name };
    Ok(Json(api.show_policy(caller, message).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPolicy {
    name: NameText,
    /// The statements, one per line, such as `allow publish site/#`. Omit them for a built-in policy: `services`,
    /// `allow-all` or `own-topics`. The last two apply to all clients by default, and `own-topics` also attaches
    /// `services` to the label `service=yes`.
    text: Option<String>,
    /// Clients to attach the policy to, in addition to its current ones.
    #[serde(default)]
    clients: Option<PolicyClientSelector>,
    /// Another policy to attach atomically, so that no client is locked out in between.
    #[serde(default)]
    beside: Option<AdditionalPolicyAttachment>,
    /// The request fails unless the stored policy has this text. Empty if the policy must not exist.
    before: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Beside)]
struct AdditionalPolicyAttachment {
    policy: NameText,
    clients: PolicyClientSelector,
}

/// Create a policy, or replace the statements of an existing one.
#[utoipa::path(post, path = AdminAction::ApplyPolicy.path(), params(TenantParameter, DryRun), request_body = NewPolicy, responses((status = 201, body = CommittedChange), (status = 200, body = ChangeOrCuts)))]
pub(super) async fn apply_policy(
    State(rest): State<RestState>,
    client: ApiClient,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(new): JsonBodyExtractor<NewPolicy>,
) -> Result<(StatusCode, Json<ChangeOrCuts>), Problem> {
    let NewPolicy { name: NameText(name), text, clients, beside, before } = new;
    let tenant = client.tenant.clone();
    let mut clients = clients.map(wire).transpose()?;
    let beside = beside.map(|AdditionalPolicyAttachment { policy: NameText(policy), clients }| {
        Ok::<_, Problem>(Beside { policy, clients: Some(wire(clients)?) })
    });
    let mut beside = beside.transpose()?;
    let text = match (text, built_in::find(&name)) {
        (Some(text), _) => text,
        (None, Some(AttachedPolicy { policy, clients: usual })) => {
            if name != SERVICES {
                clients.get_or_insert_with(|| (&usual).into());
            }
            if name == OWN_TOPICS && beside.is_none() {
                // The idempotency key belongs to the main change.
                beside = services(&rest.api, &client, dry_run).await?;
            }
            policy.to_string()
        }
        (None, None) => {
            let remedy =
                format!("give the statements, or name a built-in policy: {}", built_in::NAMES.join(", "));
            return Err(Problem::invalid_field("text", remedy).with_status(StatusCode::UNPROCESSABLE_ENTITY));
        }
    };
    let policy = Some(v1::Policy { tenant, name, text });
    let change = PolicyChange::Apply(v1::ApplyPolicyRequest { policy, clients, beside, before });
    Ok((if dry_run { StatusCode::OK } else { StatusCode::CREATED }, make(client, change, dry_run).await?))
}

async fn make(
    ApiClient { api, caller, .. }: ApiClient,
    change: PolicyChange,
    dry_run: bool,
) -> JsonResult<ChangeOrCuts> {
    if dry_run {
        let request = v1::RehearsePolicyRequest { change: Some(change) };
        return Ok(Json(api.rehearse_policy(caller, request).await?.into()));
    }
    Ok(Json(ChangeOrCuts::Changed(change_policies(&api, caller, change).await?.into())))
}

/// Creates the policy for services unless it exists, and returns its attachment. A dry run cannot attach a missing policy.
async fn services(api: &Api, client: &ApiClient, dry_run: bool) -> Result<Option<Beside>, ApiError> {
    let ApiClient { caller, tenant, .. } = client.clone();
    let name = SERVICES.to_owned();
    let AttachedPolicy { policy, clients } = built_in::services();
    match api.show_policy(caller.clone(), v1::PolicyName { tenant: tenant.clone(), name: name.clone() }).await
    {
        Err(error) if error.code() == ErrorCode::NotFound && dry_run => return Ok(None),
        Err(error) if error.code() == ErrorCode::NotFound => {
            let policy = Some(v1::Policy { tenant, name: name.clone(), text: policy.to_string() });
            api.apply_policy(caller, v1::ApplyPolicyRequest { policy, ..Default::default() }).await?;
        }
        found => drop(found?),
    }
    Ok(Some(Beside { policy: name, clients: Some((&clients).into()) }))
}

fn wire(clients: PolicyClientSelector) -> Result<v1::PolicyClients, Problem> {
    clients.try_into().map_err(|remedy: &str| Problem::invalid_field("clients", remedy))
}

/// Attach a policy to clients.
#[utoipa::path(post, path = AdminAction::AttachPolicy.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = PolicyClientSelector, responses((status = 200, body = ChangeOrCuts)))]
pub(super) async fn attach_policy(
    RestPathExtractor(policy): RestPathExtractor<String>,
    client: ApiClient,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(clients): JsonBodyExtractor<PolicyClientSelector>,
) -> JsonResult<ChangeOrCuts> {
    let message = v1::AttachPolicyRequest {
        tenant: client.tenant.clone(),
        policy,
        clients: Some(wire(clients)?),
        detach: false,
    };
    make(client, PolicyChange::Attach(message), dry_run).await
}

/// Detach a policy from clients. A client without a policy has no rights.
#[utoipa::path(post, path = "/api/v1/policies/{name}/detach", params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = PolicyClientSelector, responses((status = 200, body = ChangeOrCuts)))]
pub(super) async fn detach_policy(
    RestPathExtractor(policy): RestPathExtractor<String>,
    client: ApiClient,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(clients): JsonBodyExtractor<PolicyClientSelector>,
) -> JsonResult<ChangeOrCuts> {
    let message = v1::AttachPolicyRequest {
        tenant: client.tenant.clone(),
        policy,
        clients: Some(wire(clients)?),
        detach: true,
    };
    make(client, PolicyChange::Attach(message), dry_run).await
}

/// Delete a policy. A client without a policy has no rights.
#[utoipa::path(delete, path = AdminAction::DeletePolicy.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), responses((status = 200, body = ChangeOrCuts)))]
pub(super) async fn delete_policy(
    client: ApiClient,
    DryRun { dry_run }: DryRun,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<ChangeOrCuts> {
    let message = v1::PolicyName { tenant: client.tenant.clone(), name };
    make(client, PolicyChange::Delete(message), dry_run).await
}
