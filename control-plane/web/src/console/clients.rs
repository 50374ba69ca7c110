//! The connected clients of a tenant, and its largest queues.

use std::cmp::Reverse;

use maud::{Markup, html};
use revoq_api::InspectedClients;
use revoq_proto::v1;
use serde::Deserialize;

use super::client::{self, ClientBacklog};
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts};

/// The maximum number of subscriptions in a table cell.
const SUBSCRIPTIONS_SHOWN: usize = 2;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ClientsQuery {
    tenant: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<ClientsQuery>,
) -> HtmlResult {
    let tenants = browser.tenants(&query.tenant).await?;
    let caller = browser.caller_in(&tenants.current)?;
    let (found, queues) =
        tokio::join!(browser.api().inspect_clients(&caller, ""), queues(&browser, &tenants.current));
    let mut found = found?;
    found.clients.sort_by_cached_key(|(session, stored)| {
        Reverse(ClientBacklog::new(session.activity.as_ref(), stored.as_ref()).map(|backlog| backlog.queued))
    });
    let content = html! {
        div .toolbar {
            (tenants.render_form())
            form .filter action="/client" {
                input type="hidden" name="tenant" value=(tenants.current);
                label { "Client identifier" input name="id" required; }
                button { "Open" }
            }
        }
        (client::gaps(&found))
        @if found.total == 0 { (parts::empty("No clients are connected.", "")) } @else { (connected(&browser, &found)) }
        section #queues {
            h2 { "Largest queues of persistent sessions, webhooks and bridges" }
            (queues.unwrap_or_else(|problem| problem.render_fragment()))
        }
    };
    browser.page(MenuItem::Clients, "Clients", content)
}

fn connected(browser: &ConsoleSession, found: &InspectedClients) -> Markup {
    let rows = found.clients.iter().enumerate().map(|(row, (session, stored))| {
        let backlog = ClientBacklog::new(session.activity.as_ref(), stored.as_ref());
        let known = |render: fn(&ClientBacklog) -> Markup| {
            backlog.as_ref().map_or_else(|| parts::cell("unknown"), render)
        };
        [
            html! { a href=(link::client(&session.tenant, &session.client_id)) { (session.client_id) } },
            client::device(&session.tenant, &session.device),
            parts::cell(&session.node_name),
            parts::cell(parts::ago(session.connected_ms.into(), browser.api().now())),
            known(|backlog| backlog.first_subscriptions(SUBSCRIPTIONS_SHOWN)),
            known(ClientBacklog::queued),
            known(ClientBacklog::dropped),
            client::disconnect_button(browser, row, session),
        ]
    });
    let heads =
        ["Client", "Device", "Broker node", "Connected", "Subscriptions", "Queued", "Dropped", "Change"];
    html! {
        p {
            (parts::counted(found.total, "client")) " connected."
            @if found.total > found.clients.len() as u64 { " Showing " (found.clients.len()) ", slowest first." }
        }
        @if found.total > found.clients.len() as u64 { p { a href="#queues" { "Skip to the largest queues" } } }
        (parts::table("Connected clients", heads, rows))
    }
}

async fn queues(browser: &ConsoleSession, tenant: &str) -> Result<Markup, Problem> {
    if !browser.uses_message_log().await? {
        return Ok(parts::empty(
            "Sessions are stored on the broker nodes, which cannot list their queues.",
            "",
        ));
    }
    let request = v1::ListQueuesRequest { tenant: tenant.to_owned(), limit: 0 };
    let queues = browser.api().list_queues(browser.caller(), request).await?.queues;
    let rows = queues.iter().map(|queue| {
        let readers = match &queue.client_id {
            Some(id) => html! { a href=(link::client(tenant, id)) { (id) } },
            None => parts::number(queue.subscribers),
        };
        let [messages, bytes, evicted, rejected] =
            [queue.messages, queue.bytes, queue.evicted, queue.rejected]
                .map(|count| parts::cell(parts::grouped(count)));
        [
            html! { code { (queue.filter) } },
            readers,
            parts::cell(&queue.state),
            messages,
            bytes,
            evicted,
            rejected,
        ]
    });
    let heads = ["Topic filter", "Subscribers", "State", "Queued", "Bytes", "Evicted", "Rejected"];
    Ok(if queues.is_empty() {
        parts::empty("No messages are queued.", "")
    } else {
        parts::table("Queues", heads, rows)
    })
}
