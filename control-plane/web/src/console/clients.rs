//! The connected clients of a tenant, and its largest queues.

use std::cmp::Reverse;

use maud::{Html, html};
use revoq_api::{ApiError, InspectedClients};
use revoq_proto::v1;
use revoq_proto::v1::SessionOrder;
use serde::Deserialize;

use super::client::{self, ClientBacklog};
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts, tenant_switcher};

/// The maximum number of subscriptions in a table cell.
const SUBSCRIPTIONS_SHOWN: usize = 2;
const ORDERS: [(&str, &str); 6] = [
    ("client", "client"),
    ("device", "device"),
    ("address", "address"),
    ("newest", "newest"),
    ("oldest", "oldest"),
    ("queue", "largest queue"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ClientsQuery {
    tenant: String,
    text: String,
    sort: String,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<ClientsQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let caller = browser.caller_in(&tenant)?;
    let text = query.text.trim();
    let sort = if query.sort.is_empty() { ORDERS[0].0 } else { query.sort.as_str() };
    let order = SessionOrder::from_str_name(&format!("SESSION_ORDER_{}", sort.to_uppercase()))
        .ok_or_else(|| ApiError::invalid("sort", sort, "select an order from the list"))?;
    let (found, queues) = tokio::join!(
        browser.api().search_clients(&caller, text, order, &query.cursor),
        queues(&browser, &tenant)
    );
    let mut found = found?;
    if order == SessionOrder::Queue {
        found.clients.sort_by_cached_key(|(session, stored)| {
            Reverse(
                ClientBacklog::new(session.activity.as_ref(), stored.as_ref()).map(|backlog| backlog.queued),
            )
        });
    }
    let filters: [(&str, &str); 3] = [("tenant", &tenant), ("text", text), ("sort", sort)];
    let absence = if text.is_empty() { "No clients are connected." } else { "No connected client matches." };
    let content = html! {
        form .filter .search {
            (tenant_switcher::field(&tenant))
            label { "Client, device or address" input name="text" value=(text) maxlength="256"; }
            label { "Sort by" select name="sort" { (parts::options(ORDERS, sort)) } }
            button { "Show" }
        }
        (client::gaps(&found))
        @if found.total == 0 { (parts::empty(absence, "")) } @else { (connected(&browser, &found)) }
        (parts::more("/clients", &filters, &found.next_page_token))
        @if !text.is_empty() {
            p { a href=(link::client(&tenant, text)) { "Look for an offline session with this identifier" } }
        }
        section #queues {
            h2 { "Largest queues of persistent sessions, webhooks and bridges" }
            (queues.unwrap_or_else(|problem| problem.render_fragment()))
        }
    };
    browser.page(MenuItem::Clients, "Clients", content)
}

fn connected(browser: &ConsoleSession, found: &InspectedClients) -> Html {
    let rows = found.clients.iter().enumerate().map(|(row, (session, stored))| {
        let backlog = ClientBacklog::new(session.activity.as_ref(), stored.as_ref());
        let known = |render: fn(&ClientBacklog) -> Html| {
            backlog.as_ref().map_or_else(|| parts::cell("unknown"), render)
        };
        [
            parts::client(&session.tenant, &session.client_id),
            client::device(&session.tenant, &session.device),
            parts::cell(&session.address),
            parts::cell(&session.node_name),
            parts::cell(parts::ago(session.connected_ms.into(), browser.api().now())),
            known(|backlog| backlog.first_subscriptions(SUBSCRIPTIONS_SHOWN)),
            known(ClientBacklog::queued),
            known(ClientBacklog::dropped),
            client::disconnect_button(browser, row, session),
        ]
    });
    let heads = [
        "Client",
        "Device",
        "Address",
        "Broker node",
        "Connected",
        "Subscriptions",
        "Queued",
        "Dropped",
        "Change",
    ];
    html! {
        p .total {
            (parts::counted(found.total, "client")) " connected."
            @if found.total > found.clients.len() as u64 {
                " Showing " (found.clients.len()) ". " a href="#queues" { "Skip to the queues" }
            }
        }
        div .compact { (parts::table("Connected clients", heads, rows)) }
    }
}

async fn queues(browser: &ConsoleSession, tenant: &str) -> Result<Html, Problem> {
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
            Some(id) => parts::client(tenant, id),
            None => parts::number(queue.subscribers),
        };
        let [messages, bytes, evicted, rejected] =
            [queue.messages, queue.bytes, queue.evicted, queue.rejected]
                .map(|count| parts::cell(parts::grouped(count)));
        [
            html! { code { (parts::untrusted(&queue.filter)) } },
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
        html! { p .total { (parts::counted(queues.len() as u64, "queue")) " shown, largest first" } (parts::table("Queues", heads, rows)) }
    })
}
