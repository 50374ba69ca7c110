//! The web console.
//!
//! It makes no decisions of its own. Pages work without JavaScript, except for sign-in, charts, traces, file
//! uploads and live updates. User-supplied text reaches a page only through `maud`, which escapes it.

mod api_tokens;
mod audit;
mod authorities;
mod badge;
mod change;
mod charts;
mod client;
mod clients;
mod connect;
mod credentials;
mod device;
mod device_form;
mod device_password;
mod device_routes;
mod device_search;
mod device_token;
mod devices;
mod diagnosis;
mod dismissal;
mod error_page;
mod expiring;
mod fence;
mod findings;
mod guard;
mod import;
mod integrations;
mod issue;
mod labels;
mod layout;
mod link;
mod live;
mod messages;
mod new_device;
mod nodes;
mod offline_sessions;
mod overview;
mod parts;
mod permissions;
mod policies;
mod policy_editor;
mod policy_preview;
mod policy_test_form;
mod prerequisites;
mod refusals;
mod register;
mod remedy;
mod response;
mod search;
mod selection;
mod setting_controls;
mod settings;
mod signed_in;
mod sso;
mod subscribers;
mod suspensions;
mod telemetry;
mod tenant_switcher;
mod tenants;
mod times;
mod top_clients;
mod trace;
mod traffic;
mod upload;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Router, middleware};
use revoq_api::Api;
use tokio_util::sync::CancellationToken;

use response::Problem;

/// The size limit of a request body. Forms with a file have their own: see [`upload`].
const BODY_BYTES_MAX: usize = 256 * 1024;

/// The library with which the script updates live fragments in place.
const IDIOMORPH: &str = include_str!("vendor/idiomorph-0.8.0.min.js");

/// The handlers' shared state.
#[derive(Clone)]
pub(crate) struct WebConsoleState {
    pub(crate) api: Api,
    /// The accepted host names besides loopback ones. See [`guard`].
    pub(crate) hosts: Arc<[String]>,
    /// Ends the streams of live fragments.
    pub(crate) shutdown: CancellationToken,
}

pub(crate) fn router(console: WebConsoleState) -> Router {
    Router::new()
        .route("/", get(overview::page))
        .route("/live/now", get(overview::live))
        .route("/sign-in", get(signed_in::page).post(signed_in::sign_in))
        .route("/sign-out", post(signed_in::sign_out))
        .route("/sso/start", get(sso::start))
        .route("/sso/callback", get(sso::callback))
        .route("/find", get(search::page))
        .route("/devices", get(devices::page))
        .route("/devices/{tenant}/{name}", get(device::page))
        .route("/live/devices/{tenant}/{name}", get(device::live))
        .route("/values/{tenant}/{name}", get(charts::page))
        .route("/live/values/{tenant}/{name}", get(charts::live))
        .route("/change", get(change::page).post(change::apply))
        .route("/fences/{revision}", get(fence::page))
        .route("/live/fences/{revision}", get(fence::live))
        .route("/issue", get(issue::page).post(issue::issue))
        .route("/credentials", get(credentials::page))
        .route("/root/{tenant}/{authority}/ca.pem", get(credentials::root))
        .route("/nodes", get(nodes::page))
        .route("/audit", get(audit::page))
        .route("/audit/verify", get(audit::verify))
        .route("/policies", get(policies::page))
        .route("/policy", get(policy_editor::page).post(policy_editor::apply))
        .route("/policy/preview", post(policy_editor::preview))
        .route("/clients", get(clients::page))
        .route("/client", get(client::page))
        .route("/client/disconnect", post(client::disconnect))
        .route("/sessions", get(offline_sessions::page))
        .route("/sessions/remove", post(offline_sessions::remove))
        .route("/tenants", get(tenants::page).post(tenants::create))
        .route("/diagnosis", get(diagnosis::anonymous_page))
        .route("/findings", get(findings::page))
        .route("/top-clients", get(top_clients::page))
        .route("/subscribers", get(subscribers::page))
        .route("/trace", get(trace::page))
        .route("/live/trace", get(trace::live))
        .route("/settings", get(settings::page).post(settings::set))
        .route("/settings/{key}", get(settings::preview))
        .route("/access", get(api_tokens::page).post(api_tokens::create))
        .route("/access/{name}/remove", post(api_tokens::remove))
        .route("/console.css", get(async || asset("text/css", include_str!("style.css"))))
        .route("/console.js", get(async || asset("text/javascript", include_str!("script.js"))))
        .route("/idiomorph.js", get(async || asset("text/javascript", IDIOMORPH)))
        .merge(device_routes::router())
        .merge(integrations::router())
        .merge(messages::router())
        .fallback(async || Problem::new(StatusCode::NOT_FOUND, "Page not found."))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn(error_page::with_navigation))
        .layer(middleware::from_fn_with_state(console.clone(), guard::guard))
        .with_state(console)
}

/// Serves a static asset. Assets change with the binary, so browsers must revalidate them.
fn asset(kind: &'static str, text: &'static str) -> impl IntoResponse {
    let kind = HeaderValue::from_static(kind);
    ([(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, HeaderValue::from_static("no-cache"))], text)
}
