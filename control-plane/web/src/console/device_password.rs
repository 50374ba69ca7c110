//! Gives a device a username and password. A generated password appears only in the response.

use axum::http::HeaderMap;
use maud::html;
use revoq_api::{AdminAction, ErrorCode};
use revoq_credentials::TenantName;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_proto::v1;
use serde::Deserialize;

use super::connect::{self, ClientCredential};
use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{device_form, link, parts, prerequisites};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PasswordForm {
    username: String,
    /// If empty, a password is generated.
    password: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    browser.require(AdminAction::SetPassword)?;
    let device = device_form::load(&browser, tenant, name).await?;
    let own = link::about_device("password", &device.tenant, &device.name);
    let content = html! {
        p { "The device sends these as its MQTT username and password. If the username exists, its password is replaced." }
        @if device.tenant != TenantName::default().as_str() {
            p { "It must put " code { (device.tenant) "/" } " before the username, unless its listener serves only this tenant." }
        }
        (prerequisites::for_tokens(&browser, &own).await?)
        form .tall method="post" action=(own) data-part="issued" data-once {
            label { "Username" input name="username" value=(device.name) required autocomplete="off" spellcheck="false"; }
            label { "Password" input type="password" name="password" placeholder="Leave empty to generate one" autocomplete="new-password"; }
            (device_form::actions("Set password", &device.tenant, &device.name))
        }
        div #issued aria-live="polite" {}
    };
    browser.page(MenuItem::Devices, &format!("Set a password for {}", device.name), content)
}

pub(super) async fn set(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsolePathExtractor((tenant, device)): ConsolePathExtractor<(String, String)>,
    ConsoleFormExtractor(form): ConsoleFormExtractor<PasswordForm>,
) -> HtmlResult {
    let api = browser.api();
    let root = connect::root_download(&browser).await?;
    let step = prerequisites::for_tokens(&browser, "").await?;
    let name = v1::PasswordName { tenant, username: form.username.trim().to_owned() };
    let chosen = Some(form.password).filter(|password| !password.is_empty());
    let (verifier, generated) =
        api.new_verifier(&browser.caller(), &name, chosen, ITERATIONS_DEFAULT).await?;
    // A new password must not lift the restriction to one client identifier.
    let client_id = match api.show_password(browser.caller(), name.clone()).await {
        Ok(stored) => stored.client_id,
        Err(error) if error.code() == ErrorCode::NotFound => String::new(),
        Err(error) => return Err(error.into()),
    };
    let v1::PasswordName { tenant, username } = name;
    let request = v1::SetPasswordRequest {
        tenant,
        username,
        device,
        verifier: Some((&verifier).into()),
        client_id,
        ..Default::default()
    };
    let done = api.set_password(browser.caller(), request).await?;
    let stored = done.password.unwrap_or_default();
    let password = generated.as_deref().unwrap_or("PASSWORD");
    let credential = ClientCredential::Password { username: &stored.username, password };
    let content = html! {
        section .issued {
            h2 { "Password for " (parts::device(&stored.tenant, &stored.device)) }
            @if generated.is_some() {
                p .warning { "Save this password now. It is not stored and will not be shown again." }
                div #password { (parts::command(password)) }
            } @else {
                p { "The password is set. In the command below, put it in place of " code { (password) } "." }
            }
            @if !stored.client_id.is_empty() { p { "It works only with the client identifier " code { (stored.client_id) } "." } }
            p { "Download the CA certificate with which the device verifies the broker:" }
            p .actions { (root) }
        }
        (step)
        (connect::instructions(&browser, &stored.tenant, &stored.device, credential, done.revision).await)
    };
    device_form::result(&browser, &headers, "Password set", content)
}
