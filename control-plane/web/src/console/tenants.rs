//! Tenants, with their usage and quotas.

use axum::response::Redirect;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{Reported, Tenant, UsageReport, size};
use revoq_credentials::State;
use revoq_proto::v1;
use serde::Deserialize;

use super::change::TransitionTargetKind;
use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, parts};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TenantsQuery {
    cursor: String,
}

#[derive(Deserialize)]
pub(super) struct TenantForm {
    name: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(TenantsQuery { cursor }): ConsoleQueryExtractor<TenantsQuery>,
) -> HtmlResult {
    let request = v1::ListUsageRequest { page_token: cursor, ..Default::default() };
    let (usage, all) = tokio::try_join!(
        browser.api().list_usage(browser.caller(), request),
        browser.api().list_tenants(browser.caller(), v1::ListTenantsRequest {}),
    )?;
    let all: Vec<_> = all.tenants.into_iter().map(Tenant::from).collect();
    let rows = usage.tenants.into_iter().map(UsageReport::from).filter_map(|report| {
        Some(row(&browser, &all.iter().find(|tenant| tenant.name == report.tenant)?.state, &report))
    });
    let heads = [
        "Tenant",
        "State",
        "Devices",
        "Connected",
        "Sessions",
        "Queued",
        "Retained",
        "Rate limits",
        "Change",
    ];
    let content = html! {
        @if browser.is_cluster_wide() && browser.may(AdminAction::CreateTenant) {
            form .filter method="post" action="/tenants" data-part="result" {
                label { "Name of a new tenant" input name="name" required maxlength="64" autocomplete="off"; }
                button .primary { "Create tenant" }
            }
            (parts::result())
        }
        (parts::missing_nodes(&usage.missing))
        (parts::listed(all.len(), true, "tenant"))
        (parts::table("Tenants", heads, rows))
        (parts::more("/tenants", &[], &usage.next_page_token))
    };
    browser.page(MenuItem::Tenants, "Tenants", content)
}

fn row(browser: &ConsoleSession, state: &Reported<State>, report: &UsageReport) -> [Html; 9] {
    let name = &report.tenant;
    let quota = |key: &str| report.quotas.get(key).copied();
    let rates = [
        quota("quota_message_rate").map(|rate| format!("{} messages/s", parts::grouped(rate))),
        quota("quota_byte_rate").map(|rate| format!("{}/s", size(rate))),
        quota("quota_change_rate").map(|rate| format!("{} changes/min", parts::grouped(rate))),
    ];
    [
        html! { a href=(link::in_tenant("/", name)) { (name) } },
        badge::state(state),
        usage(Some(report.devices), quota("quota_devices"), parts::grouped),
        parts::number(report.connections),
        usage(report.sessions, quota("quota_sessions"), parts::grouped),
        usage(report.queued_bytes, quota("quota_queue_bytes"), size),
        usage(report.retained_bytes, quota("quota_retained_bytes"), size),
        html! {
            @for rate in rates.iter().flatten() { div { (rate) } }
            @if rates.iter().all(Option::is_none) { span .hint { "none" } }
        },
        html! {
            @if browser.may_set("quota_devices") {
                a href=(link::in_tenant("/settings", name) + "#quota_byte_rate") { "Quotas" } " "
                (TransitionTargetKind::Tenant.suspension_link(browser, state, "", name))
            }
        },
    ]
}

/// Renders a figure against its quota. It is absent while the message log is unavailable.
fn usage(used: Option<u64>, quota: Option<u64>, format: fn(u64) -> String) -> Html {
    let Some(used) = used else { return html! { span .hint { "unknown" } } };
    html! {
        (format(used))
        @if let Some(quota) = quota {
            span .hint { " of " (format(quota)) }
            meter value=(used) max=(quota) high=(quota.saturating_sub(quota / 5)) optimum="0" aria-hidden="true" {}
        }
    }
}

pub(super) async fn create(
    browser: ConsoleSession,
    ConsoleFormExtractor(TenantForm { name }): ConsoleFormExtractor<TenantForm>,
) -> Result<Redirect, Problem> {
    let name = name.trim();
    browser.api().create_tenant(browser.caller(), v1::CreateTenantRequest { name: name.to_owned() }).await?;
    Ok(Redirect::to(&link::in_tenant("/tenants", name)))
}
