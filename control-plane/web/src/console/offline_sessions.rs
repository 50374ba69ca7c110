//! Lists the persistent sessions of offline clients, and removes a selection of them after a dry run.

use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::view::size;
use revoq_api::{AdminAction, ErrorCode, Total};
use revoq_proto::v1;
use serde::Deserialize;

use super::client::{self, ClientBacklog};
use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts, selection};

const TITLE: &str = "Offline sessions";
const NOT_IN_LOG: &str = "Sessions are stored on the broker nodes, which cannot list them.";
const SUBSCRIPTIONS_SHOWN: usize = 2;
/// One page of the list.
const SELECTED_MAX: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SessionsQuery {
    tenant: String,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<SessionsQuery>,
) -> HtmlResult {
    if !browser.uses_message_log().await? {
        return browser.page(MenuItem::OfflineSessions, TITLE, parts::empty(NOT_IN_LOG, ""));
    }
    let tenant = browser.tenant(&query.tenant);
    let name = tenant.parse().map_err(revoq_api::ApiError::from)?;
    let found = browser.api().offline_sessions(&browser.caller(), &name, &query.cursor).await?;
    let may_remove = browser.may(AdminAction::PurgeSession);
    let absence = match found.next_page_token.as_str() {
        "" => "No offline sessions.",
        _ => "No offline sessions so far. Select More to continue the search.",
    };
    let content = html! {
        p { "The cluster queues messages for these clients until they return or their sessions expire." }
        (parts::total(found.total.map_or(Total::AtLeast(found.sessions.len() as u64), Total::Exactly), "offline session"))
        @if found.sessions.is_empty() { (parts::empty(absence, "")) }
        @else if may_remove {
            form .selection method="post" action=(link::in_tenant("/sessions/remove", &tenant)) {
                (selection::select_all())
                (table(&found.sessions, true))
                (selection::action_bar(&html! { button { "Remove" } }))
            }
        }
        @else { (table(&found.sessions, false)) }
        (parts::more("/sessions", &[("tenant", &tenant)], &found.next_page_token))
    };
    browser.page(MenuItem::OfflineSessions, TITLE, content)
}

fn table(sessions: &[v1::KeptSession], is_selectable: bool) -> Html {
    let rows = sessions.iter().map(|one| {
        let backlog = ClientBacklog::new(None, Some(one)).unwrap_or_default();
        [
            html! { @if is_selectable { (selection::row_checkbox("session", &reference(one), &one.client_id)) } },
            parts::client(&one.tenant, &one.client_id),
            client::device(&one.tenant, &one.device),
            parts::time(one.away_ms.into()),
            if one.ends_ms == 0 { parts::cell("never") } else { parts::time(one.ends_ms.into()) },
            backlog.first_subscriptions(SUBSCRIPTIONS_SHOWN),
            html! { (backlog.queued()) @if one.bytes > 0 { span .hint { " (" (size(one.bytes)) ")" } } },
        ]
    });
    parts::table(
        TITLE,
        ["Select", "Client", "Device", "Offline since", "Expires", "Subscriptions", "Queued"],
        rows,
    )
}

/// Identifies a session in a form. Its number spares a newer session of the same client.
fn reference(session: &v1::KeptSession) -> String {
    format!("{}/{}/{}", session.session, link::escaped(&session.device), link::escaped(&session.client_id))
}

fn parse_reference(text: &str, tenant: &str, dry_run: bool) -> Option<v1::PurgeSessionRequest> {
    let decode = |part| Some(percent_encoding::percent_decode_str(part).decode_utf8().ok()?.into_owned());
    let [number, device, client_id] = text.split('/').collect::<Vec<_>>()[..] else { return None };
    Some(v1::PurgeSessionRequest {
        tenant: tenant.to_owned(),
        device: decode(device)?,
        client_id: decode(client_id)?,
        session: number.parse().ok()?,
        disconnect: false,
        dry_run,
    })
}

/// Shows the dry run, or removes the sessions of a confirmed one.
pub(super) async fn remove(
    browser: ConsoleSession,
    ConsoleFormExtractor(fields): ConsoleFormExtractor<Vec<(String, String)>>,
) -> HtmlResult {
    browser.require(AdminAction::PurgeSession)?;
    let tenant = browser.tenant(browser.selection());
    let dry_run = fields.iter().all(|(name, _)| name != "confirmed");
    let selected = fields.iter().filter(|(name, _)| name == "session");
    let requests: Option<Vec<_>> =
        selected.map(|(_, text)| parse_reference(text, &tenant, dry_run)).collect();
    let requests = requests.filter(|all| (1..=SELECTED_MAX).contains(&all.len()));
    let requests =
        requests.ok_or_else(|| Problem::invalid(format!("Select between 1 and {SELECTED_MAX} sessions.")))?;
    if !browser.uses_message_log().await? {
        return Err(Problem::new(StatusCode::CONFLICT, NOT_IN_LOG));
    }
    let (sessions, failures) = purge(&browser, requests).await;
    let count = parts::counted(sessions.len() as u64, "offline session");
    let at_least = if sessions.iter().any(|one| one.has_more) { "At least " } else { "" };
    let messages = parts::counted(sessions.iter().map(|one| one.messages).sum(), "queued message");
    let list = link::in_tenant("/sessions", &tenant);
    if !dry_run || sessions.is_empty() {
        let content = html! {
            p #done .why .on[parts::is_blank(&failures)] role="status" { "Removed " (count) ". " (at_least) (messages) " discarded." }
            (failures)
            p .actions { a .button href=(list) { "Back to the sessions" } }
        };
        return browser.page(MenuItem::OfflineSessions, TITLE, content);
    }
    let content = html! {
        p #effect .lead { (at_least) (messages) " will be discarded." }
        p { "This cannot be undone. The clients can connect again, and must then subscribe again." }
        (failures)
        form method="post" action=(link::in_tenant("/sessions/remove", &tenant)) {
            @for one in &sessions { input type="hidden" name="session" value=(reference(one)); }
            input type="hidden" name="confirmed" value="true";
            (parts::submit("Remove", true, &list))
        }
        (table(&sessions, false))
    };
    browser.page(MenuItem::OfflineSessions, &format!("Remove {count} in tenant {tenant}?"), content)
}

/// Returns the sessions for which the request succeeded, and a table of the others, if any.
async fn purge(
    browser: &ConsoleSession,
    requests: Vec<v1::PurgeSessionRequest>,
) -> (Vec<v1::KeptSession>, Html) {
    let mut sessions = Vec::new();
    let mut failures = Vec::new();
    let mut is_available = true;
    for request in requests {
        let client = parts::untrusted(&request.client_id);
        if !is_available {
            failures.push([client, parts::cell("Not attempted.")]);
            continue;
        }
        match browser.api().purge_session(browser.caller(), request).await {
            Ok(done) => sessions.extend(done.session),
            // With a message log, the only precondition is that the client is offline.
            Err(error) if error.code() == ErrorCode::FailedPrecondition => {
                failures.push([client, parts::cell("The client is connected, and is using the session.")]);
            }
            Err(error) => {
                let problem = Problem::from(error);
                is_available = problem.status != StatusCode::SERVICE_UNAVAILABLE;
                failures.push([client, parts::prose(&problem.text)]);
            }
        }
    }
    let failures = html! {
        @if !failures.is_empty() {
            p .warning { "These sessions are left out:" }
            (parts::table("Failures", ["Client", "Cause"], failures))
        }
    };
    (sessions, failures)
}
