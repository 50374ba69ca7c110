//! The overview page.

use std::time::Duration;

use axum::response::Response;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{ArchiveStatus, AuditEntry, NodeState, UsageReport, plural, size, time_span};
use revoq_credentials::{Event, NodeKind};
use revoq_proto::v1;

use super::layout::MenuItem;
use super::response::HtmlResult;
use super::signed_in::ConsoleSession;
use super::{Problem, audit, findings, link, live, nodes, parts, refusals, remedy, traffic};

/// The number of refusals fetched per broker node.
const REFUSALS_FETCHED: u32 = 100;
const CHANGES_SHOWN: usize = 8;
const FENCES_MAX: usize = 20;

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let now = render_overview(&browser, live::INITIAL_RENDER_TIMEOUT).await?;
    let content = html! { div data-live=(link::in_tenant("/live/now", browser.selection())) { (now) } };
    browser.page(MenuItem::Overview, "Overview", content)
}

pub(super) async fn live(browser: ConsoleSession) -> Response {
    live::stream_fragment(browser, |browser| async move {
        Ok((render_overview(&browser, live::NO_TIMEOUT).await?, true))
    })
}

async fn render_overview(browser: &ConsoleSession, timeout: Duration) -> Result<Html, Problem> {
    let caller = browser.scoped_caller();
    let figures = async {
        if browser.may(AdminAction::ShowCluster) && browser.selected_tenant.is_none() {
            cluster(browser, timeout).await
        } else {
            one_tenant(browser, timeout).await
        }
    };
    let refused = v1::ListRefusalsRequest { limit: REFUSALS_FETCHED };
    let refused = browser.api().list_refusals(caller.clone(), refused);
    let (figures, refused, traffic, changes) = tokio::join!(
        live::with_timeout(timeout, figures),
        live::with_timeout(timeout, refused),
        live::with_timeout(timeout, browser.api().traffic(&caller)),
        browser.api().notable_changes(&caller, CHANGES_SHOWN),
    );
    let changes = changes?;
    Ok(html! {
        @match figures? {
            Some(figures) => (figures),
            None => p { "Loading the cluster status …" },
        }
        section #traffic {
            h2 { "Traffic" }
            @match traffic? {
                Some(traffic) => (traffic::charts(&traffic, browser.selection())),
                None => p { "Querying the broker nodes …" },
            }
        }
        section #refused {
            h2 { "Refused clients" }
            @match refused? {
                Some(all) => {
                    (refusals::table(browser, &all.refusals))
                    (parts::missing_nodes(&all.missing))
                },
                None => p { "Querying the broker nodes …" },
            }
        }
        section #changes {
            h2 { "Latest changes" }
            @if changes.is_empty() { (parts::empty("No recent changes.", "")) }
            @else { (audit::entries(browser, changes.into_iter().map(AuditEntry::from))) }
            p { a href=(link::in_tenant("/audit", browser.selection())) { "All changes" } }
        }
    })
}

/// Renders the figures of the selected tenant, or of the caller's own.
async fn one_tenant(browser: &ConsoleSession, timeout: Duration) -> Result<Html, Problem> {
    let request = v1::ListUsageRequest { tenant: browser.tenant(browser.selection()), ..Default::default() };
    let (usage, tile) =
        tokio::join!(browser.api().list_usage(browser.caller(), request), findings::tile(browser, timeout));
    let usage = usage?;
    let report = UsageReport::from(usage.tenants.into_iter().next().unwrap_or_default());
    let page = |path| link::in_tenant(path, browser.selection());
    Ok(html! {
        ul .figures {
            (figure(&page("/clients"), report.connections, "connected client"))
            (figure(&page("/devices"), report.devices, "device"))
            (tile)
            li { a href=(page("/tenants")) { strong { (report.queued_bytes.map_or("Unknown".to_owned(), size)) } " of queued messages" } }
        }
    })
}

async fn cluster(browser: &ConsoleSession, timeout: Duration) -> Result<Html, Problem> {
    let (status, tile) = tokio::join!(nodes::status(browser), findings::tile(browser, timeout));
    let (status, shedding) = status?;
    let brokers = status.nodes.iter().filter(|node| node.kind == NodeKind::Broker);
    let serving = brokers.clone().filter(|node| node.status == NodeState::Fresh).count();
    let sessions = brokers.clone().map(|node| node.sessions).sum();
    let running = browser.api().running_fences(&browser.caller(), FENCES_MAX)?;
    Ok(html! {
        @for warning in &status.warnings { p .warning { (remedy::advice(browser, &v1::ClientName::default(), &super::response::sentence(warning))) } }
        (parts::outages(&status))
        ul .figures {
            (figure("/clients", sessions, "connected client"))
            (figure("/devices", status.devices, "device"))
            (tile)
            li { a href="/nodes" { strong { (serving) " of " (brokers.count()) } " broker nodes serving" } }
            li { a href="/nodes" { strong .bad[!shedding.is_empty()] { (plural(shedding.len() as u64, "node")) } " shedding load" } }
            li { a href="/nodes#backup" { (backup_lag(status.archive.as_ref())) } }
            (figure("/credentials", status.denied, "denied credential"))
            @if let Some(devices) = status.expiry.iter().find(|of| of.kind == "device") {
                (figure("/expiring", devices.expiring, "expiring certificate"))
            }
        }
        @if status.devices == 0 && browser.may(AdminAction::CreateDevice) {
            p .empty { "No devices yet. " a href="/new-device" { "Add your first device" } " to get started." }
        }
        @if !running.is_empty() { (fences(browser, &running)) }
    })
}

fn backup_lag(archive: Option<&ArchiveStatus>) -> Html {
    let Some(archive) = archive else { return html! { strong { "Off" } " continuous backup" } };
    // Without a revision, a lag of 0 means that the leader has not reported.
    let lag = archive.revision.map_or_else(|| "Unknown".to_owned(), |_| time_span(archive.lag_ms));
    let is_failing = archive.error.is_some();
    html! { strong .bad[is_failing] { (lag) } " backup lag" @if is_failing { ", failing" } }
}

fn figure(address: &str, count: u64, noun: &str) -> Html {
    let text = plural(count, noun);
    let noun = text.split_once(' ').map_or("", |(_, noun)| noun);
    html! { li { a href=(address) { strong { (parts::grouped(count)) } " " (noun) } } }
}

fn fences(browser: &ConsoleSession, running: &[Event]) -> Html {
    html! {
        section {
            h2 { "Not effective everywhere yet" }
            ul {
                @for event in running {
                    li {
                        a href=(super::fence::url(browser, event.revision.0)) { "Revision " (event.revision) }
                        ": " (event.action) " by " (event.actor)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_absent_unknown_or_failing_does_not_look_current() {
        for (location, revision, lag_ms, error, expected) in [
            ("", 0, 0, "", ">Off<"),
            ("/backup", 0, 0, "", ">Unknown<"),
            ("/backup", 7, 90_000, "full", ">1m 30s</strong> backup lag, failing"),
        ] {
            let location = location.to_owned();
            let error = error.to_owned();
            let archive =
                ArchiveStatus::new(v1::ArchiveStatus { location, revision, lag_ms, error, base_time_ms: 0 });
            let shown = backup_lag(archive.as_ref()).into_string();
            assert!(shown.contains(expected), "{shown}");
        }
    }
}
