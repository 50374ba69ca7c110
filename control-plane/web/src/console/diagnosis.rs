//! The diagnosis of a device or an anonymous client.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::time_span;
use revoq_credentials::Millis;
use revoq_proto::v1;
use serde::Deserialize;

use super::client::ClientBacklog;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{findings, link, parts, remedy};

/// The maximum number of subscriptions in a table cell.
const SUBSCRIPTIONS_SHOWN: usize = 10;
/// The names of the two periods that counters cover.
pub(super) const RECENT: &str = "Last 5 to 10 minutes";
pub(super) const TOTAL: &str = "All recorded";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DiagnosisQuery {
    tenant: String,
    id: String,
}

pub(super) async fn anonymous_page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(DiagnosisQuery { tenant, id }): ConsoleQueryExtractor<DiagnosisQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&tenant);
    let title = format!("Anonymous client {id}");
    let trace = link::trace(&tenant, "client_id", &id);
    let request = v1::DiagnoseRequest { tenant, client_id: id, ..Default::default() };
    let found = browser.api().diagnose(browser.caller(), request).await?;
    let device = found.client.as_ref().filter(|client| !client.device.is_empty());
    let title = device.map_or(title, |client| format!("Device {}", client.device));
    let content = html! {
        (summary(&browser, &found))
        @if browser.may(AdminAction::Trace) { p .actions { a .button href=(trace) { "Live trace" } } }
        (details(&browser, &found))
    };
    browser.page(MenuItem::Clients, &title, content)
}

/// Renders the status, the findings and the other problems.
pub(super) fn summary(browser: &ConsoleSession, found: &v1::Diagnosis) -> Html {
    let others = found.problems.iter().filter(|problem| !is_in_findings(problem, &found.findings));
    let client = found.client.clone().unwrap_or_default();
    html! {
        p .why .on[found.is_connected] role="status" { (parts::prose(&found.status)) }
        (parts::missing_nodes(&found.missing))
        (parts::missing_log(found.is_log_missing, "persistent sessions and older disconnects"))
        @for problem in others {
            div .warning {
                @if problem.typed_cause != found.typed_cause { p { (parts::prose(&problem.cause)) } }
                p { strong { "Next step: " } (remedy::advice(browser, &client, &problem.next_step)) }
            }
        }
        @for finding in &found.findings { (findings::card(browser, finding)) }
    }
}

/// Returns whether a problem is one of the findings, or the denial that one of them quotes.
fn is_in_findings(problem: &v1::ClientProblem, findings: &[v1::Finding]) -> bool {
    let Some(cause) = &problem.typed_cause else { return false };
    findings.iter().any(|finding| finding.kind == cause.code || finding.typed_cause.as_ref() == Some(cause))
}

/// Renders the connections, persistent sessions, history, traffic and limits.
pub(super) fn details(browser: &ConsoleSession, found: &v1::Diagnosis) -> Html {
    let periods = [(RECENT, &found.recent), (TOTAL, &found.total)];
    let periods =
        periods.into_iter().filter_map(|(name, counters)| Some((parts::cell(name), counters.as_ref()?)));
    let has_traffic = found.total.as_ref().is_some_and(|total| *total != v1::ClientCounters::default());
    html! {
        @if let Some(last) = &found.last_disconnect {
            (parts::facts(&[("Last disconnect", parts::time(last.time_ms.into())), ("Reason", reason(&last.reason, &last.detail))]))
        }
        @if !found.connections.is_empty() { section { h2 { "Connections" } (connections(found)) } }
        @if !found.persistent_sessions.is_empty() { section { h2 { "Persistent sessions" } (persistent_sessions(&found.persistent_sessions)) } }
        @if !found.history.is_empty() { section { h2 { "History" } (history(browser, found)) } }
        @if has_traffic { section { h2 { "Traffic" } (traffic("Period", periods)) } }
        @if !found.limits.is_empty() { section { h2 { "Limits" } pre { code { (found.limits.join("\n")) } } } }
    }
}

/// Renders a reason such as `keep_alive_timeout` as words, with its detail.
pub(super) fn reason(reason: &str, detail: &str) -> Html {
    html! { (reason.replace('_', " ")) @if !detail.is_empty() { " (" (parts::prose(detail)) ")" } }
}

/// Renders a table of counters. `subject` is the heading of its first column.
pub(super) fn traffic<'a>(subject: &str, rows: impl Iterator<Item = (Html, &'a v1::ClientCounters)>) -> Html {
    let rows = rows.map(|(name, of)| {
        let [published, delivered, bytes, connects, refusals, denials, dropped] =
            [of.published, of.delivered, of.bytes, of.connects, of.refusals, of.denials, of.dropped]
                .map(parts::number);
        [name, published, delivered, bytes, connects, refusals, denials, dropped]
    });
    let heads = [subject, "Published", "Delivered", "Bytes", "Connects", "Refusals", "Denials", "Dropped"];
    parts::table("Traffic", heads, rows)
}

fn connections(found: &v1::Diagnosis) -> Html {
    let ago = |time_ms: u64| parts::cell(parts::ago(time_ms.into(), Millis(found.time_ms)));
    let rows = found.connections.iter().filter_map(|connection| {
        let session = connection.session.as_ref()?;
        let stored = found
            .persistent_sessions
            .iter()
            .find(|of| of.client_id == session.client_id && of.node == session.node);
        let [subscriptions, queued, dropped] = backlog(session.activity.as_ref(), stored);
        Some([
            parts::client(&session.tenant, &session.client_id),
            parts::cell(&session.node_name),
            html! { (session.address) div .hint { "MQTT " (session.protocol) ", " (session.transport) } },
            ago(session.connected_ms),
            ago(connection.last_received_ms),
            subscriptions,
            queued,
            dropped,
        ])
    });
    let heads = [
        "Client",
        "Broker node",
        "Address",
        "Connected",
        "Last packet",
        "Subscriptions",
        "Queued",
        "Dropped",
    ];
    let shown = found.connections.len() as u64;
    let all = found.connections_count;
    html! {
        (parts::table("Connections", heads, rows))
        @if shown < all { p { "Showing the newest " (shown) " of " (parts::counted(all, "connection")) "." } }
    }
}

fn persistent_sessions(sessions: &[v1::KeptSession]) -> Html {
    let rows = sessions.iter().map(|session| {
        let [subscriptions, queued, dropped] = backlog(None, Some(session));
        [
            parts::client(&session.tenant, &session.client_id),
            parts::optional((session.node == 0).then(|| parts::time(session.away_ms.into()))),
            parts::time(session.ends_ms.into()),
            subscriptions,
            html! { (queued) @if session.messages > 0 { div .hint { (parts::untrusted(&session.why)) } } },
            dropped,
        ]
    });
    let heads = ["Client", "Offline since", "Expires", "Subscriptions", "Queued", "Dropped"];
    parts::table("Persistent sessions", heads, rows)
}

/// Renders the cells for subscriptions, queued messages and dropped messages.
fn backlog(live: Option<&v1::SessionActivity>, stored: Option<&v1::KeptSession>) -> [Html; 3] {
    match ClientBacklog::new(live, stored) {
        Some(known) => [known.first_subscriptions(SUBSCRIPTIONS_SHOWN), known.queued(), known.dropped()],
        None => ["unknown"; 3].map(parts::cell),
    }
}

fn history(browser: &ConsoleSession, found: &v1::Diagnosis) -> Html {
    let now = Millis(found.time_ms);
    let client = found.client.clone().unwrap_or_default();
    let rows = found.history.iter().map(|event| {
        // A refusal's cause is prose, and can contain a command or the name of a setting.
        let cause = html! {
            @if event.kind == "refused" { (remedy::advice(browser, &client, &event.reason)) }
            @else { (event.reason.replace('_', " ")) }
            @if !event.topic.is_empty() { " " code { (parts::untrusted(&event.topic)) } }
            @if !event.detail.is_empty() { div .hint { (remedy::advice(browser, &client, &event.detail)) } }
        };
        [
            parts::time(event.last_ms.into()),
            html! { (event.kind) @if event.duration_ms > 0 { div .hint { "after " (time_span(event.duration_ms)) } } },
            cause,
            html! { (parts::grouped(event.count)) @if event.count > 1 { div .hint { "first " (parts::ago(event.first_ms.into(), now)) } } },
            parts::untrusted(&event.client_id),
            parts::cell(&event.address),
            parts::cell(&event.node_name),
        ]
    });
    parts::table("History", ["Latest", "Event", "Cause", "Count", "Client", "Address", "Broker node"], rows)
}
