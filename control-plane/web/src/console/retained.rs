//! The retained-message browser. The operation withholds payloads if `message_access` requires it.

use axum::http::StatusCode;
use axum::response::Redirect;
use maud::{Markup, html};
use revoq_api::AdminAction;
use revoq_api::view::{PAYLOAD_BYTES_SHOWN, RetainedMessage};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts};

const TITLE: &str = "Retained messages";
const ROWS: u32 = 50;
/// The maximum number of payload bytes on a message's page.
const PAYLOAD_BYTES_MAX: u32 = 64 * 1024; // limit: console

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RetainedQuery {
    tenant: String,
    filter: String,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<RetainedQuery>,
) -> HtmlResult {
    if !browser.uses_message_log().await? {
        let text = "Retained messages are stored on the broker nodes, which cannot list them.";
        return browser.page(MenuItem::Retained, TITLE, parts::empty(text, ""));
    }
    let tenants = browser.tenants(&query.tenant).await?;
    let filter = if query.filter.is_empty() { "#" } else { &query.filter };
    let list = match list(&browser, &tenants.current, filter, query.cursor).await {
        // The form stays on the page, so that a mistyped filter can be corrected.
        Err(problem) if problem.status != StatusCode::FORBIDDEN && problem.status.is_client_error() => {
            problem.render_fragment()
        }
        other => other?,
    };
    let content = html! {
        form .filter {
            (tenants.render_field())
            label { "Topic filter" input name="filter" value=(filter) size="32"; }
            button { "Show" }
        }
        (list)
    };
    browser.page(MenuItem::Retained, TITLE, content)
}

async fn list(
    browser: &ConsoleSession,
    tenant: &str,
    filter: &str,
    after: String,
) -> Result<Markup, Problem> {
    let request = v1::ListRetainedRequest {
        tenant: tenant.to_owned(),
        filter: filter.to_owned(),
        after,
        page_size: ROWS,
        payload_bytes_max: PAYLOAD_BYTES_SHOWN,
    };
    let found = browser.api().list_retained(browser.caller(), request).await?;
    let rows = found.messages.iter().map(|wire| {
        let message = RetainedMessage::new(tenant.to_owned(), wire.clone(), found.time_ms);
        let address = link::with("/retained/message", &[("tenant", tenant), ("topic", &message.topic)]);
        [
            html! { a href=(address) { (message.topic) } },
            html! { code { (message.payload_preview()) } },
            parts::cell(parts::counted(message.size, "byte")),
            parts::cell(message.qos),
            parts::time(message.published),
        ]
    });
    Ok(html! {
        @if found.messages.iter().any(|message| message.payload_withheld) { (withheld()) }
        @if !found.messages.is_empty() { (parts::table(TITLE, ["Topic", "Payload", "Size", "QoS", "Published"], rows)) }
        @else if found.next.is_empty() { (parts::empty("No retained message matches this filter.", "")) }
        @else { (parts::empty("No matching messages so far. Select More to continue the search.", "")) }
        (parts::more("/retained", &[("tenant", tenant), ("filter", filter)], &found.next))
    })
}

fn withheld() -> Markup {
    html! { p .warning { (parts::prose("Payloads are hidden because `message_access` is `withhold`.")) } }
}

#[derive(Deserialize)]
pub(super) struct TopicQuery {
    #[serde(default)]
    tenant: String,
    topic: String,
}

impl TopicQuery {
    /// Returns a filter that matches only the topic.
    fn filter(&self) -> Result<String, Problem> {
        if self.topic.is_empty() || self.topic.contains(['+', '#']) {
            return Err(Problem::new(StatusCode::BAD_REQUEST, "Give a topic name without `+` or `#`."));
        }
        Ok(self.topic.clone())
    }
}

pub(super) async fn message(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<TopicQuery>,
) -> HtmlResult {
    let (tenant, filter) = (query.tenant.clone(), query.filter()?);
    let request = v1::ListRetainedRequest {
        tenant,
        filter,
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        ..Default::default()
    };
    let mut found = browser.api().list_retained(browser.caller(), request).await?;
    let absent = || Problem::new(StatusCode::NOT_FOUND, "This topic has no retained message.");
    let message = RetainedMessage::new(query.tenant, found.messages.pop().ok_or_else(absent)?, found.time_ms);
    let action = link::with("/retained/delete", &[("tenant", &message.tenant), ("topic", &message.topic)]);
    let question = html! { "The retained message of " strong { (message.topic) } " will be deleted. This cannot be undone." };
    let content = html! {
        (parts::facts(&[
            ("Topic", html! { code { (message.topic) } }),
            ("Size", parts::cell(parts::counted(message.size, "byte"))),
            ("QoS", parts::cell(message.qos)),
            ("Published", parts::time(message.published)),
        ]))
        @if message.payload_withheld { (withheld()) } @else { (payload(&message)) }
        @if browser.may(AdminAction::DeleteRetained) {
            div .actions { (parts::confirm("delete", "Delete", &message.topic, question, &action)) }
        }
    };
    browser.page(MenuItem::Retained, "Retained message", content)
}

fn payload(message: &RetainedMessage) -> Markup {
    let is_printable = |text: &&str| text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace());
    let shown = message.payload.len() as u64;
    html! {
        @match message.payload_text().filter(is_printable) {
            Some(text) => { h2 { "Payload" } pre #payload { code { (text) } } },
            None => {
                h2 { "Payload, in hexadecimal" }
                pre #payload { code { @for byte in &message.payload { (format!("{byte:02x} ")) } } }
            },
        }
        @if shown < message.size { p { "Showing the first " (parts::counted(shown, "byte")) "." } }
    }
}

pub(super) async fn delete(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<TopicQuery>,
) -> Result<Redirect, Problem> {
    let request = v1::DeleteRetainedRequest {
        tenant: query.tenant.clone(),
        filter: query.filter()?,
        ..Default::default()
    };
    browser.api().delete_retained(browser.caller(), request).await?;
    Ok(Redirect::to(&link::with("/retained", &[("tenant", &query.tenant)])))
}
