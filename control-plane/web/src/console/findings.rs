//! Findings, each with its evidence and actions.

use std::collections::BTreeSet;
use std::time::Duration;

use maud::{Html, html};
use revoq_api::view::{FINDINGS_MAX, findings_by_cause, select_findings};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::DeviceName;
use revoq_proto::diagnostics::{ALL_FINDING_KINDS, UNRECORDED_CERTIFICATE};
use revoq_proto::v1;
use serde::Deserialize;

use super::change::{CredentialTransitionKind, TransitionTargetKind};
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult, sentence};
use super::signed_in::ConsoleSession;
use super::{client, dismissal, link, live, parts, tenant_switcher};

const CAUSES_SHOWN: usize = 100;
const TILE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FindingsQuery {
    tenant: String,
    kind: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<FindingsQuery>,
) -> HtmlResult {
    let request = v1::ListFindingsRequest { tenant: query.tenant.trim().to_owned(), limit: FINDINGS_MAX };
    let found = browser.api().list_findings(browser.caller(), request).await?;
    let mut kinds = BTreeSet::from_iter(ALL_FINDING_KINDS.iter().map(ToString::to_string));
    kinds.extend(found.findings.iter().map(|finding| finding.kind.clone()));
    let found = select_findings(found, &query.kind, FINDINGS_MAX);
    let causes = findings_by_cause(&found.findings);
    let has_more = found.has_more || causes.len() > CAUSES_SHOWN;
    let content = html! {
        p { "These clients may be cloned or misconfigured. A finding never suspends a device by itself." }
        form .filter {
            (tenant_switcher::field(&query.tenant))
            label { "Kind" select name="kind" {
                option value="" { "All" }
                @for kind in &kinds { option value=(kind) selected[*kind == query.kind] { (title(kind)) } }
            } }
            button { "Show" }
        }
        (parts::missing_nodes(&found.missing))
        (parts::listed(causes.len(), !found.has_more, "finding"))
        @if causes.is_empty() { (parts::empty("No findings in the last 24 hours.", "")) }
        @if has_more { p { "There are more findings. The gravest are shown." } }
        @for (first, others) in causes.iter().take(CAUSES_SHOWN) {
            (card(&browser, first))
            @if !others.is_empty() {
                details {
                    summary { "The same cause affects " (parts::counted(others.len() as u64, "other client")) }
                    ul { @for other in others { li { (client::name(&browser, other)) } } }
                }
            }
        }
    };
    browser.page(MenuItem::Findings, "Findings", content)
}

/// Renders the overview's count of findings. It leaves the other figures half of their `timeout`.
pub(super) async fn tile(browser: &ConsoleSession, timeout: Duration) -> Html {
    let request = v1::ListFindingsRequest { tenant: browser.selection().to_owned(), limit: FINDINGS_MAX };
    let list = link::in_tenant("/findings", browser.selection());
    let found = browser.api().list_findings(browser.caller(), request);
    let Ok(Some(found)) = live::with_timeout(TILE_TIMEOUT.min(timeout / 2), found).await else {
        return html! { li { a href=(list) { strong { "Unknown" } " findings" } } };
    };
    let count = findings_by_cause(&found.findings).len() as u64;
    let gravest = found.findings.first().and_then(|finding| match finding.kind.as_str() {
        UNRECORDED_CERTIFICATE => Some(", with a stolen CA key"),
        "cloned_credential" => Some(", with a cloned credential"),
        _ => None,
    });
    let noun = if count == 1 { " finding" } else { " findings" };
    html! {
        li { a href=(list) {
            strong .bad[gravest.is_some()] { (parts::grouped(count)) @if found.has_more { "+" } }
            (noun) (gravest.unwrap_or_default())
        } }
    }
}

fn title(kind: &str) -> String {
    let words = kind.replace("client_id", "client identifier").replace('_', " ");
    sentence(&words).trim_end_matches('.').to_owned()
}

/// Returns the devices of a tenant that have a finding, and whether those are all.
pub(super) async fn devices(
    browser: &ConsoleSession,
    tenant: &str,
) -> Result<(Vec<DeviceName>, bool), ApiError> {
    let request = v1::ListFindingsRequest { tenant: tenant.to_owned(), limit: FINDINGS_MAX };
    let found = browser.api().list_findings(browser.caller(), request).await?;
    let names: BTreeSet<_> =
        found.findings.iter().filter_map(|one| one.client.as_ref()?.device.parse().ok()).collect();
    Ok((Vec::from_iter(names), !found.has_more && found.missing.is_empty()))
}

pub(super) fn card(browser: &ConsoleSession, finding: &v1::Finding) -> Html {
    let Some(name) = &finding.client else { return html! {} };
    let tenant = &name.tenant;
    let device = &name.device;
    let target = TransitionTargetKind::Device;
    let may_suspend = !finding.suspend_command.is_empty() && target.is_changeable_by(browser);
    let may_mark = !device.is_empty() && browser.may(AdminAction::SetLabels);
    html! {
        div .warning .finding {
            p { strong { (title(&finding.kind)) ": " } (client::name(browser, name)) }
            p { (parts::prose(&finding.evidence)) }
            (next_step(&finding.next_step))
            p .hint { "First seen " (parts::time(finding.first_ms.into())) ", last seen " (parts::time(finding.last_ms.into())) "." }
            @if may_suspend || may_mark {
                div .actions {
                    @if may_suspend { a .button href=(target.preview_url(CredentialTransitionKind::Suspend, tenant, device)) { "Suspend" } }
                    @if may_mark { (dismissal::buttons(tenant, device, &finding.kind)) }
                }
            }
        }
    }
}

pub(super) fn next_step(text: &str) -> Html {
    html! { @if !text.is_empty() { p { strong { "Next step: " } (parts::prose(text)) } } }
}
