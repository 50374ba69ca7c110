//! The routes of single sign-on.

use std::net::SocketAddr;

use axum::extract::{ConnectInfo, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Html, html};
use revoq_api::{SSO_ATTEMPT_TTL_S, SSO_WHOLE_CLUSTER, SsoCallback, SsoOutcome};
use revoq_credentials::{Role, TenantName};
use serde::Deserialize;

use super::response::{ConsoleQueryExtractor, html_response};
use super::signed_in::{COOKIE, cookie, set_cookie};
use super::{Problem, WebConsoleState, layout, link};

/// Ties an attempt to the browser that started it.
const ATTEMPT_COOKIE: &str = "revoq-sso";

/// Renders the link that starts a sign-in. It is absolute, because the attempt's cookie must belong to the host
/// to which the provider returns the browser.
pub(super) fn button(console_url: Option<&str>) -> Html {
    html! {
        @if let Some(url) = console_url {
            p { a .button .primary href={ (url) "/sso/start" } { "Sign in with single sign-on" } }
        }
    }
}

#[derive(Deserialize)]
pub(super) struct StartQuery {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn start(
    State(console): State<WebConsoleState>,
    ConsoleQueryExtractor(StartQuery { tenant }): ConsoleQueryExtractor<StartQuery>,
) -> Result<Response, Problem> {
    let (url, attempt) = console.api.start_sso(&tenant).await?;
    let cookie = format!("{ATTEMPT_COOKIE}={}; Max-Age={SSO_ATTEMPT_TTL_S}", attempt.as_str());
    Ok((set_cookie([cookie], is_plain(&console))?, Redirect::to(&url)).into_response())
}

pub(super) async fn callback(
    State(console): State<WebConsoleState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    ConsoleQueryExtractor(callback): ConsoleQueryExtractor<SsoCallback>,
) -> Result<Response, Problem> {
    let outcome = console
        .api
        .finish_sso(cookie(&headers, ATTEMPT_COOKIE).unwrap_or_default(), callback, peer.ip())
        .await;
    match outcome.map_err(|error| Problem::from(error).with_sign_in(&console))? {
        SsoOutcome::SignedIn(secret) => {
            console.api.count_call("console/sso");
            let cookies = [format!("{COOKIE}={}", secret.as_str()), format!("{ATTEMPT_COOKIE}=; Max-Age=0")];
            Ok((set_cookie(cookies, is_plain(&console))?, Redirect::to("/")).into_response())
        }
        SsoOutcome::Choice(roles) => {
            Ok(html_response(layout::bare("Choose a tenant", choice(&roles))).into_response())
        }
    }
}

fn choice(roles: &[(Option<TenantName>, Role)]) -> Html {
    html! {
        @if roles.len() == 1 {
            p { "The role that you chose is not available. You can continue with this one." }
        } @else {
            p { "You have several roles. To switch later, sign out and sign in again." }
        }
        @for (tenant, role) in roles {
            @let name = tenant.as_ref().map(TenantName::as_str);
            @let url = link::with("/sso/start", &[("tenant", name.unwrap_or(SSO_WHOLE_CLUSTER))]);
            p { a .button href=(url) { (name.unwrap_or("The whole cluster")) ", as " (role) } }
        }
    }
}

/// The console's URL can use HTTP only on a loopback address.
fn is_plain(console: &WebConsoleState) -> bool {
    console.api.sso_console_url().is_some_and(|url| url.starts_with("http:"))
}
