//! A tenant's webhooks, bridges and JWT issuers.

mod bridges;
mod jwt_issuers;
mod new_bridge;
mod new_webhook;
mod queues;
mod webhooks;

use axum::Router;
use axum::routing::{get, post};
use maud::{Html, html};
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
        .route("/live/webhook", get(webhooks::live))
        .route("/new-webhook", get(new_webhook::page).post(new_webhook::create))
        .route("/webhook/test", post(webhooks::send_test))
        .route("/webhook/delete", post(webhooks::delete))
        .route("/bridges", get(bridges::list))
        .route("/bridge", get(bridges::show))
        .route("/live/bridge", get(bridges::live))
        .route("/new-bridge", get(new_bridge::page).post(new_bridge::create))
        .route("/bridge/delete", post(bridges::delete))
        .route("/jwt-issuers", get(jwt_issuers::list))
        .route("/jwt-issuer", get(jwt_issuers::show))
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct IntegrationQuery {
    tenant: String,
    name: String,
}

/// Renders the first cell of a list: a link to the page at `path`, above a short description.
fn name_cell(path: &str, tenant: &str, name: &str, description: &str) -> Html {
    html! { a href=(link::named(path, tenant, name)) { (name) } div .hint { (description) } }
}

/// Renders the state of a webhook or bridge, and why it is not active.
fn state(name: &str, reason: Option<&str>) -> Html {
    let (tone, reason) = match name {
        "active" => (Tone::Good, reason),
        // The last error is more specific than the reason.
        "failing" => (Tone::Bad, None),
        _ => (Tone::Open, reason),
    };
    html! { (badge::word(tone, name)) @if let Some(reason) = reason { div .hint { (parts::prose(&sentence(reason))) } } }
}

fn backlog(messages: u64, oldest: Timestamp, now: Millis) -> Html {
    html! { (parts::grouped(messages)) @if oldest.0.is_some() { div .hint { "oldest " (parts::ago(oldest, now)) } } }
}

fn last_error(error: Option<&str>, time: Timestamp, now: Millis) -> Html {
    let Some(error) = error else { return html! { span .hint { "none" } } };
    html! { (parts::prose(error)) @if time.0.is_some() { div .hint { (parts::ago(time, now)) } } }
}

/// Returns a trimmed form field, unless it is empty.
fn given(text: &str) -> Option<String> {
    Some(revoq_proto::input::normalized(text).trim().to_owned()).filter(|text| !text.is_empty())
}

fn secret(is_stored: bool) -> Html {
    parts::cell(if is_stored { "stored" } else { "none" })
}

/// Renders a `revoqctl` command for a tenant, if the viewer may run it.
fn suggestion(
    browser: &ConsoleSession,
    action: AdminAction,
    purpose: &str,
    line: &str,
    tenant: &str,
) -> Html {
    html! { @if browser.may(action) { p { (purpose) } (parts::command(&format!("revoqctl {line} --tenant {tenant}"))) } }
}
