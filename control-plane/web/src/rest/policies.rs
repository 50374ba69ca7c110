//! Authorization policies.

use axum::Json;
use revoq_api::view::{CommittedChange, List, Policy, PolicyClientSelector};
use revoq_api::{AdminAction, Operations};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::post::{IdempotentPost, Made};
use super::response::RestPathExtractor;
use super::texts::NameText;
use super::{JsonResult, Problem};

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
    /// The statements, one per line, such as `allow publish site/#`.
    text: String,
    /// Clients to attach the policy to, in addition to its current ones.
    #[serde(default)]
    clients: Option<PolicyClientSelector>,
    /// Another policy to attach atomically, so that no client is locked out in between.
    #[serde(default)]
    beside: Option<AdditionalPolicyAttachment>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Beside)]
struct AdditionalPolicyAttachment {
    policy: NameText,
    clients: PolicyClientSelector,
}

/// Create a policy, or replace the statements of an existing one.
#[utoipa::path(post, path = AdminAction::ApplyPolicy.path(), params(TenantParameter), request_body = NewPolicy, responses((status = 201, body = Made<CommittedChange>)))]
pub(super) async fn apply_policy(
    IdempotentPost(client, NewPolicy { name: NameText(name), text, clients, beside }): IdempotentPost<
        NewPolicy,
    >,
) -> Result<Made<CommittedChange>, Problem> {
    let clients = clients.map(wire).transpose()?;
    let beside = beside.map(|AdditionalPolicyAttachment { policy: NameText(policy), clients }| {
        Ok::<_, Problem>(v1::apply_policy_request::Beside { policy, clients: Some(wire(clients)?) })
    });
    let policy = Some(v1::Policy { tenant: client.tenant.clone(), name, text });
    let message = v1::ApplyPolicyRequest { policy, clients, beside: beside.transpose()? };
    client.change(Operations::apply_policy, message).await
}

fn wire(clients: PolicyClientSelector) -> Result<v1::PolicyClients, Problem> {
    clients.try_into().map_err(|remedy: &str| Problem::invalid_field("clients", remedy))
}

/// Attach a policy to clients.
#[utoipa::path(post, path = AdminAction::AttachPolicy.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = PolicyClientSelector, responses((status = 200, body = Made<CommittedChange>)))]
pub(super) async fn attach_policy(
    RestPathExtractor(policy): RestPathExtractor<String>,
    IdempotentPost(client, clients): IdempotentPost<PolicyClientSelector>,
) -> JsonResult<Made<CommittedChange>> {
    let message = v1::AttachPolicyRequest {
        tenant: client.tenant.clone(),
        policy,
        clients: Some(wire(clients)?),
        detach: false,
    };
    client.change(Operations::attach_policy, message).await.map(Json)
}

/// Detach a policy from clients. If no policy remains attached in the tenant, its clients are unrestricted.
#[utoipa::path(post, path = "/api/v1/policies/{name}/detach", params(("name" = inline(NameText), Path), TenantParameter), request_body = PolicyClientSelector, responses((status = 200, body = Made<CommittedChange>)))]
pub(super) async fn detach_policy(
    RestPathExtractor(policy): RestPathExtractor<String>,
    IdempotentPost(client, clients): IdempotentPost<PolicyClientSelector>,
) -> JsonResult<Made<CommittedChange>> {
    let message = v1::AttachPolicyRequest {
        tenant: client.tenant.clone(),
        policy,
        clients: Some(wire(clients)?),
        detach: true,
    };
    client.change(Operations::attach_policy, message).await.map(Json)
}

/// Delete a policy. If no policy remains attached in the tenant, its clients are unrestricted.
#[utoipa::path(delete, path = AdminAction::DeletePolicy.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn delete_policy(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    let message = v1::PolicyName { tenant, name };
    Ok(Json(api.delete_policy(caller, message).await?.into()))
}
