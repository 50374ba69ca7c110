//! The retained-message browser. The operation withholds payloads if `message_access` requires it.

use axum::Json;
use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{PAYLOAD_BYTES_SHOWN, RetainedMessage, printable};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};

use super::MessageQuery;
use super::deletion::DeletionResult;
use super::explorer::{self, Explorer};
use super::payload::{PAYLOAD_BYTES_MAX, PREVIEW_BYTES_MAX, ShownPayload, TreeMessage};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, link, parts};

const TITLE: &str = "Retained messages";
/// The number of rows in the list that replaces the tree without JavaScript.
const ROWS: u32 = 50;
/// The number of messages that the script gets per request.
const TOPICS_PER_REQUEST: u32 = 1_000;

impl MessageQuery {
    /// Lists a page of retained messages, with the first `payload_bytes_max` bytes of each.
    pub(super) async fn retained(
        &self,
        browser: &ConsoleSession,
        page_size: u32,
        payload_bytes_max: u32,
    ) -> Result<v1::ListRetainedResponse, Problem> {
        let request = v1::ListRetainedRequest {
            tenant: self.tenant.clone(),
            filter: self.filter().to_owned(),
            after: self.cursor.clone(),
            page_size,
            payload_bytes_max,
            ..Default::default()
        };
        Ok(browser.api().list_retained(browser.caller(), request).await?)
    }

    fn deletion_address(&self) -> String {
        link::with("/retained/delete", &[("tenant", &self.tenant), ("filter", self.filter())])
    }
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(mut query): ConsoleQueryExtractor<MessageQuery>,
    ConsoleQueryExtractor(deletion): ConsoleQueryExtractor<DeletionResult>,
) -> HtmlResult {
    if !browser.uses_message_log().await? {
        let text = "Retained messages are stored on the broker nodes, which cannot list them.";
        return browser.page(MenuItem::Retained, TITLE, parts::empty(text, ""));
    }
    query.tenant = browser.tenant(&query.tenant);
    let tree = match query.retained(&browser, ROWS, PAYLOAD_BYTES_SHOWN).await {
        // The form stays on the page, so that a mistyped filter can be corrected.
        Err(problem) if problem.status != StatusCode::FORBIDDEN && problem.status.is_client_error() => {
            problem.render_fragment()
        }
        found => tree(&browser, &query, &found?),
    };
    let content =
        html! { (deletion.render()) (explorer::filter_form(&query.tenant, query.filter(), "Show")) (tree) };
    browser.page(MenuItem::Retained, TITLE, content)
}

fn tree(browser: &ConsoleSession, query: &MessageQuery, first: &v1::ListRetainedResponse) -> Html {
    if first.messages.is_empty() && first.next.is_empty() {
        return parts::empty("No retained message matches this filter.", "");
    }
    let retained = Some(query.address("/retained/topics"));
    let explorer = Explorer { tenant: &query.tenant, live: None, retained, cursor: &query.cursor };
    html! {
        @if first.messages.iter().any(|message| message.payload_withheld) { (withheld()) }
        (explorer.render(browser))
        noscript {
            (table(&query.tenant, first))
            (parts::more("/retained", &[("tenant", &query.tenant), ("filter", query.filter())], &first.next))
        }
        @if browser.may(AdminAction::DeleteRetained) {
            p .actions { a .button .permanent href=(query.deletion_address()) { "Delete all that match the filter" } }
        }
    }
}

pub(super) fn table(tenant: &str, found: &v1::ListRetainedResponse) -> Html {
    let rows = found.messages.iter().map(|wire| {
        let message = RetainedMessage::new(tenant.to_owned(), wire.clone(), found.time_ms);
        let address = link::with("/retained/message", &[("tenant", tenant), ("topic", &message.topic)]);
        [
            html! { a href=(address) { (printable(&message.topic)) } },
            html! { code { (printable(&message.payload_preview())) } },
            parts::cell(parts::counted(message.size, "byte")),
            parts::cell(message.qos),
            parts::time(message.published),
        ]
    });
    parts::table(TITLE, ["Topic", "Payload", "Size", "QoS", "Published"], rows)
}

fn withheld() -> Html {
    html! { p .warning { (parts::prose("Payloads are hidden because `message_access` is `withhold`.")) } }
}

#[derive(Serialize)]
pub(super) struct TopicPage {
    messages: Vec<TreeMessage>,
    /// The cursor of the next page. Empty on the last one.
    next: String,
}

/// Returns a page of the tree. A filter without wildcards matches one message, which gets a longer payload.
pub(super) async fn topics(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<MessageQuery>,
) -> Result<Json<TopicPage>, Problem> {
    let bytes_max = if query.filter().contains(['+', '#']) { PREVIEW_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
    let found = query.retained(&browser, TOPICS_PER_REQUEST, bytes_max).await?;
    Ok(Json(TopicPage { messages: found.messages.into_iter().map(Into::into).collect(), next: found.next }))
}

#[derive(Deserialize)]
pub(super) struct TopicQuery {
    #[serde(default)]
    tenant: String,
    topic: String,
}

/// Returns a filter that matches only the topic.
pub(super) fn exact_filter(topic: String) -> Result<String, Problem> {
    if topic.is_empty() || topic.contains(['+', '#']) {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "Give a topic name without `+` or `#`."));
    }
    Ok(topic)
}

pub(super) async fn message(
    browser: ConsoleSession,
    ConsoleQueryExtractor(TopicQuery { tenant, topic }): ConsoleQueryExtractor<TopicQuery>,
) -> HtmlResult {
    let query = MessageQuery { tenant, filter: exact_filter(topic)?, ..Default::default() };
    let absent = || Problem::new(StatusCode::NOT_FOUND, "This topic has no retained message.");
    let message = query.retained(&browser, 1, PAYLOAD_BYTES_MAX).await?.messages.pop().ok_or_else(absent)?;
    let is_truncated = (message.payload.len() as u64) < message.size;
    let content = html! {
        (parts::facts(&[
            ("Topic", html! { code { (printable(&message.topic)) } }),
            ("Size", parts::cell(parts::counted(message.size, "byte"))),
            ("QoS", parts::cell(message.qos)),
            ("Published", parts::time(message.published_ms.into())),
        ]))
        @if message.payload_withheld { (withheld()) }
        @else { h2 { "Payload" } (ShownPayload::new(&message.payload, is_truncated).render()) }
        @if browser.may(AdminAction::DeleteRetained) { p .actions { a .button .permanent href=(query.deletion_address()) { "Delete" } } }
    };
    browser.page(MenuItem::Retained, "Retained message", content)
}
