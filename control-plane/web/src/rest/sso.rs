//! Single sign-on for the console.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{CommittedChange, List, SsoMapping, SsoProvider, SsoSession};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::response::{JsonBodyExtractor, RestPathExtractor};
use super::{JsonResult, Role};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SsoConfiguration {
    /// The issuer URL. The setting `outbound_allow` must allow the provider's addresses.
    issuer: String,
    client_id: String,
    client_secret: String,
    /// The scheme, host and port at which browsers reach the console.
    console_url: String,
    /// The scopes besides `openid`. Defaults to `email`, `profile`, and `groups` if the provider has it.
    #[serde(default)]
    scopes: Vec<String>,
    /// A claim or a JSON pointer. Defaults to `groups`.
    #[serde(default)]
    groups_claim: String,
    /// A claim or a JSON pointer. Defaults to `email`.
    #[serde(default)]
    name_claim: String,
    /// CA certificates in PEM to trust for the provider, besides those of the system.
    #[serde(default)]
    ca: String,
}

/// Set the console's identity provider, or replace its whole configuration.
#[utoipa::path(put, path = AdminAction::ConfigureSso.path(), request_body = SsoConfiguration, responses((status = 200, body = CommittedChange)))]
pub(super) async fn configure_sso(
    ApiClient { api, caller, .. }: ApiClient,
    JsonBodyExtractor(body): JsonBodyExtractor<SsoConfiguration>,
) -> JsonResult<CommittedChange> {
    let SsoConfiguration {
        issuer,
        client_id,
        client_secret,
        console_url,
        scopes,
        groups_claim,
        name_claim,
        ca,
    } = body;
    let message = v1::ConfigureSsoRequest {
        issuer,
        client_id,
        client_secret,
        console_url,
        scopes,
        groups_claim,
        name_claim,
        ca,
    };
    Ok(Json(api.configure_sso(caller, message).await?.into()))
}

/// Show the console's identity provider.
#[utoipa::path(get, path = AdminAction::ShowSso.path(), responses((status = 200, body = SsoProvider)))]
pub(super) async fn sso_provider(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<SsoProvider> {
    Ok(Json(api.show_sso(caller, v1::SsoRequest {}).await?.into()))
}

/// Remove the identity provider and every mapping, and end their sessions.
#[utoipa::path(delete, path = AdminAction::RemoveSso.path(), responses((status = 200, body = CommittedChange)))]
pub(super) async fn remove_sso(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<CommittedChange> {
    Ok(Json(api.remove_sso(caller, v1::SsoRequest {}).await?.into()))
}

/// List the roles of the identity provider's groups.
#[utoipa::path(get, path = AdminAction::ListSsoMappings.path(), responses((status = 200, body = List<SsoMapping>)))]
pub(super) async fn sso_mappings(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<List<SsoMapping>> {
    let found = api.list_sso_mappings(caller, v1::SsoRequest {}).await?;
    Ok(Json(List::new(found.revision, found.mappings)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SsoGroupRole {
    role: Role,
}

/// Give a group a role in the tenant that the parameter `tenant` names, or else in the whole cluster.
#[utoipa::path(put, path = AdminAction::MapSsoGroup.path(), params(("group" = String, Path)), request_body = SsoGroupRole, responses((status = 200, body = CommittedChange)))]
pub(super) async fn map_sso_group(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(group): RestPathExtractor<String>,
    JsonBodyExtractor(SsoGroupRole { role }): JsonBodyExtractor<SsoGroupRole>,
) -> JsonResult<CommittedChange> {
    let message = v1::SsoMapping { tenant: String::new(), group, role: role as i32 };
    Ok(Json(api.map_sso_group(caller, message).await?.into()))
}

/// Take a group's role away, and end the sessions that have it.
#[utoipa::path(delete, path = AdminAction::UnmapSsoGroup.path(), params(("group" = String, Path)), responses((status = 200, body = CommittedChange)))]
pub(super) async fn unmap_sso_group(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(group): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.unmap_sso_group(caller, v1::SsoGroup { tenant: String::new(), group }).await?.into()))
}

/// List the browsers that are signed in through the identity provider.
#[utoipa::path(get, path = AdminAction::ListSsoSessions.path(), responses((status = 200, body = List<SsoSession>)))]
pub(super) async fn sso_sessions(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<List<SsoSession>> {
    let found = api.list_sso_sessions(caller, v1::SsoRequest {}).await?;
    Ok(Json(List::new(found.revision, found.sessions)))
}

/// End the console sessions of the person with this name or subject.
#[utoipa::path(delete, path = AdminAction::EndSsoSessions.path(), params(("person" = String, Path)), responses((status = 200, body = CommittedChange)))]
pub(super) async fn end_sso_sessions(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(person): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.end_sso_sessions(caller, v1::EndSsoSessionsRequest { person }).await?.into()))
}
