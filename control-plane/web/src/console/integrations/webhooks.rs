//! Webhooks, with their backlogs and last errors.

use maud::html;
use revoq_api::AdminAction;
use revoq_api::view::Webhook;
use revoq_proto::v1;

use super::{IntegrationQuery, backlog, last_error, name_cell, queues, secret, state, suggestion};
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
    let details = queues::details(&browser, &tenants.current).await?;
    let rows = all.into_iter().map(|wire| {
        let Webhook { tenant, name, filter, queue: one, .. } = Webhook::new(wire, &[], &details);
        [
            name_cell("/webhook", &tenant, &name, &filter),
            state(&one.state, one.reason.as_deref()),
            backlog(one.backlog, one.oldest, now),
            parts::number(one.delivered),
            queues::missed(&one, 0),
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
    let details = queues::details(&browser, &found.tenant).await?;
    let one = Webhook::new(found, &authorized.names, &details);
    let content = html! {
        (queues::health(&browser, &one.queue, None))
        h2 { "Messages" }
        (queues::messages(&browser, &one.queue, "webhook", (&one.tenant, &one.name)))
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
