//! Cluster settings, with a preview of the sessions that a value would cut.

use axum::response::Redirect;
use maud::{Markup, html};
use revoq_api::view::{Session, SessionList};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts};

/// The maximum number of clients listed in a preview.
const CLIENTS_SHOWN: u32 = 100;

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let settings = browser.settings().await?;
    let rows = settings.iter().map(|setting| {
        let value = html! {
            form .inline action={ "/settings/" (link::escaped(&setting.key)) } {
                input name="value" value=(setting.value) aria-label=(setting.key) maxlength="256";
                button { "Change" }
            }
        };
        let key = html! { code { (setting.key) } };
        [key, value, parts::cell(&setting.default), parts::prose(&setting.description)]
    });
    let content = parts::table("Settings", ["Setting", "Value", "Default", "Description"], rows);
    browser.page(MenuItem::Settings, "Settings", content)
}

#[derive(Deserialize)]
pub(super) struct SettingPreviewQuery {
    #[serde(default)]
    value: String,
}

/// Previews the effect of a value.
pub(super) async fn preview(
    browser: ConsoleSession,
    ConsolePathExtractor(key): ConsolePathExtractor<String>,
    ConsoleQueryExtractor(SettingPreviewQuery { value }): ConsoleQueryExtractor<SettingPreviewQuery>,
) -> HtmlResult {
    let message =
        v1::RehearseSettingRequest { key: key.clone(), value: value.trim().to_owned(), limit: CLIENTS_SHOWN };
    let cut = browser.api().rehearse_setting(browser.caller(), message).await?;
    let SessionList { total, missing, items: sessions } = cut.into();
    let content = html! {
        p #effect .lead {
            @match total {
                0 => "No sessions will be cut.",
                1 => "1 session will be cut.",
                _ => { (total) " sessions will be cut." }
            }
        }
        @if total > 0 { (render_sessions(&sessions, total)) }
        @if !missing.is_empty() { p .warning { "These broker nodes did not respond and may cut more sessions: " (missing.join(", ")) "." } }
        form .decide method="post" action="/settings" {
            input type="hidden" name="key" value=(key);
            input type="hidden" name="value" value=(value.trim());
            div .actions {
                button .danger[total > 0] autofocus { "Apply" }
                a .button href="/settings" { "Cancel" }
            }
        }
    };
    browser.page(
        MenuItem::Settings,
        &format!("Set {key} to {}?", if value.trim().is_empty() { "its default" } else { value.trim() }),
        content,
    )
}

fn render_sessions(sessions: &[Session], total: u64) -> Markup {
    let rows = sessions.iter().map(|session| {
        let device = session.device.as_ref();
        let device = html! { @if let Some(name) = device { (parts::device(&session.tenant, name)) } };
        [
            parts::cell(&session.client_id),
            device,
            parts::cell(&session.node_name),
            parts::cell(&session.address),
        ]
    });
    html! {
        (parts::table("Sessions that will be cut", ["Client", "Device", "Broker node", "Address"], rows))
        @if total > sessions.len() as u64 { p { "Showing the first " (sessions.len()) "." } }
    }
}

#[derive(Deserialize)]
pub(super) struct SettingForm {
    key: String,
    #[serde(default)]
    value: String,
}

pub(super) async fn set(
    browser: ConsoleSession,
    ConsoleFormExtractor(SettingForm { key, value }): ConsoleFormExtractor<SettingForm>,
) -> Result<Redirect, Problem> {
    let message = v1::SetSettingRequest { key, value: value.trim().to_owned(), before: None };
    let done = browser.api().set_setting(browser.caller(), message).await?;
    Ok(Redirect::to(&format!("/fences/{}", done.revision)))
}
