//! The overview page.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use revoq_api::AuthenticatedCaller;
use revoq_api::view::{AuditEntry, ClusterStatusView, Refusal, plural};
use revoq_credentials::{Event, Millis};
use revoq_proto::v1;

use super::layout::{MenuItem, page as render_page};
use super::response::{HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{Problem, WebConsoleState, audit, live, parts};

/// The number of refusals fetched per broker node.
const REFUSALS_FETCHED: u32 = 100;
const CHANGES_SHOWN: usize = 8;
const FENCES_MAX: usize = 20;

pub(super) async fn page(State(console): State<WebConsoleState>, browser: ConsoleSession) -> HtmlResult {
    let now = render_overview(&console, &browser.caller(), live::INITIAL_RENDER_TIMEOUT).await?;
    html_response(render_page(
        MenuItem::Overview,
        "Overview",
        &browser,
        html! { div data-live="/live/now" { (now) } },
    ))
}

pub(super) async fn live(State(console): State<WebConsoleState>, browser: ConsoleSession) -> Response {
    let (caller, of) = (browser.caller(), console.clone());
    live::stream_fragment(console, browser, move || {
        let (caller, console) = (caller.clone(), of.clone());
        async move { Ok((render_overview(&console, &caller, live::NO_TIMEOUT).await?, true)) }
    })
}

async fn render_overview(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    timeout: Duration,
) -> Result<Markup, Problem> {
    let is_bound = matches!(caller, AuthenticatedCaller::Administrator { tenant: Some(_), .. });
    let figures =
        async { if is_bound { own_sessions(console, caller).await } else { cluster(console, caller).await } };
    let refused = v1::ListRefusalsRequest { limit: REFUSALS_FETCHED };
    let refused = console.api.list_refusals(caller.clone(), refused);
    let (figures, refused, changes) = tokio::join!(
        live::with_timeout(timeout, figures),
        live::with_timeout(timeout, refused),
        console.api.latest_audit(caller, 0, CHANGES_SHOWN, ""),
    );
    let changes = changes?.entries;
    let changes = changes.into_iter().map(AuditEntry::from);
    let refusals = refused?.map(|all| all.refusals.into_iter().map(Refusal::from).collect::<Vec<_>>());
    Ok(html! {
        @match figures? {
            Some(figures) => (figures),
            None => p { "Loading the cluster status …" },
        }
        section {
            h2 { "Refused clients" }
            @match refusals {
                Some(refusals) => (causes(&refusals, console.api.now())),
                None => p { "Querying the broker nodes …" },
            }
        }
        section {
            h2 { "Latest changes" }
            (audit::entries(changes))
            p { a href="/audit" { "All changes" } }
        }
    })
}

/// Renders the session count for a caller that is limited to one tenant.
async fn own_sessions(console: &WebConsoleState, caller: &AuthenticatedCaller) -> Result<Markup, Problem> {
    let one = v1::ListSessionsRequest { limit: 1, ..Default::default() };
    let sessions = console.api.list_sessions(caller.clone(), one).await?;
    Ok(html! { ul .figures { (figure("/devices", sessions.total, "session")) } })
}

async fn cluster(console: &WebConsoleState, caller: &AuthenticatedCaller) -> Result<Markup, Problem> {
    let status = console.api.show_cluster(caller.clone(), v1::ClusterStatusRequest {});
    let status = ClusterStatusView::from(status.await?);
    let brokers = status.nodes.iter().filter(|node| node.kind == "broker");
    let serving = brokers.clone().filter(|node| node.status == "fresh").count();
    let sessions = brokers.clone().map(|node| node.sessions).sum();
    let running = console.api.running_fences(caller, FENCES_MAX)?;
    Ok(html! {
        @for warning in &status.warnings { p .warning { (parts::prose(&super::response::sentence(warning))) } }
        (parts::outages(&status))
        ul .figures {
            (figure("/devices", sessions, "session"))
            (figure("/devices", status.devices, "device"))
            li { a href="/nodes" { strong { (serving) " of " (brokers.count()) } " broker nodes serving" } }
            (figure("/credentials", status.denied, "denied credential"))
        }
        @if !running.is_empty() { (fences(&running)) }
    })
}

fn figure(address: &str, count: u64, noun: &str) -> Markup {
    let text = plural(count, noun);
    let noun = text.split_once(' ').map_or("", |(_, noun)| noun);
    html! { li { a href=(address) { strong { (parts::grouped(count)) } " " (noun) } } }
}

fn fences(running: &[Event]) -> Markup {
    html! {
        section {
            h2 { "Not effective everywhere yet" }
            ul {
                @for event in running {
                    li {
                        a href={ "/fences/" (event.revision) } { "Revision " (event.revision) }
                        ": " (event.action) " by " (event.actor)
                    }
                }
            }
        }
    }
}

fn causes(refusals: &[Refusal], now: Millis) -> Markup {
    let mut causes: BTreeMap<&str, (usize, &Refusal)> = BTreeMap::new();
    for refusal in refusals {
        let (count, latest) = causes.entry(&refusal.cause).or_insert((0, refusal));
        *count += 1;
        if refusal.time > latest.time {
            *latest = refusal;
        }
    }
    let mut causes: Vec<_> = causes.into_iter().collect();
    causes.sort_by_key(|(_, (_, latest))| Reverse(latest.time));
    let rows = causes.iter().map(|(cause, (count, latest))| {
        let who = match (&latest.tenant, &latest.device) {
            (Some(tenant), Some(device)) => parts::device(tenant, device),
            _ => parts::cell(latest.client_id.as_deref().unwrap_or(&latest.address)),
        };
        [parts::cell(cause), parts::cell(count), who, parts::cell(parts::ago(latest.time, now))]
    });
    match causes.is_empty() {
        true => parts::empty("No clients were refused recently.", ""),
        false => parts::table("Refused clients", ["Cause", "Clients", "Latest client", "When"], rows),
    }
}
