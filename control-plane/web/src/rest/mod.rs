//! The REST API, authenticated by API token.
//!
//! It returns the JSON of `revoqctl --output json`, and makes no decisions of its own.

#![expect(unused_qualifications, reason = "in code that utoipa generates for the parameters")]

mod administrators;
mod api_client;
mod api_tokens;
mod archive;
mod audit_retention;
mod authorities;
mod backups;
mod bridges;
mod bulk;
mod cluster_authority;
mod create;
mod credentials;
mod crls;
mod cuts;
mod diagnostics;
mod etags;
mod events;
mod fences;
mod guard;
mod inputs;
mod issue;
mod issuing;
mod jwts;
mod keys;
mod labels;
mod map_entries;
mod membership;
mod messages;
mod nodes;
mod observed;
mod openapi;
mod policies;
mod policy_evaluation;
mod problem;
mod renewals;
mod response;
mod retained;
mod roots;
mod schemas;
mod sessions;
mod set_aside;
mod settings;
mod spelling;
mod sso;
mod states;
mod suspensions;
mod texts;
mod topic_maps;
mod transitions;
mod usage;
mod webhooks;

pub(crate) use api_tokens::{Role, remove_api_token};
pub(crate) use states::RevocationReasonParameter;

use std::sync::Arc;

use axum::extract::Request;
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

/// The handlers' shared state.
#[derive(Clone)]
pub(crate) struct RestState {
    pub(crate) api: Api,
}

/// Serves the listed handlers of each module, at the paths in their attributes.
macro_rules! serve {
    ($($module:ident: $($handler:ident),+;)+) => {
        OpenApiRouter::with_openapi(openapi::base_document())$($(.routes(routes!($module::$handler)))+)+
    };
}

fn routes() -> OpenApiRouter<RestState> {
    serve! {
        observed: status, sessions, refusals, audit, administrators;
        credentials: tenants, authorities, devices, device, certificates, certificate, passwords, tokens,
            explain_certificate, password, token;
        states: put_device_state, put_certificate_state, put_password_state, put_token_state;
        transitions: transition;
        fences: fence;
        archive: archived;
        create: create_tenant, create_device, set_password, create_token;
        labels: set_labels;
        usage: usage;
        jwts: jwt_issuers, put_jwt_issuer, refresh_jwt_issuer, put_jwt_issuer_state, remove_jwt_key,
            revoke_jwt, revoked_jwts, check_jwt;
        crls: crl_sources, put_crl_source, import_crl, refresh_crl_source, reset_crl_source,
            remove_crl_source, put_crl_discovery;
        bulk: import_certificates, bulk_revoke;
        suspensions: change_suspensions;
        issuing: request_authority, authority_requests, cancel_authority_request, complete_authority,
            published_crl;
        renewals: renewal, enable_renewal, disable_renewal, enrolment_tokens, create_enrolment_token,
            delete_enrolment_token;
        issue: issue_certificate, register_certificate;
        authorities: create_authority, trust_authority, put_registration, confirm_issuers;
        api_tokens: programs, create_access, remove_access;
        policies: policies, apply_policy, policy, delete_policy, attach_policy, detach_policy;
        settings: settings, setting, put_setting, delete_setting;
        messages: follow, publish;
        diagnostics: diagnosis, device_presence, top_clients, subscribers, findings, trace_clients;
        roots: cluster_root, authority_root;
        administrators: issue_administrator, reissue_administrator, remove_administrator;
        sso: configure_sso, sso_provider, remove_sso, sso_mappings, map_sso_group, unmap_sso_group, sso_sessions,
            end_sso_sessions;
        audit_retention: prune_audit;
        policy_evaluation: test_policies, explain_policies;
        topic_maps: topic_maps, set_topic_map, delete_topic_map;
        sessions: disconnect, persistent_sessions, purge, queues;
        retained: retained, delete_retained, retained_by_publisher, delete_retained_by_publisher;
        nodes: drain, undrain, rebalance, declare_dead;
        membership: create_join_token, remove_node, resize;
        events: events;
        keys: keys, rotate_key;
        cluster_authority: cluster_authority, renew_cluster_authority, retire_cluster_authority;
        backups: backup;
        bridges: bridges, bridge, create_bridge, update_bridge, delete_bridge, bridge_backlog,
            skip_bridge_messages;
        webhooks: webhooks, webhook, create_webhook, update_webhook, delete_webhook, webhook_backlog,
            skip_webhook_messages;
        set_aside: set_aside, resend_set_aside, discard_set_aside;
    }
}

pub(crate) fn router(rest: RestState) -> Router {
    let (router, document) = routes().layer(middleware::from_fn(etags::add)).split_for_parts();
    let document = Arc::new(openapi::complete(document));
    let inputs = Arc::new(inputs::Routes::of(&document));
    let described = move || async move { axum::Json(document) };
    router
        .route_layer(middleware::from_fn_with_state((rest.clone(), inputs), guard::check))
        .route("/api/v1/openapi.json", get(described))
        .method_not_allowed_fallback(async || {
            let text = "this path does not support the method; see /api/v1/openapi.json";
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, text)
        })
        .fallback(async || Problem::not_found("there is no such path; see /api/v1/openapi.json"))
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
