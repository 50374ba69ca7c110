//! Webhooks, with their backlogs and last errors.

use axum::http::HeaderMap;
use axum::response::{Redirect, Response};
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::Webhook;
use revoq_proto::v1;
use serde::Deserialize;

use super::{IntegrationQuery, backlog, last_error, name_cell, queues, secret, state};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, device_form, link, live, parts};

const TEST_PAYLOAD: &str = r#"{"test": true}"#;

pub(super) async fn list(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let now = browser.api().now();
    let request = v1::ListWebhooksRequest { tenant: tenant.clone() };
    let all = browser.api().list_webhooks(browser.caller(), request).await?.webhooks;
    let rows = all.into_iter().map(|wire| {
        let Webhook { tenant, name, filter, queue: one, .. } = wire.into();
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
    let content = html! {
        @if browser.may(AdminAction::CreateWebhook) {
            p .actions { a .button .primary href=(link::in_tenant("/new-webhook", &tenant)) { "Create a webhook" } }
        }
        (parts::listed(rows.len(), true, "webhook"))
        @if rows.len() == 0 { (parts::empty("No webhooks. A webhook sends messages to an HTTP endpoint.", "")) }
        @else { (parts::table("Webhooks", heads, rows)) }
    };
    browser.page(MenuItem::Webhooks, "Webhooks", content)
}

async fn load(
    browser: &ConsoleSession,
    IntegrationQuery { tenant, name }: IntegrationQuery,
) -> Result<Webhook, Problem> {
    let found = browser.api().show_webhook(browser.caller(), v1::WebhookName { tenant, name }).await?;
    Ok(found.into())
}

pub(super) async fn show(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let one = load(&browser, query).await?;
    let content = html! {
        div data-live=(link::named("/live/webhook", &one.tenant, &one.name)) { (status(&browser, &one)) }
        (test_form(&browser, &one.tenant, &one.filter))
        h2 { "Configuration" }
        (parts::facts(&[
            ("Tenant", parts::cell(&one.tenant)),
            ("Topic filter", html! { code { (one.filter) } }),
            ("URL", parts::cell(&one.url)),
            ("Authorization header", secret(one.has_authorization)),
            ("Batch size", parts::number(one.batch_size.into())),
        ]))
        @if browser.may(AdminAction::DeleteWebhook) { (queues::delete_button("webhook", &one.tenant, &one.name)) }
    };
    browser.page(MenuItem::Webhooks, &format!("Webhook {}", one.name), content)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct StatusQuery {
    #[serde(flatten)]
    webhook: IntegrationQuery,
    /// Only the verdict is wanted.
    brief: bool,
}

pub(super) async fn live(
    browser: ConsoleSession,
    ConsoleQueryExtractor(StatusQuery { webhook, brief }): ConsoleQueryExtractor<StatusQuery>,
) -> Response {
    live::stream_fragment(browser, move |browser| {
        let webhook = webhook.clone();
        async move {
            let one = load(&browser, webhook).await?;
            Ok((if brief { verdict(&browser, &one) } else { status(&browser, &one) }, true))
        }
    })
}

fn verdict(browser: &ConsoleSession, one: &Webhook) -> Html {
    let last = one.queue.last_delivery;
    let success =
        last.0.map(|_| html! { "Working. The endpoint last accepted a message at " (parts::time(last)) "." });
    queues::verdict(
        browser,
        &one.queue,
        success,
        "Ready. The endpoint is contacted when the first message matches.",
    )
}

fn status(browser: &ConsoleSession, one: &Webhook) -> Html {
    html! {
        (verdict(browser, one))
        (queues::health(browser, &one.queue, None))
        h2 { "Messages" }
        (queues::messages(browser, &one.queue, "webhook", &one.tenant, &one.name))
    }
}

/// Renders a form that publishes to a topic that matches `filter`. Topics that start with `$` are the cluster's own.
pub(super) fn test_form(browser: &ConsoleSession, tenant: &str, filter: &str) -> Html {
    html! {
        @if browser.may(AdminAction::PublishMessage) && !filter.starts_with('$') {
            h2 { "Test" }
            p { "This publishes " code { (TEST_PAYLOAD) } ". Every subscriber of the topic receives it, not only the webhook." }
            form .filter method="post" action=(link::in_tenant("/webhook/test", tenant)) data-part="tested" {
                label { "Topic of the test" input name="topic" value=(filter.replace(['+', '#'], "test")) required; }
                button { "Send a test message" }
            }
            div #tested aria-live="polite" {}
        }
    }
}

#[derive(Deserialize)]
pub(super) struct TestForm {
    topic: String,
}

pub(super) async fn send_test(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(TestForm { topic }): ConsoleFormExtractor<TestForm>,
) -> HtmlResult {
    let tenant = browser.tenant(browser.selection());
    let request = v1::PublishMessageRequest {
        tenant,
        topic,
        payload: TEST_PAYLOAD.into(),
        qos: 1,
        ..Default::default()
    };
    browser.api().publish_message(browser.caller(), request).await?;
    let content = html! { p { "Published. The status of the webhook shows whether its endpoint accepts the message." } };
    device_form::result_in(&browser, &headers, MenuItem::Webhooks, "Test message", content)
}

pub(super) async fn delete(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IntegrationQuery { tenant, name }): ConsoleQueryExtractor<IntegrationQuery>,
) -> Result<Redirect, Problem> {
    let list = link::in_tenant("/webhooks", &tenant);
    browser.api().delete_webhook(browser.caller(), v1::WebhookName { tenant, name }).await?;
    Ok(Redirect::to(&list))
}
