//! API tokens and the API clients that hold them.

use axum::Json;
use axum::extract::State;
use revoq_credentials::Outcome;
use revoq_proto::v1;
use revoq_proto::v1::administrators_server::Administrators;
use revoq_view::{Administrator, ApiTokenCreated, CommittedChange, List, Timestamp};
use serde::Deserialize;
use tonic::Status;
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::post::{IdempotentPost, IdempotentRequestOutcome, Made};
use super::response::{RestPathExtractor, Ttl};
use super::texts::{AdministratorText, NameText};
use super::{JsonResult, Problem, RestState};
use crate::access::AuthenticatedCaller;
use crate::api::{GrpcApi, call_as};

/// List API tokens.
#[utoipa::path(get, path = "/api/v1/access", responses((status = 200, body = List<Administrator>)))]
pub(super) async fn programs(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
) -> JsonResult<List<Administrator>> {
    let answer = all(&rest.api, caller).await?;
    Ok(Json(List::new(answer.revision, answer.administrators)))
}

async fn all(api: &GrpcApi, caller: AuthenticatedCaller) -> Result<v1::ListAdministratorsResponse, Status> {
    let list = |request| Administrators::list(api, request);
    let mut answer = call_as(caller, v1::ListAdministratorsRequest {}, list).await?;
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
    Administrator,
    /// Manages credentials and sessions.
    Operator,
    /// Read-only access.
    Auditor,
}

impl From<Role> for v1::Role {
    fn from(role: Role) -> v1::Role {
        match role {
            Role::Administrator => v1::Role::Administrator,
            Role::Operator => v1::Role::Operator,
            Role::Auditor => v1::Role::Auditor,
        }
    }
}

/// Create an API token. Its secret is returned only in this response.
#[utoipa::path(post, path = "/api/v1/access", request_body = NewApiTokenBody, responses((status = 201, body = Made<ApiTokenCreated>)))]
pub(super) async fn create_access(
    IdempotentPost(client, NewApiTokenBody { name: AdministratorText(name), role, tenant, ttl: Ttl(ttl_ms) }): IdempotentPost<NewApiTokenBody>,
) -> Result<Made<ApiTokenCreated>, Problem> {
    let (of, role, tenant) = (name.clone(), v1::Role::from(role).into(), tenant.unwrap_or_default().0);
    let message = v1::CreateAccessRequest { name, role, tenant, ttl_ms };
    match client.call(message, |request| Administrators::create_access(&client.api, request)).await? {
        IdempotentRequestOutcome::Applied(answer) => Ok(Made::applied(answer.into())),
        IdempotentRequestOutcome::Repeated(Outcome { revision, .. }) => {
            let list = |request| Administrators::list(&client.api, request);
            let all = client.look_up(v1::ListAdministratorsRequest {}, list).await?;
            let mut tokens = all.administrators.into_iter().filter(|one| one.by_token);
            let found = tokens.find(|one| one.name == of).ok_or_else(Problem::gone)?;
            let not_after = Timestamp::from(found.not_after_ms);
            Ok(Made::repeated(ApiTokenCreated { revision: revision.0, token: None, not_after }))
        }
    }
}

/// Delete an API token. It is rejected from then on.
#[utoipa::path(delete, path = "/api/v1/access/{name}", params(("name" = inline(AdministratorText), Path)), responses((status = 200, body = CommittedChange)))]
pub(super) async fn remove_access(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(remove_api_token(&rest.api, caller, name).await?.into()))
}

/// Removes an API token, but never an administrator of the same name.
pub(crate) async fn remove_api_token(
    api: &GrpcApi,
    caller: AuthenticatedCaller,
    name: String,
) -> Result<v1::ChangeResponse, Status> {
    let mut tokens = all(api, caller.clone()).await?.administrators;
    tokens.retain(|token| token.name == name);
    let caller = match tokens.as_slice() {
        [] => return Err(Status::not_found("there is no such API token")),
        // Without its tenant, the name could match a cluster-wide administrator.
        [only] => caller.limited_to(only.tenant.parse().ok()),
        several if several.iter().any(|token| token.tenant.is_empty()) => caller,
        _ => {
            return Err(Status::invalid_argument(
                "several tenants have an API token of this name; specify the tenant",
            ));
        }
    };
    let message = v1::RemoveAdministratorRequest { name };
    call_as(caller, message, |request| Administrators::remove(api, request)).await
}
