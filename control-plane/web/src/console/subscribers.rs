//! The sessions that would receive a message on a topic.

use maud::{Html, html};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, client, parts, tenant_switcher};

const ROWS: u32 = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SubscribersQuery {
    tenant: String,
    topic: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<SubscribersQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let found = list(&browser, &tenant, &query.topic).await;
    let content = html! {
        form .filter {
            (tenant_switcher::field(&tenant))
            label { "Topic, without wildcards" input name="topic" value=(query.topic) required; }
            button { "Show" }
        }
        (found.unwrap_or_else(|problem| problem.render_fragment()))
    };
    browser.page(MenuItem::Subscribers, "Subscribers", content)
}

async fn list(browser: &ConsoleSession, tenant: &str, topic: &str) -> Result<Html, Problem> {
    if topic.is_empty() {
        return Ok(parts::empty("Enter a topic to see the sessions that subscribe to it.", ""));
    }
    let request =
        v1::ListSubscribersRequest { tenant: tenant.to_owned(), topic: topic.to_owned(), limit: ROWS };
    let found = browser.api().list_subscribers(browser.caller(), request).await?;
    let rows = found.subscribers.iter().map(|one| {
        [
            parts::client(tenant, &one.client_id),
            client::device(tenant, &one.device),
            html! { @if one.node_name.is_empty() { span .hint { "offline" } } @else { (one.node_name) } },
            html! { @for of in &one.subscriptions { div { code { (parts::untrusted(&of.filter)) } ", QoS " (of.qos) } } },
        ]
    });
    Ok(html! {
        (parts::missing_nodes(&found.missing))
        (parts::missing_log(found.is_log_missing, "offline clients"))
        (parts::listed(found.subscribers.len(), !found.has_more, "subscriber"))
        @if found.has_more { p { "The list is incomplete, because it reached a limit." } }
        @if found.subscribers.is_empty() { (parts::empty("No subscribers found.", "")) }
        @else { (parts::table("Subscribers", ["Client", "Device", "Broker node", "Subscriptions"], rows)) }
    })
}
