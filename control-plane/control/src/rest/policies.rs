//! Authorization policies.

use axum::Json;
use axum::extract::State;
use revoq_proto::v1;
use revoq_proto::v1::policies_server::Policies;
use revoq_view::{Change, Clients, List, Policy};
use serde::Deserialize;
use utoipa::ToSchema;

use super::answer::Path;
use super::post::{Made, Post};
use super::program::{OfTenant, Program};
use super::texts::NameText;
use super::{Answer, Problem, Rest};
use crate::api::ask;

/// List a tenant's policies, each with its first attachments.
#[utoipa::path(get, path = "/api/v1/policies", params(OfTenant), responses((status = 200, body = List<Policy>)))]
pub(super) async fn policies(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
) -> Answer<List<Policy>> {
    let message = v1::ListPoliciesRequest { tenant };
    let answer = ask(caller, message, |request| Policies::list(&rest.api, request)).await?;
    Ok(Json(List::new(answer.revision, answer.policies)))
}

/// Get a policy with all its attachments.
#[utoipa::path(get, path = "/api/v1/policies/{name}", params(("name" = inline(NameText), Path), OfTenant), responses((status = 200, body = Policy)))]
pub(super) async fn policy(
    State(rest): State<Rest>,
    Program(caller): Program,
    Path(name): Path<String>,
    OfTenant { tenant }: OfTenant,
) -> Answer<Policy> {
    let message = v1::PolicyName { tenant, name };
    Ok(Json(ask(caller, message, |request| Policies::show(&rest.api, request)).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPolicy {
    name: NameText,
    /// The statements, one per line, such as `allow publish site/#`.
    text: String,
    /// Clients to attach the policy to, in addition to its current ones.
    #[serde(default)]
    clients: Option<Clients>,
    /// Another policy to attach atomically, so that no client is locked out in between.
    #[serde(default)]
    beside: Option<Beside>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Beside {
    policy: NameText,
    clients: Clients,
}

/// Create a policy, or replace the statements of an existing one.
#[utoipa::path(post, path = "/api/v1/policies", params(OfTenant), request_body = NewPolicy, responses((status = 201, body = Made<Change>)))]
pub(super) async fn apply_policy(
    OfTenant { tenant }: OfTenant,
    Post(asker, NewPolicy { name: NameText(name), text, clients, beside }): Post<NewPolicy>,
) -> Result<Made<Change>, Problem> {
    let clients = clients.map(wire).transpose()?;
    let beside = beside.map(|Beside { policy: NameText(policy), clients }| {
        Ok::<_, Problem>(v1::apply_policy_request::Beside { policy, clients: Some(wire(clients)?) })
    });
    let policy = Some(v1::Policy { tenant, name, text });
    let message = v1::ApplyPolicyRequest { policy, clients, beside: beside.transpose()? };
    asker.change(message, |request| Policies::apply(&asker.api, request)).await
}

fn wire(clients: Clients) -> Result<v1::PolicyClients, Problem> {
    clients.try_into().map_err(|remedy: &str| Problem::wrong("clients", remedy))
}

/// Attach a policy to clients.
#[utoipa::path(post, path = "/api/v1/policies/{name}/attach", params(("name" = inline(NameText), Path), OfTenant), request_body = Clients, responses((status = 200, body = Made<Change>)))]
pub(super) async fn attach_policy(
    Path(policy): Path<String>,
    OfTenant { tenant }: OfTenant,
    Post(asker, clients): Post<Clients>,
) -> Answer<Made<Change>> {
    let message = v1::AttachPolicyRequest { tenant, policy, clients: Some(wire(clients)?), detach: false };
    asker.change(message, |request| Policies::attach(&asker.api, request)).await.map(Json)
}

/// Detach a policy from clients. If no policy remains attached in the tenant, its clients are unrestricted.
#[utoipa::path(post, path = "/api/v1/policies/{name}/detach", params(("name" = inline(NameText), Path), OfTenant), request_body = Clients, responses((status = 200, body = Made<Change>)))]
pub(super) async fn detach_policy(
    Path(policy): Path<String>,
    OfTenant { tenant }: OfTenant,
    Post(asker, clients): Post<Clients>,
) -> Answer<Made<Change>> {
    let message = v1::AttachPolicyRequest { tenant, policy, clients: Some(wire(clients)?), detach: true };
    asker.change(message, |request| Policies::attach(&asker.api, request)).await.map(Json)
}

/// Delete a policy. If no policy remains attached in the tenant, its clients are unrestricted.
#[utoipa::path(delete, path = "/api/v1/policies/{name}", params(("name" = inline(NameText), Path), OfTenant), responses((status = 200, body = Change)))]
pub(super) async fn delete_policy(
    State(rest): State<Rest>,
    Program(caller): Program,
    Path(name): Path<String>,
    OfTenant { tenant }: OfTenant,
) -> Answer<Change> {
    let message = v1::PolicyName { tenant, name };
    Ok(Json(ask(caller, message, |request| Policies::delete(&rest.api, request)).await?.into()))
}
