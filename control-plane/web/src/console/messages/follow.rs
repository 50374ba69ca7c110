//! Follows the messages of a topic filter or a device.

use axum::http::StatusCode;
use axum::response::Response;
use axum::response::sse::Event;
use futures_util::{StreamExt as _, stream};
use maud::{Html, html};
use revoq_api::{AdminAction, ApiError};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;

use super::access::{self, Obstacle};
use super::explorer::{self, Explorer};
use super::payload::TreeMessage;
use super::{MessageQuery, publish};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, link, live, parts};

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(mut query): ConsoleQueryExtractor<MessageQuery>,
) -> HtmlResult {
    query.tenant = browser.tenant(&query.tenant);
    let content = match Obstacle::find(&browser, AdminAction::Follow, &query.tenant).await? {
        Some(obstacle) => html! {
            (obstacle.render(&browser, &query.tenant, &query.address("/messages")))
            p { "You can still browse the " a href=(link::with("/retained", &[("tenant", &query.tenant)])) { "retained messages" } "." }
        },
        None => html! {
            @if query.device.is_empty() { (explorer::filter_form(&query.tenant, query.filter(), "Follow")) }
            @else { p { "The messages that " (parts::device(&query.tenant, &query.device)) " publishes." } }
            (tree_and_form(&browser, &query).await?)
        },
    };
    browser.page(MenuItem::LiveMessages, "Live messages", content)
}

async fn tree_and_form(browser: &ConsoleSession, query: &MessageQuery) -> Result<Html, Problem> {
    let has_retained = query.device.is_empty() && browser.uses_message_log().await?;
    let explorer = Explorer {
        tenant: &query.tenant,
        live: Some(query.address("/live/messages")),
        retained: has_retained.then(|| query.address("/retained/topics")),
        cursor: "",
    };
    Ok(html! {
        (explorer.render(browser))
        noscript { p .problem { "Following messages requires JavaScript." } }
        p .hint { "Messages are followed while this page is visible. Nothing is stored." }
        h2 { "Publish" }
        (publish::form(browser, query).await)
    })
}

/// Streams the messages. An error is an event, because a browser hides the body of a failed stream.
pub(super) async fn live(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<MessageQuery>,
) -> Response {
    let of = if query.device.is_empty() {
        Of::Filter(query.filter().to_owned())
    } else {
        Of::Device(query.device)
    };
    let request = v1::FollowRequest { tenant: query.tenant.clone(), of: Some(of) };
    let updates = match browser.api().follow(browser.caller(), request).await {
        Ok(updates) => updates.boxed(),
        Err(error) => stream::iter([Err(error)]).boxed(),
    };
    let viewer = browser.clone();
    let events = updates.filter_map(move |update| event(viewer.clone(), query.tenant.clone(), update));
    live::forward_events(browser, events.boxed())
}

async fn event(
    browser: ConsoleSession,
    tenant: String,
    update: Result<v1::FollowUpdate, ApiError>,
) -> Option<Event> {
    let named = |name| Event::default().event(name);
    let event = match update {
        Ok(update) => match update.update? {
            Update::Message(message) => named("published").json_data(TreeMessage::from(message)),
            Update::LeftOut(count) => named("skipped").json_data(count),
            Update::Nodes(nodes) => named("nodes").json_data(nodes.missing),
        },
        Err(error) => {
            let problem = access::explain(&browser, AdminAction::Follow, &tenant, error).await;
            // The browser reconnects unless the event is `last`.
            let is_transient = problem.status == StatusCode::SERVICE_UNAVAILABLE;
            named(if is_transient { "failed" } else { "last" }).json_data(problem.text.replace('`', ""))
        }
    };
    event.ok()
}
