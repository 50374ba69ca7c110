//! Live charts of the numbers in a device's JSON messages.

use axum::response::Response;
use axum::response::sse::Event;
use futures_util::StreamExt as _;
use maud::{Html, html};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::MessageAccess;
use revoq_credentials::settings::table::MESSAGE_ACCESS;
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;
use serde::Serialize;

use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::telemetry::{self, Reading};
use super::{Problem, link, live, parts, prerequisites};

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    browser.require(AdminAction::Follow)?;
    let address = link::about_device("values", &tenant, &name);
    let listed = browser.api().list_settings(browser.caller_in(&tenant)?, v1::ListSettingsRequest {}).await?;
    let allow = MessageAccess::Allow.to_string();
    let content = if listed.settings.iter().any(|one| one.key == MESSAGE_ACCESS.key && one.value == allow) {
        chart(&tenant, &name, &format!("/live{address}"))
    } else {
        html! {
            p .warning {
                "Viewing this tenant's messages is disabled by the setting " code { (MESSAGE_ACCESS.key) } ". "
                "A cluster administrator can enable it."
            }
            (prerequisites::enable_message_access(&browser, &tenant, &address))
        }
    };
    browser.page(MenuItem::Devices, &format!("Live data from {name}"), content)
}

fn chart(tenant: &str, name: &str, source: &str) -> Html {
    html! {
        p #followed { "Waiting for the next message from " (parts::device(tenant, name)) "." }
        p .hint { "Each number in a JSON payload is charted while this page is visible. Nothing is stored." }
        div data-values=(source) hidden {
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
    readings: Vec<Reading>,
}

fn event(update: Result<v1::FollowUpdate, ApiError>) -> Option<Event> {
    let event = match update {
        Ok(v1::FollowUpdate { update: Some(Update::Message(message)) }) => {
            let readings = telemetry::readings(&message.payload);
            let values = ChartSample { time_ms: message.time_ms, topic: message.topic, readings };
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
