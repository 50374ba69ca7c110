//! The status of a tenant's webhooks, bridges and JWT issuers. They are changed with `revoqctl` or the APIs.

mod bridges;
mod jwt_issuers;
mod queues;
mod webhooks;

use axum::Router;
use axum::routing::get;
use maud::{Markup, html};
use revoq_api::AdminAction;
use revoq_api::view::Timestamp;
use revoq_credentials::Millis;
use serde::Deserialize;

use super::badge::Tone;
use super::response::sentence;
use super::signed_in::ConsoleSession;
use super::{WebConsoleState, badge, link, parts};

pub(super) fn router() -> Router<WebConsoleState> {
    Router::new()
        .route("/webhooks", get(webhooks::list))
        .route("/webhook", get(webhooks::show))
        .route("/bridges", get(bridges::list))
        .route("/bridge", get(bridges::show))
        .route("/jwt-issuers", get(jwt_issuers::list))
        .route("/jwt-issuer", get(jwt_issuers::show))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct IntegrationQuery {
    tenant: String,
    name: String,
}

/// Renders the first cell of a list: a link to the page at `path`, above a short description.
fn name_cell(path: &str, tenant: &str, name: &str, description: &str) -> Markup {
    html! { a href=(link::with(path, &[("tenant", tenant), ("name", name)])) { (name) } div .hint { (description) } }
}

/// Renders the state of a webhook or bridge, and why it is not active.
fn state(name: &str, reason: Option<&str>) -> Markup {
    let (tone, reason) = match name {
        "active" => (Tone::Good, reason),
        // The last error is more specific than the reason.
        "failing" => (Tone::Bad, None),
        _ => (Tone::Open, reason),
    };
    html! { (badge::word(tone, name)) @if let Some(reason) = reason { div .hint { (parts::prose(&sentence(reason))) } } }
}

fn backlog(messages: u64, oldest: Timestamp, now: Millis) -> Markup {
    html! { (parts::grouped(messages)) @if oldest.0.is_some() { div .hint { "oldest " time { (parts::ago(oldest, now)) } } } }
}

fn last_error(error: Option<&str>, time: Timestamp, now: Millis) -> Markup {
    let Some(error) = error else { return html! { span .hint { "none" } } };
    html! { (parts::prose(error)) @if time.0.is_some() { div .hint { (parts::ago(time, now)) } } }
}

fn secret(is_stored: bool) -> Markup {
    parts::cell(if is_stored { "stored" } else { "none" })
}

/// Renders a `revoqctl` command for a tenant, if the viewer may run it.
fn suggestion(
    browser: &ConsoleSession,
    action: AdminAction,
    purpose: &str,
    line: &str,
    tenant: &str,
) -> Markup {
    html! { @if browser.may(action) { p { (purpose) } (parts::command(&format!("revoqctl {line} --tenant {tenant}"))) } }
}
