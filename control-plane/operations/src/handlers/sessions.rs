//! Live sessions of all broker nodes, and persistent sessions.

use prost::Message;
use revoq_api::AuthenticatedCaller;
use revoq_message_log::query::{ConsumerState, QueueInfo, SubscriptionInfo};
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::kept_session::Subscription;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::{LiveSession, RefusedClient, SessionCount};

use super::Handlers;
use super::selector::parse_selector;
use crate::admin::{
    PersistentSessionDetails, PersistentSessionQuery, PersistentSessionRef, SessionSearchCursor,
    SessionSelection, pages,
};

impl Handlers {
    pub(super) async fn list_sessions(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let selection = parse_selection(request.selector, request.client_id)?;
        let (listed, total) = self.operations.list_sessions(caller, selection, request.limit).await?;
        let sessions = truncate_to_fit(listed.items.into_iter().map(live_session));
        Ok(v1::ListSessionsResponse { sessions, total, missing: listed.missing })
    }

    pub(super) async fn list_refusals(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListRefusalsRequest,
    ) -> Result<v1::ListRefusalsResponse, Error> {
        let v1::ListRefusalsRequest { limit } = request;
        let refused = self.operations.list_refusals(caller, limit).await?;
        let refusals = truncate_to_fit(refused.items.into_iter().map(refusal));
        Ok(v1::ListRefusalsResponse { refusals, missing: refused.missing })
    }

    pub(super) async fn disconnect_sessions(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DisconnectSessionsRequest,
    ) -> Result<v1::DisconnectSessionsResponse, Error> {
        let selection = parse_selection(request.selector, request.client_id)?;
        let ended = self.operations.disconnect_sessions(caller, selection).await?;
        Ok(v1::DisconnectSessionsResponse { sessions: counts(ended.items), missing: ended.missing })
    }

    pub(super) async fn show_sessions(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ShowSessionsRequest,
    ) -> Result<v1::ShowSessionsResponse, Error> {
        let v1::ShowSessionsRequest { client_id, tenant, device, page_token } = request;
        let tenant = parse_optional("tenant", &tenant)?;
        let from = Some(page_token.as_str()).filter(|token| !token.is_empty()).map(SessionSearchCursor::from);
        let query = PersistentSessionQuery { client_id, tenant, device, from };
        let found = self.operations.find_persistent_sessions(caller, query).await?;
        Ok(v1::ShowSessionsResponse {
            sessions: found.sessions.into_iter().map(persistent_session).collect(),
            next_page_token: found.next.map(|cursor| cursor.to_string()).unwrap_or_default(),
            time_ms: self.operations.now().0,
        })
    }

    pub(super) async fn list_queues(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, Error> {
        let v1::ListQueuesRequest { tenant, limit } = request;
        let found = self.operations.list_queues(caller, parse_optional("tenant", &tenant)?, limit).await?;
        let tenants = found.tenants.into_iter().map(|(tenant, sums, quota)| v1::TenantUsage {
            tenant,
            queued_bytes: sums.queue_usage(),
            quota_queue_bytes: quota.map(|quota| quota.queue_bytes),
            retained_bytes: sums.retained_usage(),
            quota_retained_bytes: quota.map(|quota| quota.retained_bytes),
        });
        let queues = truncate_to_fit(found.queues.into_iter().map(queue));
        Ok(v1::ListQueuesResponse { queues, tenants: tenants.collect() })
    }

    pub(super) async fn purge_session(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PurgeSessionRequest,
    ) -> Result<v1::PurgeSessionResponse, Error> {
        let v1::PurgeSessionRequest { tenant, device, client_id, session, disconnect, dry_run } = request;
        let session_ref =
            PersistentSessionRef { tenant: parse("tenant", &tenant)?, device, client_id, number: session };
        let purged = self.operations.purge_session(caller, session_ref, disconnect, dry_run).await?;
        let time_ms = self.operations.now().0;
        Ok(v1::PurgeSessionResponse { session: Some(persistent_session(purged)), time_ms })
    }
}

/// Returns the longest prefix of `items` that fits in a response.
pub(super) fn truncate_to_fit<T: Message>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items = items.collect();
    pages::truncate_to_bytes(&mut items, pages::BYTES_MAX, Message::encoded_len);
    items
}

pub(super) fn live_session(session: LiveSession) -> v1::Session {
    v1::Session {
        node: session.node.0,
        node_name: session.node_name,
        connection: session.connection,
        client_id: session.client_id,
        tenant: session.tenant,
        device: session.device,
        fingerprint: session.fingerprint,
        authority: session.authority,
        address: session.address,
        protocol: session.protocol,
        transport: session.transport,
        connected_ms: session.connected.0,
        password: session.password,
        token: session.token,
    }
}

fn refusal(client: RefusedClient) -> v1::Refusal {
    v1::Refusal {
        node: client.node.0,
        node_name: client.node_name,
        time_ms: client.time.0,
        address: client.address,
        tenant: client.tenant,
        device: client.device,
        client_id: client.client_id,
        cause: client.cause,
    }
}

pub(super) fn counts(counts: Vec<SessionCount>) -> Vec<v1::SessionCount> {
    let count = |count: SessionCount| {
        let SessionCount { node, node_name, live: sessions, offline: away, queued: waiting } = count;
        v1::SessionCount { node: node.0, node_name, sessions, away, waiting }
    };
    counts.into_iter().map(count).collect()
}

fn persistent_session(session: PersistentSessionDetails) -> v1::KeptSession {
    let PersistentSessionDetails {
        tenant,
        device,
        client_id,
        stored: kept,
        node,
        subscriptions_count,
        backlog,
        drops,
        why,
        ..
    } = session;
    let (node, node_name) = node.unwrap_or_default();
    let subscriptions = session.subscriptions.into_iter();
    let subscription = |SubscriptionInfo { filter, qos, .. }| Subscription { filter, qos: qos.into() };
    v1::KeptSession {
        tenant,
        device,
        client_id,
        session: kept.number.0,
        node,
        node_name,
        away_ms: kept.offline_since.unwrap_or_default(),
        ends_ms: kept.expires_at.unwrap_or_default(),
        subscriptions: subscriptions.map(subscription).collect(),
        subscriptions_count: u32::try_from(subscriptions_count).unwrap_or(u32::MAX),
        messages: backlog.messages,
        bytes: backlog.bytes,
        has_more: backlog.has_more,
        oldest_ms: backlog.oldest.unwrap_or_default(),
        why,
        evicted: drops.evicted,
        rejected: drops.rejected,
    }
}

fn queue((tenant, queue): (String, QueueInfo)) -> v1::Queue {
    let QueueInfo { filter, is_retained, subscribers, client, consumer, messages, bytes, drops } = queue;
    let (device, client_id) = client.unzip();
    let state = match consumer {
        ConsumerState::Consuming => "consuming",
        ConsumerState::Stalled => "stalled",
        ConsumerState::Offline => "offline",
    };
    v1::Queue {
        tenant,
        filter,
        retained: is_retained,
        subscribers,
        client_id,
        device: device.unwrap_or_default(),
        state: state.to_owned(),
        messages,
        bytes,
        evicted: drops.evicted,
        rejected: drops.rejected,
    }
}

fn parse_selection(selector: Option<v1::Selector>, client_id: String) -> Result<SessionSelection, Error> {
    match (selector, client_id.as_str()) {
        (None, "") => Ok(SessionSelection::All),
        (None, _) => Ok(SessionSelection::ClientId(client_id)),
        (Some(selector), "") => Ok(SessionSelection::Selector(parse_selector(selector)?)),
        (Some(_), _) => {
            Err(Error::invalid("client_id", client_id, "give a selector or a client_id, not both"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_and_refusals_from_broker_nodes_are_forwarded_unchanged() {
        let text = |number: u8| format!("no name: {number}");
        let session = v1::Session {
            node: 1,
            node_name: text(2),
            connection: 3,
            client_id: text(4),
            tenant: text(5),
            device: text(6),
            fingerprint: vec![7].into(),
            authority: text(8),
            address: text(9),
            protocol: text(10),
            transport: text(11),
            connected_ms: 12,
            password: vec![13].into(),
            token: vec![14].into(),
        };
        assert_eq!(live_session(LiveSession::from(session.clone())), session);
        let refused = v1::Refusal {
            node: 1,
            node_name: text(2),
            time_ms: 3,
            address: text(4),
            tenant: text(5),
            device: text(6),
            client_id: text(7),
            cause: text(8),
        };
        assert_eq!(refusal(RefusedClient::from(refused.clone())), refused);
    }

    #[test]
    fn responses_are_truncated_to_fit_a_grpc_message() {
        let session = v1::Session { client_id: "c".repeat(65_535), ..Default::default() };
        let fit = truncate_to_fit(std::iter::repeat_n(session, 100));
        assert_eq!(fit.len(), 47);
    }
}
