//! The cluster settings that a kind of credential needs.

use std::time::Duration;

use futures_util::StreamExt as _;
use maud::{Html, html};
use revoq_api::view::Fence;
use revoq_proto::v1;

use super::signed_in::ConsoleSession;
use super::{Problem, fence, link};

/// How long a response waits for broker nodes to confirm a change.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

fn is(settings: &[v1::Setting], key: &str, value: &str) -> bool {
    settings.iter().any(|setting| setting.key == key && setting.value == value)
}

/// Renders the step that is needed before a client can connect with only a token or password, if any.
///
/// The step returns to `back`. If that is empty, it opens a new tab, so that a secret on the page is not lost.
pub(super) async fn for_tokens(browser: &ConsoleSession, back: &str) -> Result<Html, Problem> {
    let settings = browser.settings().await?;
    // Leaving `unchecked` can lock out existing clients, so that change gets its own preview.
    if is(&settings, "anonymous", "unchecked") {
        let cause = "This cluster does not check tokens or passwords.";
        return Ok(notice(browser, cause, "anonymous", "refuse"));
    }
    if !is(&settings, "client_certificate", "required") {
        return Ok(html! {});
    }
    let mut preview = link::with("/settings/client_certificate", &[("value", "optional"), ("back", back)]);
    // This order never admits anonymous clients.
    if !is(&settings, "anonymous", "refuse") {
        preview =
            link::with("/settings/anonymous", &[("value", "refuse"), ("next", &preview), ("back", back)]);
    }
    Ok(html! {
        div .prerequisite .warning {
            p { strong { "This cluster requires a client certificate, so a token or password alone is rejected." } }
            p {
                "They need " @if !is(&settings, "anonymous", "refuse") { code { "anonymous = refuse" } " and " }
                code { "client_certificate = optional" } ", for " strong { "all tenants" } ". Devices of every tenant can then connect with only "
                "a token or password. Clients without a credential are still rejected."
            }
            @if browser.may_set("client_certificate") {
                p .actions {
                    a .button href=(preview) target=[back.is_empty().then_some("_blank")] { "Accept tokens and passwords" }
                    span .hint { "You preview each change before it is applied." }
                }
            } @else {
                p { "Ask a cluster administrator to make that change." }
            }
        }
    })
}

/// Renders the button that previews `message_access = allow` for one tenant, and then returns to `back`.
pub(super) fn enable_message_access(browser: &ConsoleSession, tenant: &str, back: &str) -> Html {
    let preview =
        link::with("/settings/message_access", &[("value", "allow"), ("tenant", tenant), ("back", back)]);
    html! {
        @if browser.may_set("message_access") {
            p .actions {
                a .button .primary href=(preview) { "Enable message access" }
                span .hint { "for tenant " strong { (tenant) } " only, after a preview" }
            }
        }
    }
}

/// Renders the step that is needed before a client can connect with a certificate, if any.
pub(super) async fn for_certificates(browser: &ConsoleSession) -> Result<Html, Problem> {
    let is_off = is(&browser.settings().await?, "client_certificate", "off");
    let cause = "This cluster does not ask clients for certificates.";
    Ok(html! { @if is_off { (notice(browser, cause, "client_certificate", "optional")) } })
}

fn notice(browser: &ConsoleSession, cause: &str, key: &str, value: &str) -> Html {
    html! { p .prerequisite .warning { (step(browser, cause, key, value, &[])) } }
}

/// Renders why a setting must change, and a link to its preview with further parameters.
fn step(browser: &ConsoleSession, cause: &str, key: &str, value: &str, more: &[(&str, &str)]) -> Html {
    let preview = link::with(&format!("/settings/{key}"), &[&[("value", value)], more].concat());
    html! {
            strong { (cause) } " "
            @if browser.may_set(key) {
                a href=(preview) { "Set " (key) " to " (value) } " first."
            } @else {
                "Ask a cluster administrator to set " code { (key) " = " (value) } "."
            }
    }
}

/// Renders the steps that are needed before a webhook or bridge of a tenant can work. Each returns to `back`.
pub(super) async fn for_forwarding(
    browser: &ConsoleSession,
    tenant: &str,
    back: &str,
) -> Result<Html, Problem> {
    let settings =
        browser.api().list_settings(browser.caller_in(tenant)?, v1::ListSettingsRequest {}).await?.settings;
    let needs = [
        ("sessions", "replicated", "Forwarding needs the message log."),
        ("message_access", "allow", "This tenant's messages may not be read or forwarded."),
    ];
    Ok(html! {
        @for (key, value, cause) in needs {
            @if !is(&settings, key, value) {
                p .warning { (step(browser, cause, key, value, &[("tenant", tenant), ("back", back)])) }
            }
        }
        (for_outbound(browser, back).await?)
    })
}

/// Renders the step that is needed before replicas can contact any server, if any. It returns to `back`.
pub(super) async fn for_outbound(browser: &ConsoleSession, back: &str) -> Result<Html, Problem> {
    let is_closed = is(&browser.settings().await?, "outbound_allow", "none");
    Ok(html! {
        @if is_closed && browser.may_set("outbound_allow") {
            div .warning {
                p { strong { "The cluster may not contact any server yet." } " Enter IP addresses, networks, or " code { "public" } " for the internet." }
                form .filter action="/settings/outbound_allow" {
                    input type="hidden" name="back" value=(back);
                    label { "Allowed addresses" input name="value" required placeholder="10.0.0.0/8, public"; }
                    button { "Allow" }
                }
            }
        }
    })
}

/// Waits briefly until every broker node has applied a change. Renders a warning if one has not.
pub(super) async fn await_fence(browser: &ConsoleSession, revision: u64) -> Html {
    let completion = async {
        let mut updates = browser.api().fence(browser.caller(), v1::FenceRequest { revision }).await.ok()?;
        while !Fence::from(updates.next().await?.ok()?).effective {}
        Some(())
    };
    let is_complete = tokio::time::timeout(FENCE_TIMEOUT, completion).await == Ok(Some(()));
    html! {
        @if !is_complete {
            p .warning { "Not every broker node has " a href=(fence::url(browser, revision)) target="_blank" { "confirmed this change" } " yet." }
        }
    }
}
