//! The REST API and the web console. Both call the [operations](revoq_api::Operations), and make no decisions.

mod blocking;
mod console;
mod policy_change;
mod rest;
mod status;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use revoq_api::{Api, ApiError, AuthenticatedCaller};
use tokio_util::sync::CancellationToken;
use tower::{ServiceExt as _, service_fn};

use console::WebConsoleState;
use rest::RestState;

type Admit = dyn Fn(&AuthenticatedCaller) -> Result<(), ApiError> + Send + Sync;

/// A request extension with which the server decides whether an authenticated caller may use its connection.
#[derive(Clone)]
pub struct ConnectionAdmission(pub Arc<Admit>);

impl ConnectionAdmission {
    fn check(parts: &Parts, caller: &AuthenticatedCaller) -> Result<(), ApiError> {
        parts.extensions.get::<ConnectionAdmission>().map_or(Ok(()), |admission| admission.0(caller))
    }
}

/// Returns the routes of both. The console accepts the host names in `hosts` besides loopback ones, and ends
/// its live updates at `shutdown`.
pub fn router(api: Api, hosts: Arc<[String]>, shutdown: CancellationToken) -> Router {
    let rest = rest::router(RestState { api: api.clone() });
    let console = console::router(WebConsoleState { api, hosts, shutdown });
    let choose = service_fn(move |request: Request| {
        let is_api = request.uri().path().starts_with("/api/");
        if is_api { rest.clone() } else { console.clone() }.oneshot(request)
    });
    Router::new().fallback_service(choose.map_response(disable_proxy_buffering))
}

/// By default, nginx holds events back until they fill a buffer.
fn disable_proxy_buffering(mut response: Response) -> Response {
    let headers = response.headers_mut();
    if headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    response
}
