//! The audit log page, newest entries first.

use maud::{Html, html};
use revoq_api::view::AuditEntry;
use revoq_api::{AuditVerification, Total};
use serde::Deserialize;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{badge, link, parts, tenant_switcher};

const ROWS: usize = 50;
/// The maximum number of entries that the console verifies. `revoqctl audit verify` covers the whole log.
const VERIFIED_MAX: u64 = 100_000; // limit: console

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuditPageQuery {
    /// A substring of the actor, action or subject.
    text: String,
    before: u64,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(AuditPageQuery { text, before }): ConsoleQueryExtractor<AuditPageQuery>,
) -> HtmlResult {
    let caller = browser.scoped_caller();
    let stored = if text.trim().is_empty() { browser.api().count_audit(&caller).await? } else { None };
    let found = browser.api().latest_audit(&caller, before, ROWS, text.trim()).await?;
    let older = found.until.to_string();
    let shown = found.entries.iter().cloned().map(AuditEntry::from);
    let content = html! {
        form .filter {
            (tenant_switcher::field(browser.selection()))
            label { "Contains" input name="text" value=(text) maxlength="256"; }
            button { "Show" }
        }
        @match stored {
            Some(count) => (parts::total(Total::Exactly(count), "entry")),
            None => (parts::listed(found.entries.len(), before == 0 && found.until <= 1, "entry")),
        }
        @if found.entries.is_empty() && found.until > 1 {
            (parts::empty("No matching entries so far. Select Older to continue the search.", ""))
        }
        @else if found.entries.is_empty() { (parts::empty("No matching entries.", "")) }
        @else { (entries(&browser, shown)) }
        @if found.until > 1 { p { a .button href=(link::with("/audit", &[("tenant", browser.selection()), ("text", &text), ("before", &older)])) { "Older" } } }
        @if browser.is_cluster_wide() { p { a .button href="/audit/verify" { "Verify the log" } } }
    };
    browser.page(MenuItem::Audit, "Audit", content)
}

pub(super) fn entries(browser: &ConsoleSession, entries: impl Iterator<Item = AuditEntry>) -> Html {
    let rows = entries.map(|entry| {
        let action = html! {
            (entry.action) @if entry.is_refused() { " " (badge::word(Tone::Bad, "refused")) }
        };
        let what = html! {
            @if !entry.after.is_empty() {
                @if !entry.before.is_empty() { (parts::short(&entry.before)) " → " }
                (parts::short(&entry.after)) @if !entry.detail.is_empty() { ". " }
            }
            (parts::short(&entry.detail))
        };
        let revision = html! { a href=(super::fence::url(browser, entry.revision)) { (entry.revision) } };
        [parts::time(entry.time), parts::cell(&entry.actor), action, subject(&entry.subject), what, revision]
    });
    parts::table("Changes", ["Time", "Actor", "Action", "Subject", "What changed", "Revision"], rows)
}

/// Renders a subject, with a link if it names a device.
pub(super) fn subject(subject: &str) -> Html {
    let named =
        subject.split_once("device ").and_then(|(before, name)| Some((before, name.split_once('/')?)));
    html! {
        @match named {
            Some((before, (tenant, name))) => { (parts::short(before)) "device " (parts::device_with_tenant(tenant, name)) },
            None => (parts::short(subject)),
        }
    }
}

/// Verifies the hash chain of the newest entries.
pub(super) async fn verify(browser: ConsoleSession) -> HtmlResult {
    let verified = browser.api().verify_audit(&browser.caller(), VERIFIED_MAX).await?;
    let content = html! {
        @match verified {
            AuditVerification::Intact { entries, last, hash } => {
                p .why .on role="status" {
                    "The last " (parts::grouped(entries)) @if entries == 1 { " entry is" } @else { " entries are" }
                    " intact: none was modified, removed or reordered."
                }
                (parts::facts(&[
                    ("Last entry", html! { (last) }),
                    ("Hash", html! { code .text { (hex::encode(hash)) } }),
                ]))
                p { "Save this hash to prove later that the log up to this entry is unchanged. To verify the whole log, run:" }
                (parts::command("revoqctl audit verify"))
            },
            AuditVerification::Broken(fault) => p .problem role="alert" { (super::response::sentence(&fault)) },
        }
    };
    browser.page(MenuItem::Audit, "Verify the audit log", content)
}
