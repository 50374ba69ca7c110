//! API tokens and the API clients that hold them.

use axum::Json;
use revoq_api::view::{Administrator, ApiTokenCreated, CommittedChange, List};
use revoq_api::{AdminAction, Api, ApiError, AuthenticatedCaller, ErrorCode};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::response::{Created, JsonBodyExtractor, RestPathExtractor, Ttl};
use super::texts::{AdministratorText, NameText};
use super::{JsonResult, Problem};

/// List API tokens.
#[utoipa::path(get, path = "/api/v1/access", responses((status = 200, body = List<Administrator>)))]
pub(super) async fn programs(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<List<Administrator>> {
    let answer = all(&api, caller).await?;
    Ok(Json(List::new(answer.revision, answer.administrators)))
}

async fn all(api: &Api, caller: AuthenticatedCaller) -> Result<v1::ListAdministratorsResponse, ApiError> {
    let mut answer = api.list_administrators(caller, v1::ListAdministratorsRequest {}).await?;
    answer.administrators.retain(|one| one.by_token);
    Ok(answer)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewAccess)]
pub(super) struct NewApiTokenBody {
    name: AdministratorText,
    role: Role,
    /// The only tenant that the token can access. Defaults to the parameter `tenant`, then to the caller's
    /// own tenant, then to the whole cluster.
    #[serde(default)]
    tenant: Option<NameText>,
    /// The validity period: at most 365 days, 90 days by default.
    #[serde(default)]
    ttl: Ttl,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Full access.
    Administrator = v1::Role::Administrator as isize,
    /// Manages credentials and sessions.
    Operator = v1::Role::Operator as isize,
    /// Read-only access, and publishes and follows messages.
    Messenger = v1::Role::Messenger as isize,
    /// Read-only access.
    Auditor = v1::Role::Auditor as isize,
}

/// Create an API token. Its secret is returned only in this response.
#[utoipa::path(post, path = AdminAction::CreateAccess.path(), request_body = NewApiTokenBody, responses((status = 201, body = ApiTokenCreated)))]
pub(super) async fn create_access(
    ApiClient { api, caller, .. }: ApiClient,
    JsonBodyExtractor(NewApiTokenBody { name: AdministratorText(name), role, tenant, ttl: Ttl(ttl_ms) }): JsonBodyExtractor<NewApiTokenBody>,
) -> Result<Created<ApiTokenCreated>, Problem> {
    let role = role as i32;
    let tenant = tenant.unwrap_or_default().0;
    let message = v1::CreateAccessRequest { name, role, tenant, ttl_ms };
    Ok(Created(api.create_access(caller, message).await?.into()))
}

/// Delete an API token. It is rejected from then on.
#[utoipa::path(delete, path = AdminAction::RemoveAdministrator.path(), params(("name" = inline(AdministratorText), Path)), responses((status = 200, body = CommittedChange)))]
pub(super) async fn remove_access(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(remove_api_token(&api, caller, name).await?.into()))
}

/// Removes an API token, but never an administrator of the same name.
pub(crate) async fn remove_api_token(
    api: &Api,
    caller: AuthenticatedCaller,
    name: String,
) -> Result<v1::ChangeResponse, ApiError> {
    let mut tokens = all(api, caller.clone()).await?.administrators;
    tokens.retain(|token| token.name == name);
    let caller = match tokens.as_slice() {
        [] => return Err(ApiError::new(ErrorCode::NotFound, "there is no such API token")),
        // Without its tenant, the name could match a cluster-wide administrator.
        [only] => caller.limited_to(only.tenant.parse().ok()),
        several if several.iter().any(|token| token.tenant.is_empty()) => caller,
        _ => {
            return Err(ApiError::new(
                ErrorCode::InvalidArgument,
                "several tenants have an API token of this name; specify the tenant",
            ));
        }
    };
    let message = v1::RemoveAdministratorRequest { name };
    api.remove_administrator(caller, message).await
}
