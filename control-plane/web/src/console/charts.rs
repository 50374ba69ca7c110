//! Live charts of the numbers in a device's JSON messages.

use std::collections::BTreeMap;

use axum::response::Response;
use axum::response::sse::Event;
use futures_util::StreamExt as _;
use maud::{Markup, html};
use revoq_api::ApiError;
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;
use serde::Serialize;
use serde_json::Value;

use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, live, parts};

/// The maximum number of values per message. Further ones are ignored.
const VALUES_MAX: usize = 50;
/// The maximum nesting depth that is searched.
const DEPTH_MAX: usize = 5;

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    let settings = browser.settings().await?;
    let is_allowed = settings.iter().any(|one| one.key == "message_access" && one.value == "allow");
    let source = format!("/live/values/{}/{}", link::escaped(&tenant), link::escaped(&name));
    let content = html! {
        @if !is_allowed { (render_disabled_notice()) }
        @else { (chart(&tenant, &name, &source)) }
    };
    browser.page(MenuItem::Devices, &format!("Live data from {name}"), content)
}

fn render_disabled_notice() -> Markup {
    html! {
        p .warning { "Viewing device messages is disabled in this cluster. An administrator can enable it for operators." }
        p { a .button href="/settings/message_access?value=allow" { "Enable message access" } }
    }
}

fn chart(tenant: &str, name: &str, source: &str) -> Markup {
    html! {
        p #followed { "Waiting for the next message from " (parts::device(tenant, name)) "." }
        div data-values=(source) {
            (parts::table("Values", ["Field", "Latest", "Minimum", "Maximum", "Last 5 minutes"], []))
        }
        noscript { p .problem { "Charts require JavaScript." } }
    }
}

/// Streams an event with the numbers of each JSON message.
pub(super) async fn live(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Result<Response, Problem> {
    let wanted = v1::FollowRequest { tenant, of: Some(Of::Device(name)) };
    let updates = browser.api().follow(browser.caller(), wanted).await?;
    let events = updates.filter_map(async |update| event(update));
    Ok(live::forward_events(browser, Box::pin(events)))
}

#[derive(Serialize)]
struct ChartSample {
    time_ms: u64,
    topic: String,
    values: BTreeMap<String, f64>,
}

fn event(update: Result<v1::FollowUpdate, ApiError>) -> Option<Event> {
    let event = match update {
        Ok(v1::FollowUpdate { update: Some(Update::Message(message)) }) => {
            let values = numbers(&serde_json::from_slice(&message.payload).ok()?);
            let values = ChartSample { time_ms: message.time_ms, topic: message.topic, values };
            Event::default().event("values").json_data(values)
        }
        Ok(v1::FollowUpdate { update: Some(Update::LeftOut(count)) }) => {
            let text = format!("Messages skipped because of the rate limit: {count}.");
            Event::default().event("note").json_data(text)
        }
        Ok(_) => return None,
        Err(status) => Event::default().event("note").json_data(Problem::from(status).text),
    };
    event.ok()
}

/// Returns the numbers by dotted path, such as `pump.pressure`. A top-level number is named `value`.
fn numbers(json: &Value) -> BTreeMap<String, f64> {
    let mut found = BTreeMap::new();
    collect(json, String::new(), DEPTH_MAX, &mut found);
    found
}

fn collect(json: &Value, name: String, depth: usize, found: &mut BTreeMap<String, f64>) {
    let below = |key: &str| if name.is_empty() { key.to_owned() } else { format!("{name}.{key}") };
    match json {
        _ if found.len() == VALUES_MAX => {}
        Value::Number(number) => {
            let name = if name.is_empty() { "value".to_owned() } else { name };
            found.extend(number.as_f64().map(|number| (name, number)));
        }
        Value::Object(fields) if depth > 0 => {
            fields.iter().for_each(|(key, value)| collect(value, below(key), depth - 1, found));
        }
        Value::Array(items) if depth > 0 => {
            let numbered = items.iter().enumerate();
            numbered.for_each(|(n, item)| collect(item, below(&n.to_string()), depth - 1, found));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_named_by_their_dotted_paths() {
        let of = |json: Value| numbers(&json).into_iter().collect::<Vec<_>>();
        let expected =
            [("pump.bar", 2.5), ("t", 21.0), ("v.1", 4.0)].map(|(name, value)| (name.to_owned(), value));
        assert_eq!(
            of(json!({"t": 21, "pump": {"bar": 2.5, "on": true}, "v": ["a", 4], "name": "x"})),
            expected
        );
        assert_eq!(of(json!(7)), [("value".to_owned(), 7.0)]);
        assert_eq!(of(json!("7")), []);
        assert_eq!(of(json!((0..1_000).collect::<Vec<_>>())).len(), VALUES_MAX);
        let deep = (0..100).fold(json!(1), |json, _| json!({"a": json}));
        assert_eq!(of(deep), []);
    }
}
