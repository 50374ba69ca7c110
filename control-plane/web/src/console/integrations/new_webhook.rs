//! Creates a webhook. Its signing secret appears only in the response.

use axum::http::HeaderMap;
use maud::html;
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;

use super::{given, webhooks};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleFormExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{device_form, link, parts, prerequisites, remedy};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct WebhookForm {
    name: String,
    filter: String,
    url: String,
    authorization: String,
}

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    browser.require(AdminAction::CreateWebhook)?;
    let tenant = browser.tenant(browser.selection());
    let own = link::in_tenant("/new-webhook", &tenant);
    let content = html! {
        p { "The cluster posts the matching messages of tenant " (tenant) " to your endpoint, and queues them while it is down." }
        (prerequisites::for_forwarding(&browser, &tenant, &own).await?)
        form .tall method="post" action=(own) data-part="result" data-once {
            label { "Name" input name="name" required maxlength="64" autocomplete="off"; }
            label { "Topic filter" input name="filter" required placeholder="sensors/#" spellcheck="false"; }
            label { "URL" input name="url" type="url" required placeholder="https://example.com/mqtt"; }
            label { "Authorization header (optional)" input name="authorization" placeholder="Bearer TOKEN" autocomplete="off" spellcheck="false"; }
            (parts::submit("Create webhook", false, &link::in_tenant("/webhooks", &tenant)))
        }
        (parts::result())
    };
    browser.page(MenuItem::Webhooks, "Create a webhook", content)
}

pub(super) async fn create(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(form): ConsoleFormExtractor<WebhookForm>,
) -> HtmlResult {
    let tenant = browser.tenant(browser.selection());
    let name = form.name.trim();
    let filter = form.filter.trim();
    let webhook = v1::CreateWebhookRequest {
        tenant: tenant.clone(),
        name: name.to_owned(),
        filter: filter.to_owned(),
        url: form.url.trim().to_owned(),
        authorization: given(&form.authorization),
        ..Default::default()
    };
    let done = browser.api().create_webhook(browser.caller(), webhook).await?;
    let content = html! {
        h2 { "Webhook " a href=(link::named("/webhook", &tenant, name)) { (name) } }
        (remedy::warnings(&browser, &tenant, &done.warnings))
        p .warning { "Save this secret now, with which your endpoint verifies requests. It will not be shown again." }
        div #secret { (parts::command(&done.secret)) }
        div data-live=(link::named("/live/webhook", &tenant, name) + "&brief=true") {}
        (webhooks::test_form(&browser, &tenant, filter))
    };
    device_form::result_in(&browser, &headers, MenuItem::Webhooks, "Webhook created", content)
}
