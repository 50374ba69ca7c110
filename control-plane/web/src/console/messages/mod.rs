//! The pages that follow, publish, browse and delete messages.
//!
//! The replica renders each page and forwards messages one by one, so it holds no state for a topic tree. The
//! script builds the tree in the browser, within the limits in `topics.js` and `tree.js`.

mod access;
mod deletion;
mod explorer;
mod follow;
mod payload;
mod publish;
mod retained;

use axum::Router;
use axum::routing::get;
use maud::{Html, html};
use revoq_api::AdminAction;
use serde::Deserialize;

use super::signed_in::ConsoleSession;
use super::{WebConsoleState, asset, link};

/// The files form one JavaScript module, in which each can use those before it.
const SCRIPT: &str = concat!(
    include_str!("elements.js"),
    include_str!("topics.js"),
    include_str!("tree.js"),
    include_str!("charts.js"),
    include_str!("details.js"),
    include_str!("page.js"),
);

pub(super) fn router() -> Router<WebConsoleState> {
    Router::new()
        .route("/messages", get(follow::page))
        .route("/live/messages", get(follow::live))
        .route("/publish", get(publish::page).post(publish::publish))
        .route("/retained", get(retained::page))
        .route("/retained/topics", get(retained::topics))
        .route("/retained/message", get(retained::message))
        .route("/retained/delete", get(deletion::dry_run).post(deletion::delete))
        .route("/messages.css", get(async || asset("text/css", include_str!("style.css"))))
        .route("/messages.js", get(async || asset("text/javascript", SCRIPT)))
}

/// Renders the buttons of a device's page that lead to these pages.
pub(super) fn device_links(browser: &ConsoleSession, tenant: &str, device: &str) -> Html {
    let address = |path| link::with(path, &[("tenant", tenant), ("device", device)]);
    html! {
        @if browser.may(AdminAction::Follow) { a .button href=(address("/messages")) { "Follow messages" } }
        @if browser.may(AdminAction::PublishMessage) { a .button href=(address("/publish")) { "Send a command" } }
    }
}

/// Loads the stylesheet and the script of these pages.
fn assets() -> Html {
    html! { link rel="stylesheet" href="/messages.css"; script type="module" src="/messages.js" {} }
}

/// The messages that a page is about: those of a device if one is named, and otherwise those of a filter.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MessageQuery {
    tenant: String,
    device: String,
    filter: String,
    /// A list of retained messages starts after this position.
    cursor: String,
}

impl MessageQuery {
    fn filter(&self) -> &str {
        if self.filter.is_empty() { "#" } else { &self.filter }
    }

    fn address(&self, path: &str) -> String {
        link::with(path, &[("tenant", &self.tenant), ("device", &self.device), ("filter", &self.filter)])
    }
}
