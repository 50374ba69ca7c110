//! The clients with the most traffic, reconnects or denials.

use maud::html;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{client, diagnosis, parts, tenant_switcher};

const ROWS: u32 = 20;
const ORDERS: [(&str, &str); 5] = [
    ("messages", "Published messages"),
    ("deliveries", "Delivered messages"),
    ("bytes", "Bytes"),
    ("reconnects", "Connects and refusals"),
    ("denials", "Denials"),
];
const PERIODS: [(&str, &str); 2] = [("false", diagnosis::RECENT), ("true", diagnosis::TOTAL)];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TopClientsQuery {
    tenant: String,
    by: String,
    total: bool,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<TopClientsQuery>,
) -> HtmlResult {
    let TopClientsQuery { tenant, by, total } = query;
    let request =
        v1::ListTopClientsRequest { tenant: tenant.trim().to_owned(), by: by.clone(), total, limit: ROWS };
    let found = browser.api().list_top_clients(browser.caller(), request).await?;
    let rows = found.clients.iter().filter_map(|top| {
        let name = client::name(&browser, top.client.as_ref()?);
        let name = html! { (name) div .hint { (parts::counted(top.connections, "connection")) } };
        Some((name, top.counters.as_ref()?))
    });
    let content = html! {
        form .filter {
            (tenant_switcher::field(&tenant))
            label { "Rank by" select name="by" { (parts::options(ORDERS, &by)) } }
            label { "Period" select name="total" { (parts::options(PERIODS, &total.to_string())) } }
            button { "Show" }
        }
        (parts::missing_nodes(&found.missing))
        @if found.clients.is_empty() { (parts::empty("No client has such activity in this period.", "")) }
        @else { p .total { (parts::counted(found.clients.len() as u64, "client")) " shown, highest first" } (diagnosis::traffic("Client", rows)) }
    };
    browser.page(MenuItem::TopClients, "Top clients", content)
}
