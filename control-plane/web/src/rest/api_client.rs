//! Authenticates API clients by token.

use axum::extract::{FromRequestParts, MatchedPath};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use revoq_api::{AdminAction, Api, ApiError, AuthenticatedCaller};
use serde::Deserialize;
use utoipa::IntoParams;

use super::response::RestQueryExtractor;
use super::{Problem, RestState};
use crate::ConnectionAdmission;

/// An authenticated API client. Every route authenticates through this.
#[derive(Clone)]
pub(super) struct ApiClient {
    pub(super) api: Api,
    /// The caller, limited to the tenant that `?tenant=` names.
    pub(super) caller: AuthenticatedCaller,
    /// The value of [`TenantParameter`], for the routes that declare it.
    pub(super) tenant: String,
}

impl FromRequestParts<RestState> for ApiClient {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, rest: &RestState) -> Result<ApiClient, Problem> {
        if let Some(known) = parts.extensions.get::<ApiClient>() {
            return Ok(known.clone());
        }
        let given = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = given
            .and_then(|given| given.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let Some((_, token)) = token else {
            let text =
                "send `Authorization: Bearer TOKEN`; create an API token with `revoqctl api-token create`";
            return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
        };
        let caller = rest.api.authenticate_token(token.trim()).await?;
        ConnectionAdmission::check(parts, &caller)?;
        let path = parts.extensions.get::<MatchedPath>().cloned();
        if let Some(path) = &path {
            rest.api.count_call(&format!("rest/{} {}", parts.method, path.as_str()));
        }
        let RestQueryExtractor(TenantParameter { tenant }) =
            RestQueryExtractor::from_request_parts(parts, rest).await?;
        // An empty value is often an unset variable, which must neither widen a change to the whole cluster nor
        // select `default`.
        let reads_all = || {
            parts.method == Method::GET && !path.as_ref().is_some_and(|path| reads_one_tenant(path.as_str()))
        };
        let scope = tenant.as_deref().filter(|name| !name.is_empty() || !reads_all());
        let caller = caller.limited_to(scope.map(str::parse).transpose().map_err(ApiError::from)?);
        let tenant = tenant.unwrap_or_else(|| caller.default_tenant().to_string());
        let client = ApiClient { api: rest.api.clone(), caller, tenant };
        parts.extensions.insert(client.clone());
        Ok(client)
    }
}

fn reads_one_tenant(path: &str) -> bool {
    let is_at_path = |action: &AdminAction| {
        action.route().is_some_and(|route| route.method == "GET" && route.path == path)
    };
    AdminAction::ALL.iter().any(|action| action.needs_tenant() && is_at_path(action))
}

/// The `tenant` parameter of a route that always operates on exactly one tenant.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantParameter {
    /// Defaults to the tenant that the token is bound to, or else to `default`.
    #[param(value_type = String, required = false, pattern = "^[a-z0-9][a-z0-9._-]{0,63}$")]
    tenant: Option<String>,
}
