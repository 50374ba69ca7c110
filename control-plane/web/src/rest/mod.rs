//! The REST API, authenticated by API token.
//!
//! It returns the JSON of `revoqctl --output json`, and makes no decisions of its own.

#![expect(unused_qualifications, reason = "in code that utoipa generates for the parameters")]

mod administrators;
mod api_client;
mod api_tokens;
mod authorities;
mod backups;
mod create;
mod credentials;
mod etags;
mod events;
mod fences;
mod guard;
mod issue;
mod labels;
mod membership;
mod messages;
mod nodes;
mod observed;
mod openapi;
mod policies;
mod policy_evaluation;
mod post;
mod problem;
mod response;
mod retained;
mod roots;
mod sessions;
mod settings;
mod states;
mod texts;
mod topic_maps;
mod transitions;

pub(crate) use api_tokens::{Role, remove_api_token};
pub(crate) use states::RevocationReasonParameter;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::get;
use axum::{Router, middleware};
use revoq_api::Api;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use problem::Problem;
use response::JsonResult;

/// The size limit of a request body. The largest body holds a certificate.
const BODY_BYTES_MAX: usize = 256 * 1024;

/// The handlers' shared state.
#[derive(Clone)]
pub(crate) struct RestState {
    pub(crate) api: Api,
}

fn routes() -> OpenApiRouter<RestState> {
    OpenApiRouter::with_openapi(openapi::base_document())
        .routes(routes!(observed::status))
        .routes(routes!(observed::sessions))
        .routes(routes!(observed::refusals))
        .routes(routes!(observed::audit))
        .routes(routes!(observed::administrators))
        .routes(routes!(credentials::tenants))
        .routes(routes!(credentials::authorities))
        .routes(routes!(credentials::devices))
        .routes(routes!(credentials::device))
        .routes(routes!(credentials::certificates))
        .routes(routes!(credentials::certificate))
        .routes(routes!(credentials::passwords))
        .routes(routes!(credentials::tokens))
        .routes(routes!(states::put_device_state))
        .routes(routes!(states::put_certificate_state))
        .routes(routes!(states::put_password_state))
        .routes(routes!(states::put_token_state))
        .routes(routes!(transitions::transition))
        .routes(routes!(fences::fence))
        .routes(routes!(create::create_tenant))
        .routes(routes!(create::create_device))
        .routes(routes!(labels::set_labels))
        .routes(routes!(create::set_password))
        .routes(routes!(create::create_token))
        .routes(routes!(issue::issue_certificate))
        .routes(routes!(issue::register_certificate))
        .routes(routes!(authorities::create_authority))
        .routes(routes!(authorities::trust_authority))
        .routes(routes!(authorities::put_registration))
        .routes(routes!(api_tokens::programs, api_tokens::create_access))
        .routes(routes!(api_tokens::remove_access))
        .routes(routes!(policies::policies, policies::apply_policy))
        .routes(routes!(policies::policy, policies::delete_policy))
        .routes(routes!(policies::attach_policy))
        .routes(routes!(policies::detach_policy))
        .routes(routes!(settings::settings))
        .routes(routes!(settings::setting, settings::put_setting, settings::delete_setting))
        .routes(routes!(messages::follow, messages::publish))
        .routes(routes!(credentials::explain_certificate))
        .routes(routes!(credentials::password))
        .routes(routes!(credentials::token))
        .routes(routes!(roots::cluster_root))
        .routes(routes!(roots::authority_root))
        .routes(routes!(administrators::issue_administrator))
        .routes(routes!(policy_evaluation::test_policies))
        .routes(routes!(policy_evaluation::explain_policies))
        .routes(routes!(topic_maps::topic_maps, topic_maps::set_topic_map, topic_maps::delete_topic_map))
        .routes(routes!(sessions::disconnect))
        .routes(routes!(sessions::persistent_sessions, sessions::purge))
        .routes(routes!(sessions::queues))
        .routes(routes!(retained::retained, retained::delete_retained))
        .routes(routes!(nodes::drain, nodes::undrain))
        .routes(routes!(nodes::rebalance))
        .routes(routes!(nodes::declare_dead))
        .routes(routes!(membership::create_join_token))
        .routes(routes!(membership::remove_node))
        .routes(routes!(membership::resize))
        .routes(routes!(events::events))
        .routes(routes!(backups::backup))
}

pub(crate) fn router(rest: RestState) -> Router {
    let (router, document) = routes().layer(middleware::from_fn(etags::add)).split_for_parts();
    let dry_run_routes = Arc::new(guard::DryRunRoutes::of(&document));
    let document = Arc::new(openapi::complete(document));
    let described = move || async move { axum::Json(document) };
    router
        .route_layer(middleware::from_fn_with_state((rest.clone(), dry_run_routes), guard::check))
        .route("/api/v1/openapi.json", get(described))
        .method_not_allowed_fallback(async || {
            let text = "this path does not support the method; see /api/v1/openapi.json";
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, text)
        })
        .fallback(async || Problem::not_found("there is no such path; see /api/v1/openapi.json"))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn(add_security_headers))
        .with_state(rest)
}

/// Disables caching and content sniffing for every response.
async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests;
