//! Cluster settings, with a preview of the sessions that a value would cut.

use axum::response::Redirect;
use maud::{Html, html};
use revoq_api::AuthenticatedCaller;
use revoq_api::view::{Session, SessionList};
use revoq_credentials::settings::{Setting, table};
use revoq_credentials::{AnonymousClientPolicy, Settings};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, fence, link, parts, remedy, setting_controls, tenant_switcher};

/// The maximum number of clients listed in a preview.
const CLIENTS_SHOWN: u32 = 100;

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let tenant = if browser.is_cluster_wide() { browser.selection() } else { Default::default() };
    let mut settings =
        browser.api().list_settings(browser.caller_in(tenant)?, v1::ListSettingsRequest {}).await?.settings;
    settings.retain(|setting| tenant.is_empty() || is_per_tenant(&setting.key));
    let rows = settings.iter().map(|setting| {
        let value = html! {
            @if browser.may_set(&setting.key) {
                form .inline action={ "/settings/" (link::escaped(&setting.key)) } {
                    (tenant_switcher::field(tenant))
                    (setting_controls::render(&setting.key, &setting.value))
                    button aria-label={ "Change " (setting.key) } { "Change" }
                }
            } @else { code { (setting.value) } }
            @if setting.value != setting.default { p .hint { "Default: " (setting.default) } }
        };
        [
            html! { code id=(setting.key) { (setting.key) } },
            value,
            html! { span .hint { (parts::prose(&setting.description)) } },
        ]
    });
    let content = html! {
        @if !tenant.is_empty() { p { "A value here overrides the " a href="/settings" { "cluster's setting" } " for this tenant only." } }
        div .settings { (parts::table("Settings", ["Setting", "Value", "Description"], rows)) }
    };
    let title =
        if tenant.is_empty() { "Settings".to_owned() } else { format!("Settings of tenant {tenant}") };
    browser.page(MenuItem::Settings, &title, content)
}

fn is_per_tenant(key: &str) -> bool {
    table::find(key).is_some_and(Setting::is_per_tenant)
}

/// Returns the caller that changes a setting: for the selected tenant, if it can have a value of its own.
fn caller_for(browser: &ConsoleSession, key: &str) -> AuthenticatedCaller {
    if is_per_tenant(key) { browser.scoped_caller() } else { browser.caller() }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SettingPreviewQuery {
    value: String,
    unit: String,
    /// The page to return to.
    back: String,
    /// The page that follows Apply instead, such as the preview of another setting.
    next: String,
}

/// Previews the effect of a value.
pub(super) async fn preview(
    browser: ConsoleSession,
    ConsolePathExtractor(key): ConsolePathExtractor<String>,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<SettingPreviewQuery>,
) -> HtmlResult {
    let value = setting_controls::submitted(&key, &query.value, &query.unit);
    let message = v1::RehearseSettingRequest { key: key.clone(), value: value.clone(), limit: CLIENTS_SHOWN };
    let caller = caller_for(&browser, &key);
    let tenant = caller.scope().map_or_default(ToString::to_string);
    let mut cut = browser.api().rehearse_setting(caller.clone(), message).await?;
    let cut_off = std::mem::take(&mut cut.warnings);
    let SessionList { total, missing, items: sessions } = cut.into();
    let warning = anonymous_warning(&browser.broker_settings().await?, &key, &value);
    let has_warning = warning.is_some() || !cut_off.is_empty();
    let settings = browser.api().list_settings(caller, v1::ListSettingsRequest {}).await?.settings;
    let list = link::in_tenant("/settings", &tenant);
    let content = html! {
        @if let Some(setting) = settings.iter().find(|setting| setting.key == key) {
            p { (parts::prose(&setting.description)) " The current value is " code { (setting.value) } "." }
        }
        p #scope { (scope_note(&key, &tenant)) }
        @if let Some(warning) = &warning { p #anonymous .problem role="alert" { (warning) } }
        p #effect .lead { @if total == 0 { "No sessions" } @else { (parts::counted(total, "session")) } " will be cut." }
        (parts::missing_nodes(&missing))
        (remedy::warnings(&browser, &tenant, &cut_off))
        @if browser.may_set(&key) {
            form .decide method="post" action=(list) {
                input type="hidden" name="key" value=(key);
                input type="hidden" name="value" value=(value);
                input type="hidden" name="back" value=(link::local_path(&query.next).unwrap_or(&query.back));
                (parts::submit("Apply", total > 0 || has_warning, link::local_path(&query.back).unwrap_or(&list)))
            }
        }
        @if total > 0 { (render_sessions(&sessions, total)) }
    };
    let scope = if tenant.is_empty() { String::new() } else { format!(" in tenant {tenant}") };
    let title = format!("Set {key} to {}{scope}?", if value.is_empty() { "its default" } else { &value });
    browser.page(MenuItem::Settings, &title, content)
}

/// States which tenants a change affects. `tenant` is empty for the cluster's value.
fn scope_note(key: &str, tenant: &str) -> Html {
    html! {
        "This change applies to "
        @if !tenant.is_empty() { strong { "tenant " (tenant) " only" } "." }
        @else if is_per_tenant(key) { strong { "all tenants" } " that have no value of their own." }
        @else { "the whole cluster, with " strong { "all tenants" } "." }
    }
}

/// Warns if a value changes how clients authenticate, and anonymous clients are accepted afterwards.
fn anonymous_warning(current: &Settings, key: &str, value: &str) -> Option<Html> {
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

fn render_sessions(sessions: &[Session], total: u64) -> Html {
    let rows = sessions.iter().map(|session| {
        let device = session.device.as_ref();
        let device =
            html! { @if let Some(name) = device { (parts::device_with_tenant(&session.tenant, name)) } };
        [
            parts::untrusted(&session.client_id),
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
    let caller = caller_for(&browser, &key);
    let message = v1::SetSettingRequest { key, value: value.trim().to_owned(), before: None };
    let done = browser.api().set_setting(caller, message).await?;
    Ok(Redirect::to(link::local_path(&back).unwrap_or(&fence::url(&browser, done.revision))))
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
}
