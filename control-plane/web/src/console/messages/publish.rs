//! Publishes a message, or sends a command and shows the reply.

use std::collections::BTreeSet;

use axum::http::{HeaderMap, StatusCode};
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{non_empty, printable};
use revoq_proto::v1;
use serde::Deserialize;

use super::MessageQuery;
use super::access::{self, Obstacle};
use super::payload::ShownPayload;
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult, html_response};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, parts};

/// The choices of how long to wait for a reply, in milliseconds.
const WAITS: [(&str, &str); 4] =
    [("0", "Do not wait"), ("2000", "2 seconds"), ("10000", "10 seconds"), ("60000", "1 minute")];
/// The maximum number of a device's subscriptions that are suggested as the topic of a command.
const SUGGESTIONS_MAX: usize = 10; // limit: console

/// Serves the form for a command to one device.
pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(mut query): ConsoleQueryExtractor<MessageQuery>,
) -> HtmlResult {
    if query.device.is_empty() {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "Open this page from a device's page."));
    }
    query.tenant = browser.tenant(&query.tenant);
    let obstacle = Obstacle::find(&browser, AdminAction::PublishMessage, &query.tenant).await?;
    let content = html! {
        (super::assets())
        @match obstacle {
            Some(obstacle) => (obstacle.render(&browser, &query.tenant, &query.address("/publish"))),
            None => (form(&browser, &query).await),
        }
    };
    browser.page(MenuItem::Devices, &format!("Send a command to {}", query.device), content)
}

/// Renders the form. For a device, it suggests a topic and waits for a reply.
pub(super) async fn form(browser: &ConsoleSession, query: &MessageQuery) -> Html {
    let is_command = !query.device.is_empty();
    let mut filters = if is_command { subscriptions(browser, query).await } else { Vec::new() };
    let has_more = filters.len() > SUGGESTIONS_MAX;
    filters.truncate(SUGGESTIONS_MAX);
    let topic = filters.iter().find(|filter| !filter.contains(['+', '#']) && !filter.starts_with('$'));
    html! {
        @if !filters.is_empty() {
            p #subscriptions {
                (parts::device(&query.tenant, &query.device)) " subscribes to "
                @for (place, filter) in filters.iter().enumerate() { @if place > 0 { ", " } code { (printable(filter)) } } "."
                @if has_more { " Only the first " (SUGGESTIONS_MAX) " of its topic filters are shown and suggested." }
            }
        } @else if is_command {
            p #subscriptions { "No subscription of " (parts::device(&query.tenant, &query.device)) " was found. It may be offline." }
        }
        div .panes {
            form #publish method="post" action="/publish" data-part="outcome" {
                input type="hidden" name="tenant" value=(query.tenant);
                label { "Topic" input name="topic" value=[topic] required list="suggested" autocapitalize="off" spellcheck="false"; }
                datalist #suggested { @for filter in &filters { option value=(filter) {} } }
                label { "Payload" textarea name="payload" rows="4" autocapitalize="off" spellcheck="false" {} }
                (options(is_command))
                div .tools {
                    button .primary { @if is_command { "Send" } @else { "Publish" } }
                    span .hint { "to the subscribers in tenant " strong { (query.tenant) } }
                }
            }
            div #outcome aria-live="polite" {}
        }
    }
}

fn options(is_command: bool) -> Html {
    html! {
        div .filter {
            label { "Format" select name="format" { (parts::options([("text", "Text"), ("hex", "Hexadecimal")], "text")) } }
            label { "QoS" select name="qos" { (parts::options([("0", "0"), ("1", "1")], "1")) } }
            label { "Wait for a reply" select name="wait_ms" { (parts::options(WAITS, if is_command { "10000" } else { "0" })) } }
            label .check { input type="checkbox" name="retain" value="true"; "Retain" }
        }
        details {
            summary { "Response topic, expiry and other properties" }
            label { "Response topic" input name="response_topic" placeholder="TOPIC/reply, if you wait" autocapitalize="off"; }
            label { "Expiry in seconds, for a command that must not run late" input name="expiry_s" type="number" min="0"; }
            label { "Content type" input name="content_type" autocapitalize="off"; }
            label { "User properties, one NAME=VALUE per line" textarea name="user_properties" rows="2" {} }
        }
    }
}

/// Returns the device's topic filters. The form works without them, so an error is ignored.
async fn subscriptions(browser: &ConsoleSession, query: &MessageQuery) -> Vec<String> {
    let request = v1::DiagnoseRequest {
        tenant: query.tenant.clone(),
        device: query.device.clone(),
        ..Default::default()
    };
    let found = browser.api().diagnose(browser.caller(), request).await.unwrap_or_default();
    let connected = found.connections.into_iter().filter_map(|connection| connection.session?.activity);
    let stored = found.persistent_sessions.into_iter().flat_map(|session| session.subscriptions);
    let filters = connected.flat_map(|activity| activity.subscriptions).map(|one| one.filter);
    let filters: BTreeSet<_> = filters.chain(stored.map(|one| one.filter)).collect();
    filters.into_iter().collect()
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum PayloadFormat {
    #[default]
    Text,
    Hex,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PublishForm {
    tenant: String,
    topic: String,
    payload: String,
    format: PayloadFormat,
    qos: u32,
    retain: bool,
    wait_ms: u64,
    response_topic: String,
    expiry_s: String,
    content_type: String,
    user_properties: String,
}

impl PublishForm {
    fn into_request(self) -> Result<v1::PublishMessageRequest, Problem> {
        let invalid = |text| Problem::new(StatusCode::BAD_REQUEST, format!("Nothing was published. {text}"));
        let payload = match self.format {
            // Without the script, a browser submits each line break as CRLF.
            PayloadFormat::Text => self.payload.replace("\r\n", "\n").into_bytes(),
            PayloadFormat::Hex => hex::decode(self.payload.split_whitespace().collect::<String>())
                .map_err(|_| invalid("A hexadecimal payload has two digits per byte, as in `00 ff`."))?,
        };
        let property = |line: &str| {
            let (name, value) = line.split_once('=')?;
            Some(v1::UserProperty { name: name.to_owned(), value: value.to_owned() })
        };
        let lines = self.user_properties.lines().filter(|line| !line.is_empty());
        let user_properties = lines.map(property).collect::<Option<_>>();
        let expiry_s = non_empty(self.expiry_s).map(|seconds| seconds.parse()).transpose();
        let properties = v1::MessageProperties {
            message_expiry_interval: expiry_s
                .map_err(|_| invalid("The expiry is not a valid number of seconds."))?,
            content_type: non_empty(self.content_type),
            response_topic: non_empty(self.response_topic),
            user_properties: user_properties
                .ok_or_else(|| invalid("Write each user property as `NAME=VALUE`."))?,
            ..Default::default()
        };
        Ok(v1::PublishMessageRequest {
            tenant: self.tenant,
            topic: self.topic,
            payload: payload.into(),
            qos: self.qos,
            retain: self.retain,
            properties: Some(properties),
            wait_ms: self.wait_ms,
        })
    }
}

pub(super) async fn publish(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(form): ConsoleFormExtractor<PublishForm>,
) -> HtmlResult {
    let request = form.into_request()?;
    let content = match browser.api().publish_message(browser.caller(), request.clone()).await {
        Ok(response) => outcome(&request, &response),
        Err(error) => {
            return Err(access::explain(&browser, AdminAction::PublishMessage, &request.tenant, error).await);
        }
    };
    if headers.contains_key("x-part") {
        return html_response(content);
    }
    browser.page(MenuItem::LiveMessages, "Message published", content)
}

fn outcome(request: &v1::PublishMessageRequest, response: &v1::PublishMessageResponse) -> Html {
    use v1::PublishOutcome::{NoSubscribers, Queued, Replied, Sent, TimedOut, Unspecified};
    let text = match response.outcome() {
        Sent | Unspecified => "A subscriber is connected.",
        Replied => "A reply arrived.",
        Queued => "It is queued for an offline client. A later reply is not shown here.",
        NoSubscribers => "The topic has no subscribers.",
        TimedOut => "A subscriber is connected, but no reply arrived in time. Check the response topic.",
    };
    html! {
        p .why .on[matches!(response.outcome(), Sent | Replied)] {
            "Published to " code { bdi { (printable(&request.topic)) } } ". " (text)
            @if request.retain && request.payload.is_empty() { " The empty payload deletes the retained message." }
            @else if request.retain { " The message is retained." }
        }
        @if let Some(message) = &response.reply { (reply(message)) }
    }
}

fn reply(reply: &v1::MessageReply) -> Html {
    let properties = reply.properties.clone().unwrap_or_default();
    let text = |text: &str| html! { code { bdi { (printable(text)) } } };
    let user_properties = html! {
        @for one in &properties.user_properties { div { (text(&one.name)) "=" (text(&one.value)) } }
    };
    html! {
        (ShownPayload::new(&reply.payload, reply.truncated).render())
        (parts::facts(&[
            ("Response topic", text(&reply.topic)),
            ("Content type", parts::optional(properties.content_type.as_deref().map(text))),
            ("User properties", user_properties),
        ]))
    }
}
