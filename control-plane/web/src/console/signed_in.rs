//! Browser authentication: sign-in, sign-out and the session cookie.

use std::sync::Arc;

use axum::extract::{FromRequestParts, MatchedPath, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use maud::html;
use revoq_api::{Api, ApiError, AuthenticatedCaller, BrowserSession};
use revoq_credentials::{SessionStorageMode, Settings, TenantName};
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use serde::Deserialize;

use super::error_page::Viewer;
use super::response::{ConsoleFormExtractor, HtmlResult, html_response};
use super::{Problem, WebConsoleState, guard, layout, link, sso};
use crate::ConnectionAdmission;

/// The session cookie: host-only, sent only over TLS or to loopback, and hidden from scripts.
pub(super) const COOKIE: &str = "revoq-console";

/// The session of a signed-in administrator. Extracting it authenticates the request.
#[derive(Clone)]
pub(super) struct ConsoleSession {
    pub(super) console: WebConsoleState,
    browser: Arc<BrowserSession>,
    secret: String,
    /// The tenant in the URL of the request.
    pub(super) selected_tenant: Option<TenantName>,
    /// The tenants that the switcher offers.
    pub(super) switchable_tenants: Arc<[String]>,
}

impl ConsoleSession {
    pub(super) fn api(&self) -> &Api {
        &self.console.api
    }

    pub(super) fn caller(&self) -> AuthenticatedCaller {
        self.browser.caller.clone()
    }

    /// The caller, limited to the tenant that a page names, if any.
    pub(super) fn caller_in(&self, tenant: &str) -> Result<AuthenticatedCaller, ApiError> {
        Ok(self.caller().limited_to(parse_optional("tenant", tenant.trim())?))
    }

    /// The caller, limited to the selected tenant, if any.
    pub(super) fn scoped_caller(&self) -> AuthenticatedCaller {
        self.caller().limited_to(self.selected_tenant.clone())
    }

    pub(super) async fn settings(&self) -> Result<Vec<v1::Setting>, ApiError> {
        Ok(self.api().list_settings(self.caller(), v1::ListSettingsRequest {}).await?.settings)
    }

    /// Returns the settings that broker nodes apply, parsed.
    pub(super) async fn broker_settings(&self) -> Result<Settings, ApiError> {
        let mut parsed = Settings::default();
        for setting in self.settings().await? {
            // The list also has quotas and the settings of replicas.
            let _ = parsed.set(&setting.key, Some(&setting.value));
        }
        Ok(parsed)
    }

    pub(super) async fn uses_message_log(&self) -> Result<bool, ApiError> {
        Ok(self.broker_settings().await?.sessions == SessionStorageMode::Replicated)
    }

    /// Whether the sign-in is still valid.
    pub(super) async fn is_still_valid(&self) -> bool {
        self.api().authenticate_browser(&self.secret).await.is_ok()
    }
}

impl FromRequestParts<WebConsoleState> for ConsoleSession {
    type Rejection = Problem;

    async fn from_request_parts(
        parts: &mut Parts,
        console: &WebConsoleState,
    ) -> Result<ConsoleSession, Problem> {
        let secret = cookie(&parts.headers, COOKIE).ok_or_else(|| {
            Problem::new(StatusCode::UNAUTHORIZED, "You must sign in to use the console.")
                .with_sign_in(console)
        })?;
        let browser = console.api.authenticate_browser(secret).await;
        let browser = browser.map_err(|error| Problem::from(error).with_sign_in(console))?;
        ConnectionAdmission::check(parts, &browser.caller)?;
        let path = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
        // Live updates of an open page do not count as activity.
        if !path.starts_with("/live/") {
            console.api.record_activity(&browser);
        }
        console.api.count_call(&format!("console/{} {path}", parts.method));
        let mut session = ConsoleSession {
            console: console.clone(),
            browser: Arc::new(browser),
            secret: secret.to_owned(),
            selected_tenant: link::tenant_of(&parts.uri),
            switchable_tenants: Arc::default(),
        };
        if !path.starts_with("/live/") {
            session.load_switchable_tenants().await;
        }
        if let Some(Viewer(viewer)) = parts.extensions.get() {
            viewer.get_or_init(|| session.clone());
        }
        Ok(session)
    }
}

/// Safari drops a `Secure` cookie that arrives without TLS, even from loopback.
pub(super) fn set_cookie(
    cookies: impl IntoIterator<Item = String>,
    is_plain_loopback: bool,
) -> Result<HeaderMap, Problem> {
    let mut headers = HeaderMap::new();
    let secure = if is_plain_loopback { "" } else { "; Secure" };
    for cookie in cookies {
        let mut value = HeaderValue::try_from(format!("{cookie}; Path=/; HttpOnly; SameSite=Lax{secure}"))
            .map_err(|error| Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
        value.set_sensitive(true);
        headers.append(header::SET_COOKIE, value);
    }
    Ok(headers)
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let all = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let pairs = all.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.filter(|(name, _)| *name == wanted).map(|(_, value)| value).next()
}

/// Serves the sign-in page. The secret is in the URL fragment, which only the script reads, so it is not
/// logged.
pub(super) async fn page() -> HtmlResult {
    html_response(layout::bare(
        "Sign in",
        html! {
            form #sign-in method="post" action="/sign-in" {
                input type="hidden" name="link";
                p { "Signing you in. If nothing happens, the link is incomplete. To get a new one, run:" }
                pre { code { "revoqctl console" } }
                noscript { p .problem { "Signing in requires JavaScript." } }
            }
        },
    ))
}

#[derive(Deserialize)]
pub(super) struct SignInForm {
    link: String,
}

pub(super) async fn sign_in(
    State(console): State<WebConsoleState>,
    headers: HeaderMap,
    ConsoleFormExtractor(SignInForm { link }): ConsoleFormExtractor<SignInForm>,
) -> Result<Response, Problem> {
    let secret = console.api.redeem_sign_in(&link).await?;
    console.api.count_call("console/sign-in");
    let cookie = set_cookie([format!("{COOKIE}={}", secret.as_str())], guard::is_plain_loopback(&headers))?;
    Ok((cookie, Redirect::to("/")).into_response())
}

pub(super) async fn sign_out(signed_in: ConsoleSession, headers: HeaderMap) -> Result<Response, Problem> {
    signed_in.api().sign_out(&signed_in.browser).await?;
    let cookie = set_cookie([format!("{COOKIE}=; Max-Age=0")], guard::is_plain_loopback(&headers))?;
    let page = layout::bare(
        "Signed out",
        html! {
            (sso::button(signed_in.api().sso_console_url().as_deref()))
            p { "To sign in with a certificate, run " code { "revoqctl console" } " and open the link." }
        },
    );
    Ok((cookie, axum::response::Html(page.into_string())).into_response())
}
