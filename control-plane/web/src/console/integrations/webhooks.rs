//! Webhooks, with their backlogs and last errors.

use maud::{Markup, html};
use revoq_api::AdminAction;
use revoq_api::view::Webhook;
use revoq_proto::v1;

use super::{IntegrationQuery, backlog, last_error, name_cell, secret, state, suggestion};
use crate::console::layout::MenuItem;
use crate::console::parts;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;

pub(super) async fn list(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let (tenants, now) = (browser.tenants(&query.tenant).await?, browser.api().now());
    let request = v1::ListWebhooksRequest { tenant: tenants.current.clone() };
    let all = browser.api().list_webhooks(browser.caller(), request).await?.webhooks;
    let rows = all.into_iter().map(|wire| Webhook::new(wire, &[])).map(|one| {
        [
            name_cell("/webhook", &one.tenant, &one.name, &one.filter),
            state(&one.state, one.reason.as_deref()),
            backlog(one.backlog, one.oldest, now),
            parts::number(one.delivered),
            parts::number(one.skipped + one.dropped + one.rejected),
            last_error(one.last_error.as_deref(), one.last_error_time, now),
        ]
    });
    let heads = ["Webhook", "State", "Backlog", "Delivered", "Missed", "Last error"];
    let create = "webhook create NAME --filter 'sensors/#' --url URL";
    let content = html! {
        (tenants.render_form())
        @if rows.len() == 0 { (parts::empty("No webhooks.", "")) }
        @else { (parts::table("Webhooks", heads, rows)) }
        (suggestion(&browser, AdminAction::CreateWebhook, "To send messages to an HTTP endpoint:", create, &tenants.current))
    };
    browser.page(MenuItem::Webhooks, "Webhooks", content)
}

pub(super) async fn show(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IntegrationQuery { tenant, name }): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let found = browser.api().show_webhook(browser.caller(), v1::WebhookName { tenant, name }).await?;
    let request = v1::ListWebhooksRequest { tenant: found.tenant.clone() };
    let authorized = browser.api().list_authorized_webhooks(browser.caller(), request).await?;
    let one = Webhook::new(found, &authorized.names);
    let inspect = format!("webhook backlog {}", one.name);
    let content = html! {
        (parts::facts(&[
            ("State", state(&one.state, one.reason.as_deref())),
            ("Failing since", parts::time(one.failing_since)),
            ("Next attempt", parts::time(one.next_attempt)),
            ("Last error", last_error(one.last_error.as_deref(), one.last_error_time, browser.api().now())),
        ]))
        h2 { "Messages" }
        (messages(&one))
        (suggestion(&browser, AdminAction::ListWebhookBacklog, "To list the oldest queued messages:", &inspect, &one.tenant))
        h2 { "Configuration" }
        (parts::facts(&[
            ("Tenant", parts::cell(&one.tenant)),
            ("Topic filter", html! { code { (one.filter) } }),
            ("URL", parts::cell(&one.url)),
            ("Authorization header", secret(one.has_authorization)),
            ("Batch size", parts::number(one.batch_size.into())),
        ]))
    };
    browser.page(MenuItem::Webhooks, &format!("Webhook {}", one.name), content)
}

fn messages(one: &Webhook) -> Markup {
    parts::facts(&[
        ("Backlog", parts::number(one.backlog)),
        ("Backlog in bytes", parts::number(one.backlog_bytes)),
        ("Oldest message", parts::time(one.oldest)),
        ("Delivered", parts::number(one.delivered)),
        ("Last delivery", parts::time(one.last_delivery)),
        ("Skipped", parts::number(one.skipped)),
        ("Dropped", parts::number(one.dropped)),
        ("Rejected", parts::number(one.rejected)),
    ])
}
