//! Cluster settings, with a preview of the sessions that a value would cut.

use axum::response::Redirect;
use maud::{Markup, html};
use revoq_api::view::{Session, SessionList};
use revoq_credentials::{AnonymousClientPolicy, Settings};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts, setting_controls};

/// The maximum number of clients listed in a preview.
const CLIENTS_SHOWN: u32 = 100;

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let settings = browser.settings().await?;
    let rows = settings.iter().map(|setting| {
        let value = html! {
            @if browser.may_set(&setting.key) {
                form .inline action={ "/settings/" (link::escaped(&setting.key)) } {
                    (setting_controls::render(&setting.key, &setting.value))
                    button aria-label={ "Change " (setting.key) } { "Change" }
                }
            } @else { code { (setting.value) } }
            @if setting.value != setting.default { p .hint { "Default: " (setting.default) } }
        };
        [
            html! { code { (setting.key) } },
            value,
            html! { span .hint { (parts::prose(&setting.description)) } },
        ]
    });
    let content =
        html! { div .settings { (parts::table("Settings", ["Setting", "Value", "Description"], rows)) } };
    browser.page(MenuItem::Settings, "Settings", content)
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SettingPreviewQuery {
    value: String,
    unit: String,
    back: String,
}

/// Previews the effect of a value.
pub(super) async fn preview(
    browser: ConsoleSession,
    ConsolePathExtractor(key): ConsolePathExtractor<String>,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<SettingPreviewQuery>,
) -> HtmlResult {
    let value = setting_controls::submitted(&key, &query.value, &query.unit);
    let message = v1::RehearseSettingRequest { key: key.clone(), value: value.clone(), limit: CLIENTS_SHOWN };
    let (cut, cut_off) = crate::rehearsal::rehearse(browser.api(), browser.caller(), message).await?;
    let SessionList { total, missing, items: sessions } = cut;
    let warning = anonymous_warning(&browser.broker_settings().await?, &key, &value);
    let has_warning = warning.is_some() || !cut_off.is_empty();
    let settings = browser.settings().await?;
    let content = html! {
        @if let Some(setting) = settings.iter().find(|setting| setting.key == key) {
            p { (parts::prose(&setting.description)) " The current value is " code { (setting.value) } "." }
        }
        @if let Some(warning) = &warning { p #anonymous .problem role="alert" { (warning) } }
        p #effect .lead { @if total == 0 { "No sessions" } @else { (parts::counted(total, "session")) } " will be cut." }
        (parts::missing_nodes(&missing))
        (parts::warnings(&cut_off))
        @if browser.may_set(&key) {
            form .decide method="post" action="/settings" {
                input type="hidden" name="key" value=(key);
                input type="hidden" name="value" value=(value);
                input type="hidden" name="back" value=(query.back);
                div .actions {
                    button .primary .danger[total > 0 || has_warning] autofocus[!has_warning] { "Apply" }
                    a .button href=(local_path(&query.back).unwrap_or("/settings")) { "Cancel" }
                }
            }
        }
        @if total > 0 { (render_sessions(&sessions, total)) }
    };
    let title = format!("Set {key} to {}?", if value.is_empty() { "its default" } else { &value });
    browser.page(MenuItem::Settings, &title, content)
}

/// Warns if a value changes how clients authenticate, and anonymous clients are accepted afterwards.
fn anonymous_warning(current: &Settings, key: &str, value: &str) -> Option<Markup> {
    let mut proposed = current.clone();
    proposed.set(key, Some(value).filter(|value| !value.is_empty())).ok()?;
    let rules = |settings: &Settings| (settings.client_certificate, settings.anonymous);
    (proposed.admits_anonymous() && rules(&proposed) != rules(current)).then(|| html! {
        strong { "This admits anonymous clients." }
        " Anyone who can reach a broker node will be able to connect without a credential."
        @if proposed.anonymous == AnonymousClientPolicy::Unchecked { " Usernames and passwords will not be checked." }
        @if proposed.anonymous == current.anonymous {
            " To accept only clients with a credential, first "
            a href="/settings/anonymous?value=refuse" { "refuse anonymous clients" } "."
        }
    })
}

/// Accepts only a path of the console, so that a crafted link cannot redirect to another site.
fn local_path(address: &str) -> Option<&str> {
    let is_path = address.strip_prefix('/')?.starts_with(|c: char| c.is_ascii_lowercase());
    (is_path && address.bytes().all(|byte| byte.is_ascii_graphic())).then_some(address)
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
    /// The page to return to, instead of the fence.
    #[serde(default)]
    back: String,
}

pub(super) async fn set(
    browser: ConsoleSession,
    ConsoleFormExtractor(SettingForm { key, value, back }): ConsoleFormExtractor<SettingForm>,
) -> Result<Redirect, Problem> {
    let message = v1::SetSettingRequest { key, value: value.trim().to_owned(), before: None };
    let done = browser.api().set_setting(browser.caller(), message).await?;
    Ok(Redirect::to(local_path(&back).unwrap_or(&format!("/fences/{}", done.revision))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_that_admits_anonymous_clients_is_warned_about() {
        for (certificate, anonymous, key, value, expected) in [
            ("required", "allow", "client_certificate", "optional", true),
            ("required", "unchecked", "client_certificate", "off", true),
            ("optional", "refuse", "anonymous", "allow", true),
            ("off", "refuse", "anonymous", "", true),
            ("off", "allow", "anonymous", "unchecked", true),
            ("required", "refuse", "client_certificate", "off", false),
            ("required", "refuse", "anonymous", "allow", false),
            ("off", "allow", "lease", "9s", false),
        ] {
            let mut current = Settings::default();
            current.set("client_certificate", Some(certificate)).expect("valid");
            current.set("anonymous", Some(anonymous)).expect("valid");
            assert_eq!(
                anonymous_warning(&current, key, value).is_some(),
                expected,
                "{current:?}: {key}={value}"
            );
        }
    }

    #[test]
    fn only_console_paths_are_returned_to() {
        assert!(local_path("/values/default/a%20b").is_some());
        assert_eq!(
            ["", "//a.example", "/\\a.example", "https://a.example", "/a\nb"].map(local_path),
            [None; 5]
        );
    }
}
