//! The connections and persistent sessions of one client identifier.

use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::{AdminAction, AuthenticatedCaller, InspectedClients};
use revoq_proto::v1;
use serde::Deserialize;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult, sentence};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, parts};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ClientQuery {
    tenant: String,
    id: String,
    cursor: String,
}

impl ClientQuery {
    /// Returns the caller, limited to exactly one tenant, because tenants can use the same identifiers.
    fn caller(&self, browser: &ConsoleSession) -> Result<AuthenticatedCaller, Problem> {
        if self.id.is_empty() {
            return Err(Problem::new(StatusCode::BAD_REQUEST, "Enter a client identifier."));
        }
        let own = browser.caller().default_tenant();
        Ok(browser.caller_in(if self.tenant.trim().is_empty() { own.as_str() } else { &self.tenant })?)
    }
}

/// A client's subscriptions and undelivered messages, on its broker node and in the message log together.
#[derive(Default)]
pub(super) struct ClientBacklog {
    /// The filter and QoS of the first subscriptions.
    subscriptions: Vec<(String, u32)>,
    subscriptions_count: u64,
    pub(super) queued: u64,
    has_more: bool,
    dropped: u64,
}

impl ClientBacklog {
    /// Returns `None` if neither source is known.
    pub(super) fn new(
        live: Option<&v1::SessionActivity>,
        stored: Option<&v1::KeptSession>,
    ) -> Option<ClientBacklog> {
        let mut backlog = stored.map(|stored| ClientBacklog {
            subscriptions: stored.subscriptions.iter().map(|of| (of.filter.clone(), of.qos)).collect(),
            subscriptions_count: stored.subscriptions_count.into(),
            queued: stored.messages,
            has_more: stored.has_more,
            dropped: stored.evicted + stored.rejected,
        });
        if let Some(live) = live {
            let backlog = backlog.get_or_insert_default();
            backlog.subscriptions = live.subscriptions.iter().map(|of| (of.filter.clone(), of.qos)).collect();
            backlog.subscriptions_count = live.subscriptions_count;
            // The node's queue can hold copies of messages in the log.
            backlog.queued = backlog.queued.max(live.queued);
            backlog.dropped += live.dropped;
        }
        backlog
    }

    /// Renders up to `limit` topic filters for a table cell, and counts the rest.
    pub(super) fn first_subscriptions(&self, limit: usize) -> Html {
        let shown = self.subscriptions.iter().take(limit);
        let more = self.subscriptions_count.saturating_sub(shown.len() as u64);
        html! {
            @for (filter, _) in shown { div { code { (parts::untrusted(filter)) } } }
            @if self.subscriptions_count == 0 { span .hint { "none" } }
            @if more > 0 { span .hint { (parts::grouped(more)) " more" } }
        }
    }

    pub(super) fn queued(&self) -> Html {
        html! { @if self.has_more { "over " } (parts::grouped(self.queued)) }
    }

    pub(super) fn dropped(&self) -> Html {
        html! { @if self.dropped == 0 { "0" } @else { (badge::word(Tone::Bad, &parts::grouped(self.dropped))) } }
    }
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<ClientQuery>,
) -> HtmlResult {
    let caller = query.caller(&browser)?;
    let (found, stored) =
        tokio::join!(browser.api().inspect_clients(&caller, &query.id), offline_sessions(&browser, &query));
    let found = found?;
    let content = html! {
        (gaps(&found))
        @match found.clients.first() {
            Some((session, _)) => div .actions { (disconnect_button(&browser, 0, session)) },
            None => p .why { "No client with this identifier is connected." },
        }
        @for (session, stored) in &found.clients { (connection(session, stored.as_ref())) }
        (stored.unwrap_or_else(|problem| problem.render_fragment()))
        @if found.clients.is_empty() || found.clients.iter().any(|(session, _)| session.device.is_empty()) {
            p { a href=(link::diagnosis(&query.tenant, &query.id)) { "Diagnose the anonymous client with this identifier" } }
        }
    };
    browser.page(MenuItem::Clients, &format!("Client {}", query.id), content)
}

fn connection(session: &v1::Session, stored: Option<&v1::KeptSession>) -> Html {
    let kind = session
        .activity
        .as_ref()
        .map_or("unknown", |of| if of.is_persistent { "persistent" } else { "clean" });
    html! {
        section {
            h2 { "Connected to " (session.node_name) }
            (parts::facts(&[
                ("Device", device(&session.tenant, &session.device)),
                ("Address", parts::cell(&session.address)),
                ("Protocol", html! { "MQTT " (session.protocol) ", " (session.transport) }),
                ("Session", parts::cell(kind)),
                ("Connected since", parts::time(session.connected_ms.into())),
            ]))
            (details(session.activity.as_ref(), stored))
        }
    }
}

async fn offline_sessions(browser: &ConsoleSession, query: &ClientQuery) -> Result<Html, Problem> {
    if !browser.uses_message_log().await? {
        return Ok(html! {});
    }
    let request = v1::ShowSessionsRequest {
        client_id: query.id.clone(),
        page_token: query.cursor.clone(),
        ..Default::default()
    };
    let found = browser.api().show_sessions(query.caller(browser)?, request).await?;
    Ok(html! {
        @for session in found.sessions.iter().filter(|session| session.node == 0) {
            section {
                h2 { "Offline persistent session" }
                (parts::facts(&[
                    ("Device", device(&session.tenant, &session.device)),
                    ("Offline since", parts::time(session.away_ms.into())),
                    ("Expires", if session.ends_ms == 0 { parts::cell("never") } else { parts::time(session.ends_ms.into()) }),
                ]))
                (details(None, Some(session)))
            }
        }
        @if !found.next_page_token.is_empty() { p { "Select More to continue the search for offline sessions." } }
        (parts::more("/client", &[("tenant", &query.tenant), ("id", &query.id)], &found.next_page_token))
    })
}

fn details(live: Option<&v1::SessionActivity>, stored: Option<&v1::KeptSession>) -> Html {
    let Some(backlog) = ClientBacklog::new(live, stored) else {
        return html! { p .warning { "The connection did not report its subscriptions in time. Reload to retry." } };
    };
    let mut facts = vec![("Queued messages", backlog.queued()), ("Dropped messages", backlog.dropped())];
    if let Some(stored) = stored.filter(|stored| stored.messages > 0) {
        facts.push(("Oldest message", parts::time(stored.oldest_ms.into())));
        facts.push(("Cause", parts::untrusted(&sentence(&stored.why))));
    }
    let rows = backlog
        .subscriptions
        .iter()
        .map(|(filter, qos)| [html! { code { (parts::untrusted(filter)) } }, parts::cell(qos)]);
    let shown = rows.len() as u64;
    let all = backlog.subscriptions_count;
    html! {
        (parts::facts(&facts))
        @if all == 0 { (parts::empty("This client has no subscriptions.", "")) }
        @else { (parts::table("Subscriptions", ["Subscription", "QoS"], rows)) }
        @if shown < all { p { "Showing " (shown) " of " (parts::counted(all, "subscription")) "." } }
    }
}

pub(super) fn device(tenant: &str, name: &str) -> Html {
    html! { @if name.is_empty() { span .hint { "anonymous" } } @else { (parts::device(tenant, name)) } }
}

/// Renders a link to a client's diagnosis, with its tenant if the viewer can see several.
pub(super) fn name(browser: &ConsoleSession, client: &v1::ClientName) -> Html {
    let v1::ClientName { tenant, device, client_id } = client;
    html! {
        @if browser.is_cluster_wide() { span .tenant { (tenant) "/" } }
        @if device.is_empty() { a href=(link::diagnosis(tenant, client_id)) { (parts::untrusted(client_id)) } " " span .hint { "anonymous" } }
        @else { (parts::device(tenant, device)) }
    }
}

/// Warns about the sources that did not respond.
pub(super) fn gaps(found: &InspectedClients) -> Html {
    html! {
        (parts::missing_nodes(&found.missing))
        (parts::missing_log(found.is_log_missing, "its queues"))
    }
}

/// Renders the button if the viewer may use it. `row` must be unique on the page.
pub(super) fn disconnect_button(browser: &ConsoleSession, row: usize, session: &v1::Session) -> Html {
    let v1::Session { tenant, client_id, .. } = session;
    let question = html! {
        "Every client with the identifier " strong { (parts::untrusted(client_id)) } " in tenant " (tenant) " will be disconnected. "
        "It can reconnect immediately. To prevent that, suspend its device."
    };
    let action = link::with("/client/disconnect", &[("tenant", tenant), ("id", client_id)]);
    html! {
        @if browser.may(AdminAction::DisconnectSessions) {
            (parts::confirm(&format!("disconnect-{row}"), "Disconnect", client_id, question, &action))
        }
    }
}

pub(super) async fn disconnect(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<ClientQuery>,
) -> HtmlResult {
    let request = v1::DisconnectSessionsRequest { selector: None, client_id: query.id.clone() };
    let ended = browser.api().disconnect_sessions(query.caller(&browser)?, request).await?;
    let count = ended.sessions.iter().map(|node| node.sessions).sum();
    let content = html! {
        p .why .on[ended.missing.is_empty()] role="status" { "Disconnected " (parts::counted(count, "client")) "." }
        (parts::missing_nodes(&ended.missing))
        p .actions { a .button href=(link::with("/clients", &[("tenant", &query.tenant)])) { "Back to the clients" } }
    };
    browser.page(MenuItem::Clients, &format!("Client {}", query.id), content)
}
