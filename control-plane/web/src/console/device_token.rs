//! Gives a device an access token. The token appears only in the response.

use axum::http::HeaderMap;
use maud::html;
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::TokenText;
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use serde::Deserialize;

use super::connect::{self, ClientCredential};
use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{device_form, issue, link, parts, prerequisites};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokenForm {
    /// If empty, a token is generated.
    token: String,
    /// If empty, the token does not expire.
    valid_for: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    browser.require(AdminAction::CreateToken)?;
    let device = device_form::load(&browser, tenant, name).await?;
    let own = link::about_device("token", &device.tenant, &device.name);
    let content = html! {
        p { "The device sends the token as its MQTT username, and needs no certificate of its own." }
        (prerequisites::for_tokens(&browser, &own).await?)
        form .tall method="post" action=(own) data-part="issued" data-once {
            label { "Token" input name="token" placeholder="Leave empty to generate one" autocomplete="off" spellcheck="false"; }
            label { "Valid for" input name="valid_for" placeholder="Unlimited, or a duration such as 90d"; }
            (device_form::actions("Create token", &device.tenant, &device.name))
        }
        div #issued aria-live="polite" {}
    };
    browser.page(MenuItem::Devices, &format!("Add an access token to {}", device.name), content)
}

pub(super) async fn create(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsolePathExtractor((tenant, device)): ConsolePathExtractor<(String, String)>,
    ConsoleFormExtractor(form): ConsoleFormExtractor<TokenForm>,
) -> HtmlResult {
    let not_after_ms = match issue::ttl(&form.valid_for)? {
        0 => 0,
        ttl => browser.api().now().plus(ttl).0,
    };
    let root = connect::root_download(&browser).await?;
    let chosen = form.token.trim();
    parse_optional::<TokenText>("token", chosen).map_err(ApiError::from)?;
    let step = prerequisites::for_tokens(&browser, "").await?;
    let message = v1::CreateTokenRequest { tenant, device, not_after_ms, text: chosen.to_owned() };
    let created = browser.api().create_token(browser.caller(), message).await?;
    let token = created.token.unwrap_or_default();
    let text = if chosen.is_empty() { &created.text } else { chosen };
    let credential = ClientCredential::Token(text);
    let content = html! {
        section .issued {
            h2 { "Token for " (parts::device(&token.tenant, &token.device)) }
            p .warning { "Save this token now. It is not stored and will not be shown again." }
            div #token { (parts::command(text)) }
            @if not_after_ms > 0 { p { "Valid until " (parts::time(not_after_ms.into())) "." } }
            p { "Download the CA certificate with which the device verifies the broker:" }
            p .actions { (root) }
        }
        (step)
        (connect::instructions(&browser, &token.tenant, &token.device, credential, created.revision).await)
    };
    device_form::result(&browser, &headers, "Token created", content)
}
