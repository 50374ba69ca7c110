//! Serves administrators' session queries from the registry. Sessions of offline clients are only counted.

use std::collections::HashSet;
use std::sync::Arc;

use revoq_credentials::{Fingerprint, Principal, RevokedSerial, SecretKind, TransportCredential, View};
use revoq_mqtt::{ClientId, Version};
use revoq_proto::v1;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use v1::broker_message::{Message, SessionsReply};
use v1::control_message::{Action, SessionsQuery};
use v1::session_filter::{Filter, Fingerprints};

use super::{WatchContext, inspection};
use crate::gate::DisconnectCause;
use crate::history::RefusedClient;
use crate::registry::ConnectionEntry;
use crate::sessions::{OfflineSession, OfflineSessionTotals};

/// The maximum number of sessions per reply. At about 150 bytes each, this is far below the message size
/// limit.
const SESSIONS_MAX: usize = 500;

/// Responds to one query. Runs on the worker runtime, because a long list is not urgent.
pub(super) async fn respond(
    context: Arc<WatchContext>,
    query: SessionsQuery,
    out: mpsc::Sender<v1::BrokerMessage>,
) {
    let filter = query.filter.as_ref().and_then(|filter| filter.filter.as_ref());
    // No client ID has U+0000 [MQTT-1.5.4-2]. Without a reply, the replica reports this node as missing.
    if matches!(filter, Some(Filter::TenantClient(wanted)) if wanted.client_id.contains('\0')) {
        return;
    }
    if let Some(reply) = single_reply(&context, &query, filter).await {
        // The stream may have closed.
        let _ = out.send(v1::BrokerMessage { message: Some(Message::Sessions(reply)) }).await;
        return;
    }
    let mut found = match filter {
        Some(Filter::TopicMap(map)) => {
            let of_tenant = find(&context, Some(&Filter::Tenant(map.tenant.clone())));
            inspection::subscribed_below(of_tenant, &map.theirs).await
        }
        _ => find(&context, filter),
    };
    let offline = match query.action() {
        Action::Count => count_offline(&context, filter),
        _ => OfflineSessionTotals::default(),
    };
    let mut count = match query.action() {
        Action::Disconnect => found.iter().filter(|entry| disconnect(&context, entry)).count(),
        _ => found.len(),
    };
    if let Some(page) = query.page.clone() {
        let Some(selected) = select_page(&context, found, page, query.limit as usize).await else { return };
        (found, count) = selected;
    }
    let listed = match query.action() {
        Action::List => found.len().min(usize::try_from(query.limit).unwrap_or(usize::MAX)),
        _ => 0,
    };
    let mut rest = &found[..listed];
    loop {
        let (now, later) = rest.split_at(rest.len().min(SESSIONS_MAX));
        rest = later;
        let reply = SessionsReply {
            query: query.query,
            count: count as u64,
            sessions: now.iter().map(|entry| describe(&context, entry)).collect(),
            more: !rest.is_empty(),
            away: offline.sessions,
            waiting: offline.messages,
            is_paged: query.page.is_some(),
            ..SessionsReply::default()
        };
        let message = v1::BrokerMessage { message: Some(Message::Sessions(reply)) };
        // If the stream has closed, nobody is waiting for the rest.
        if out.send(message).await.is_err() || rest.is_empty() {
            return;
        }
    }
}

/// Returns the reply to an action that needs only one message, and `None` for the other actions.
async fn single_reply(
    context: &Arc<WatchContext>,
    query: &SessionsQuery,
    filter: Option<&Filter>,
) -> Option<SessionsReply> {
    let mut reply = SessionsReply { query: query.query, ..SessionsReply::default() };
    let limit = query.limit as usize;
    match (query.action(), filter) {
        (Action::Listeners, _) => {
            reply.listeners = context.listeners.describe();
            reply.token_patterns =
                context.access.history.token_patterns.load().iter().map(ToString::to_string).collect();
        }
        (Action::Traffic, Some(Filter::Tenant(tenant))) => {
            reply.traffic = context.router.traffic.samples(Some(tenant));
        }
        (Action::Traffic, _) => reply.traffic = context.router.traffic.samples(None),
        (Action::Inspect, _) => {
            let page = query.page.clone().unwrap_or_else(|| v1::SessionPageQuery {
                order: v1::SessionOrder::Queue.into(),
                ..Default::default()
            });
            let (found, count) = select_page(context, find(context, filter), page, limit).await?;
            reply.count = count as u64;
            reply.is_paged = true;
            for (entry, activity) in
                inspection::slowest(&context.access.history, &found, limit.min(SESSIONS_MAX)).await
            {
                reply.sessions.push(v1::Session { activity, ..describe(context, entry) });
            }
        }
        _ => return None,
    }
    Some(reply)
}

/// Returns the most recently rejected clients of a tenant, or all if it is empty.
pub(super) fn latest_refusals(context: &WatchContext, tenant: &str, count: usize) -> Vec<v1::Refusal> {
    let refusals = &context.access.refusals;
    let count = count.min(SESSIONS_MAX);
    let last = if tenant.is_empty() { refusals.last(count) } else { refusals.last_of(tenant, count) };
    last.into_iter().map(RefusedClient::into_wire).collect()
}

fn disconnect(context: &WatchContext, entry: &ConnectionEntry) -> bool {
    let cut = entry.cut(DisconnectCause::AdminDisconnect);
    if cut {
        context.metrics.cuts.of(DisconnectCause::AdminDisconnect).inc();
    }
    cut
}

fn find(context: &WatchContext, filter: Option<&Filter>) -> Vec<Arc<ConnectionEntry>> {
    let view = context.access.view.load_full();
    let mut found = Vec::new();
    let mut take = |entry: &Arc<ConnectionEntry>| {
        if entry.is_live() {
            found.push(entry.clone());
        }
    };
    match filter {
        None => {}
        Some(Filter::Fingerprints(wanted)) => {
            for fingerprint in &fingerprints(wanted) {
                context.access.registry.of_fingerprint(fingerprint).iter().for_each(&mut take);
            }
            // A session may match by both its certificate and its password.
            found.sort_unstable_by_key(|entry| entry.id);
            found.dedup_by_key(|entry| entry.id);
        }
        Some(filter) => context.access.registry.each(|entry| {
            if matches(&view, filter, &entry.principal(), &[&entry.client_id, entry.shown_id()]) {
                take(entry);
            }
        }),
    }
    found
}

/// Returns the candidates for a page in any order, and the number of matches on all pages. It compares the sessions
/// as they are described, because the replica merges the nodes' pages by those descriptions.
async fn select_page(
    context: &Arc<WatchContext>,
    entries: Vec<Arc<ConnectionEntry>>,
    page: v1::SessionPageQuery,
    limit: usize,
) -> Option<(Vec<Arc<ConnectionEntry>>, usize)> {
    let context = context.clone();
    let order = page.order();
    let needs_names =
        !page.text.is_empty() || !matches!(order, v1::SessionOrder::Connection | v1::SessionOrder::Queue);
    let select = move || {
        let mut found = Vec::new();
        for entry in entries {
            let session = match needs_names {
                true => describe(&context, &entry),
                false => v1::Session { node: context.node.0, connection: entry.id, ..Default::default() },
            };
            if page.matches(&session) {
                found.push((order.position(&session), entry));
            }
        }
        let count = found.len();
        found.retain(|(position, _)| position[..] > page.after[..]);
        if order != v1::SessionOrder::Queue && found.len() > limit {
            found.select_nth_unstable_by(limit, |a, b| a.0.cmp(&b.0));
            found.truncate(limit);
        }
        (found.into_iter().map(|(_, entry)| entry).collect(), count)
    };
    spawn_blocking(select).await.ok()
}

/// Counts the sessions of offline clients, and their queued messages.
fn count_offline(context: &WatchContext, filter: Option<&Filter>) -> OfflineSessionTotals {
    let Some(Filter::Fingerprints(wanted)) = filter else {
        let view = context.access.view.load_full();
        let is_match = |session: &OfflineSession| match filter {
            None => false,
            Some(Filter::TopicMap(map)) => {
                session.principal.tenant.as_ref() == map.tenant
                    && session.subscriptions.has_filter_below(&map.theirs)
            }
            Some(filter) => matches(&view, filter, &session.principal, &[&session.client_id]),
        };
        return context.sessions.count(None, &is_match);
    };
    let wanted = fingerprints(wanted);
    let mut all = OfflineSessionTotals::default();
    for fingerprint in &wanted {
        // Count a session once, even if both its certificate and its password match.
        let is_match = |session: &OfflineSession| {
            session.principal.fingerprints().find(|of| wanted.contains(of)) == Some(*fingerprint)
        };
        let of_one = context.sessions.count(Some(fingerprint), &is_match);
        all.sessions += of_one.sessions;
        all.messages += of_one.messages;
    }
    all
}

fn matches(view: &View, filter: &Filter, principal: &Principal, client_ids: &[&ClientId]) -> bool {
    let is_named = |wanted: &str| client_ids.iter().any(|id| id.as_bytes() == wanted.as_bytes());
    match filter {
        Filter::All(all) => *all,
        // Only a connected client's own task knows its subscriptions.
        Filter::Fingerprints(_) | Filter::TopicMap(_) => false,
        Filter::Tenant(tenant) => principal.tenant.as_ref() == tenant,
        Filter::Authority(authority) => {
            principal.tenant.as_ref() == authority.tenant && view.is_below(principal, &authority.name)
        }
        Filter::Lineages(wanted) => {
            principal.tenant.as_ref() == wanted.tenant
                && view.lineage_of(principal).is_some_and(|id| wanted.lineages.binary_search(&id.0).is_ok())
        }
        Filter::Serial(serial) => {
            RevokedSerial::try_from(serial).is_ok_and(|serial| view.is_below_serial(principal, &serial))
        }
        Filter::ClientId(wanted) => is_named(wanted),
        Filter::TenantClient(wanted) => {
            principal.tenant.as_ref() == wanted.tenant && is_named(&wanted.client_id)
        }
        Filter::WithoutCertificate(wanted) => {
            *wanted && principal.certificate().is_none() && !principal.is_bridge()
        }
        Filter::WithoutCredential(wanted) => *wanted && principal.presented_fingerprints().next().is_none(),
    }
}

fn fingerprints(wanted: &Fingerprints) -> HashSet<Fingerprint> {
    let bytes = wanted.fingerprints.iter();
    bytes.filter_map(|bytes| bytes.as_ref().try_into().ok().map(Fingerprint)).collect()
}

fn authority_of(principal: &Principal) -> &str {
    match &principal.credential {
        TransportCredential::Certificate { authority: Some(authority), .. } => authority.as_ref(),
        TransportCredential::Certificate { authority: None, .. } | TransportCredential::Anonymous => "",
    }
}

pub(super) fn describe(context: &WatchContext, entry: &ConnectionEntry) -> v1::Session {
    v1::Session {
        node: context.node.0,
        node_name: context.name.clone(),
        connection: entry.id,
        client_id: entry.shown_id().as_str().to_owned(),
        address: entry.address.to_string(),
        protocol: protocol(entry.version).to_owned(),
        transport: entry.transport.name().to_owned(),
        connected_ms: entry.connected.0,
        ..describe_principal(&entry.principal())
    }
}

/// Returns a session that has only the client's identity and credentials.
pub(super) fn describe_principal(principal: &Principal) -> v1::Session {
    let bytes = |of: Option<Fingerprint>| of.map_or_default(|of| of.0.to_vec()).into();
    let secret = |kind: SecretKind| {
        let secret = principal.secret.as_ref().filter(|secret| secret.kind == kind);
        secret.map(|secret| secret.fingerprint)
    };
    v1::Session {
        tenant: principal.tenant.to_string(),
        device: principal.device.as_ref().map_or_default(ToString::to_string),
        fingerprint: bytes(principal.certificate()),
        password: bytes(secret(SecretKind::Password)),
        token: bytes(secret(SecretKind::Token)),
        jwt_issuer: principal.jwt().map_or_default(|jwt| jwt.issuer.to_string()),
        jwt_id: principal.jwt().map_or_default(|jwt| jwt.id.clone()),
        authority: authority_of(principal).to_owned(),
        ..Default::default()
    }
}

fn protocol(version: Version) -> &'static str {
    match version {
        Version::V31 => "3.1",
        Version::V311 => "3.1.1",
        Version::V5 => "5.0",
    }
}
