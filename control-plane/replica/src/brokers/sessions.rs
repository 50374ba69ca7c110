//! Sends session queries and commands to all brokers, through all replicas.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use prost::Message as _;
use revoq_credentials::{AuthorityName, Fingerprint, NodeKind, TenantName, TopicMap};
use revoq_proto::convert::policies::to_topic_map;
use revoq_proto::v1;
use revoq_proto::v1::PeerSessionsReply;
use revoq_proto::v1::control_message::{Action, SessionsQuery};
use revoq_proto::v1::inquiry;
use revoq_proto::v1::session_filter::{Filter, Fingerprints, TenantClient};
use revoq_state::query;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::Status;
use tracing::debug;

use crate::brokers::BrokerNodes;
use crate::brokers::gather::NodeQuery;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::fence::watch::BrokerWatcher;

/// How long a broker may take to respond.
pub(super) const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a replica may take to respond for its brokers.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The maximum encoded size of the sessions in one message between replicas, unless a single one is larger.
const PART_BYTES_MAX: usize = 256 * 1024;

/// Selects live sessions by criteria that a broker node can evaluate locally.
#[derive(Clone)]
pub enum SessionFilter {
    All,
    Tenant(TenantName),
    Authority(TenantName, AuthorityName),
    Serial(revoq_credentials::RevokedSerial),
    /// Sessions that authenticated with one of these credentials.
    Credentials(Vec<Fingerprint>),
    /// Sessions whose certificate has one of these sorted lineages.
    Lineages(TenantName, Vec<revoq_credentials::lineage::LineageId>),
    ClientId(String),
    TenantClient(TenantName, String),
    WithoutCertificate,
    /// Anonymous sessions.
    WithoutCredential,
    /// Sessions of the tenant that subscribe to a mapped topic, by either name.
    TopicMap(TenantName, TopicMap),
}

/// The combined responses of all broker nodes.
pub struct BrokerResponses<T> {
    pub items: Vec<T>,
    /// The names of the nodes that may have sessions and did not respond.
    pub missing: Vec<String>,
}

impl BrokerNodes {
    /// Returns the next `limit` live sessions, and the number of matches on all pages.
    #[boxed]
    pub async fn session_page(
        &self,
        filter: SessionFilter,
        page: v1::SessionPageQuery,
        limit: u32,
    ) -> v1::ListSessionsResponse {
        self.page(filter, Action::List, page, limit).await
    }

    /// Like [`BrokerNodes::session_page`], with the activity of each session.
    #[boxed]
    pub async fn inspect_sessions(
        &self,
        filter: SessionFilter,
        page: v1::SessionPageQuery,
        limit: u32,
    ) -> v1::ListSessionsResponse {
        self.page(filter, Action::Inspect, page, limit).await
    }

    async fn page(
        &self,
        filter: SessionFilter,
        action: Action,
        page: v1::SessionPageQuery,
        limit: u32,
    ) -> v1::ListSessionsResponse {
        let order = page.order();
        let query = SessionsQuery { page: Some(page.clone()), ..session_query(filter, action, limit) };
        let BrokerResponses { items, missing } = self.send_query(&query).await;
        let mut found = v1::ListSessionsResponse { missing, ..Default::default() };
        for mut reply in items {
            // A node or replica of release 0.7.0 lists any sessions of the filter.
            if !reply.is_paged {
                found.missing.extend((reply.count > reply.sessions.len() as u64).then_some(reply.node_name));
                reply.count = reply.count.saturating_sub(
                    reply.sessions.extract_if(.., |session| !page.matches(session)).count() as u64,
                );
                reply.sessions.retain(|session| order.position(session)[..] > page.after[..]);
            }
            found.total += reply.count;
            found.sessions.extend(reply.sessions);
        }
        found.sessions.sort_by_cached_key(|session| {
            let activity = session.activity.as_ref().filter(|_| order == v1::SessionOrder::Queue);
            (Reverse(activity.map(|of| (of.queued, of.dropped))), order.position(session))
        });
        found.sessions.truncate(limit as usize);
        found
    }

    /// The most recently refused clients of one tenant, or of all; at most `limit` per broker node.
    #[boxed]
    pub async fn refused_clients(
        &self,
        tenant: Option<&TenantName>,
        limit: u32,
    ) -> BrokerResponses<v1::Refusal> {
        let query = inquiry::Refusals { tenant: tenant.map_or_default(ToString::to_string), limit };
        let BrokerResponses { items, missing } = self.inquire(inquiry::Query::Refusals(query)).await;
        let refusals =
            items.into_iter().flat_map(|v1::InquiryReply { node, node_name, refusals, .. }| {
                refusals.into_iter().map(move |refusal| v1::Refusal {
                    node,
                    node_name: node_name.clone(),
                    ..refusal
                })
            });
        BrokerResponses { items: refusals.collect(), missing }
    }

    /// Returns the TCP and TLS listeners of the broker nodes that respond, in the order of the nodes' ids.
    #[boxed]
    pub async fn listeners(&self) -> Vec<v1::MqttListener> {
        let nothing = SessionFilter::Credentials(Vec::new());
        let (replies, _) = self.query_brokers(nothing, Action::Listeners, 0).await;
        replies.into_iter().flat_map(|reply| reply.listeners).collect()
    }

    /// Returns the `topic_token` patterns of the broker nodes that respond, or `None` if none does.
    #[boxed]
    pub async fn token_patterns(&self) -> Option<Vec<String>> {
        // If there is a limit, a node of release 0.7.0 reports each pattern as a listener.
        let (replies, _) =
            self.query_brokers(SessionFilter::Credentials(Vec::new()), Action::Listeners, 1).await;
        let has_replies = !replies.is_empty();
        let patterns = replies.into_iter().flat_map(|reply| {
            reply.listeners.into_iter().map(|listener| listener.topic_token).chain(reply.token_patterns)
        });
        has_replies.then(|| patterns.filter(|pattern| !pattern.is_empty()).collect())
    }

    /// Returns the recent traffic of one tenant, or of all, newest first. The nodes' samples are matched by
    /// age, so their clocks need not agree.
    #[boxed]
    pub async fn traffic(&self, tenant: Option<&TenantName>) -> BrokerResponses<v1::TrafficSample> {
        let filter = tenant.cloned().map_or(SessionFilter::All, SessionFilter::Tenant);
        let (replies, missing) = self.query_brokers(filter, Action::Traffic, 0).await;
        let longest = replies.iter().map(|reply| reply.traffic.len()).max().unwrap_or(0);
        let mut items = vec![v1::TrafficSample::default(); longest];
        for reply in replies {
            for (sum, sample) in items.iter_mut().zip(reply.traffic) {
                sum.connections += sample.connections;
                sum.received += sample.received;
                sum.sent += sample.sent;
                sum.dropped += sample.dropped;
            }
        }
        BrokerResponses { items, missing }
    }

    /// Returns one count per broker node.
    #[boxed]
    pub async fn count_sessions(&self, filter: SessionFilter) -> BrokerResponses<v1::SessionCount> {
        let (replies, missing) = self.query_brokers(filter, Action::Count, 0).await;
        BrokerResponses { items: replies.into_iter().map(count).collect(), missing }
    }

    /// Disconnects live sessions, and counts them.
    #[boxed]
    pub async fn disconnect_sessions(&self, filter: SessionFilter) -> BrokerResponses<v1::SessionCount> {
        let (replies, missing) = self.query_brokers(filter, Action::Disconnect, 0).await;
        BrokerResponses { items: replies.into_iter().map(count).collect(), missing }
    }

    /// Returns one response per node, and the names of the nodes that may have sessions but did not respond.
    async fn query_brokers(
        &self,
        filter: SessionFilter,
        action: Action,
        limit: u32,
    ) -> (Vec<PeerSessionsReply>, Vec<String>) {
        let BrokerResponses { items, missing } = self.send_query(&session_query(filter, action, limit)).await;
        (items, missing)
    }

    async fn send_query(&self, query: &SessionsQuery) -> BrokerResponses<PeerSessionsReply> {
        let send = |replica| match replica {
            Some(address) => self.remote_sessions(address, query).boxed(),
            None => self.local_sessions(query).boxed(),
        };
        let is_repeatable = query.action() != Action::Disconnect;
        self.gather(NodeQuery { send: &send, node: |reply| reply.node, is_repeatable }).await
    }

    /// Queries the brokers that this replica serves.
    pub(crate) async fn local_sessions(&self, query: &SessionsQuery) -> Vec<PeerSessionsReply> {
        let names = self.broker_names();
        let watchers = self.fencing.watchers.all();
        let answers = watchers.iter().map(|watcher| query_broker(watcher, query, &names, &self.state.counts));
        join_all(answers).await.into_iter().flatten().collect()
    }

    async fn remote_sessions(&self, address: String, query: &SessionsQuery) -> Vec<PeerSessionsReply> {
        let SessionsQuery { filter, action, limit, page, .. } = query.clone();
        let request = v1::PeerSessionsRequest { filter, action: action.cast_unsigned(), limit, page };
        let gathered = timeout(REPLICA_TIMEOUT, self.query_replica(&address, request)).await;
        let failed = |status: &Status| debug!(address, reason = status.message(), "cannot query a replica");
        let late = |_| Status::deadline_exceeded("the request timed out");
        gathered.map_err(late).flatten().inspect_err(failed).unwrap_or_default()
    }

    async fn query_replica(
        &self,
        address: &str,
        request: v1::PeerSessionsRequest,
    ) -> Result<Vec<PeerSessionsReply>, Status> {
        let mut parts = self.state.peers.client(address)?.sessions(request).await?.into_inner();
        let mut replies: BTreeMap<u64, PeerSessionsReply> = BTreeMap::new();
        while let Some(part) = parts.next().await.transpose()? {
            match replies.get_mut(&part.node) {
                Some(reply) => reply.sessions.extend(part.sessions),
                None => _ = replies.insert(part.node, part),
            }
        }
        Ok(replies.into_values().collect())
    }

    pub(super) fn broker_names(&self) -> BTreeMap<u64, String> {
        let rows = self.state.stale_read().map(|reader| query::nodes(&reader));
        let nodes = match rows {
            Ok(Ok(nodes)) => nodes,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        let brokers = nodes.into_iter().filter(|node| node.kind == NodeKind::Broker);
        brokers.map(|node| (node.id.0, node.name.to_string())).collect()
    }
}

fn session_query(filter: SessionFilter, action: Action, limit: u32) -> SessionsQuery {
    SessionsQuery { filter: Some(filter.into()), action: action.into(), limit, ..Default::default() }
}

async fn query_broker(
    watcher: &BrokerWatcher,
    query: &SessionsQuery,
    names: &BTreeMap<u64, String>,
    counts: &ReplicaCounters,
) -> Option<PeerSessionsReply> {
    let asked = watcher.query_sessions(query.clone());
    counts.limit(LimitKind::Queries, usize::from(asked.is_none()));
    let answer = timeout(BROKER_TIMEOUT, asked?).await.ok()?.ok()?;
    let node = watcher.node.0;
    let name = names.get(&node).cloned().unwrap_or_else(|| node.to_string());
    let mut sessions = answer.sessions;
    for session in &mut sessions {
        // A broker may report only its own sessions.
        session.node = node;
        session.node_name.clone_from(&name);
    }
    Some(PeerSessionsReply {
        node,
        node_name: name,
        count: answer.count,
        sessions,
        away: answer.offline_sessions,
        waiting: answer.queued_messages,
        traffic: answer.traffic,
        listeners: answer.listeners,
        is_paged: answer.is_paged,
        token_patterns: answer.token_patterns,
    })
}

impl From<SessionFilter> for v1::SessionFilter {
    fn from(filter: SessionFilter) -> v1::SessionFilter {
        let filter = match filter {
            SessionFilter::All => Filter::All(true),
            SessionFilter::Tenant(tenant) => Filter::Tenant(tenant.to_string()),
            SessionFilter::Authority(tenant, name) => {
                Filter::Authority(v1::AuthorityName { tenant: tenant.to_string(), name: name.to_string() })
            }
            SessionFilter::Lineages(tenant, ids) => Filter::Lineages(v1::session_filter::Lineages {
                tenant: tenant.to_string(),
                lineages: ids.iter().map(|id| id.0).collect(),
            }),
            SessionFilter::Serial(serial) => Filter::Serial((&serial).into()),
            SessionFilter::Credentials(list) => {
                let fingerprints = list.iter().map(|fingerprint| fingerprint.0.to_vec().into()).collect();
                Filter::Fingerprints(Fingerprints { fingerprints })
            }
            SessionFilter::ClientId(client_id) => Filter::ClientId(client_id),
            SessionFilter::TenantClient(tenant, client_id) => {
                Filter::TenantClient(TenantClient { tenant: tenant.to_string(), client_id })
            }
            SessionFilter::WithoutCertificate => Filter::WithoutCertificate(true),
            SessionFilter::WithoutCredential => Filter::WithoutCredential(true),
            SessionFilter::TopicMap(tenant, map) => Filter::TopicMap(to_topic_map(&tenant, &map)),
        };
        v1::SessionFilter { filter: Some(filter) }
    }
}

fn count(reply: PeerSessionsReply) -> v1::SessionCount {
    let PeerSessionsReply { node, node_name, count: sessions, away, waiting, .. } = reply;
    v1::SessionCount { node, node_name, sessions, away, waiting }
}

/// Splits a reply into parts that each fit in a message and carry the count.
pub(crate) fn split_reply(reply: PeerSessionsReply) -> Vec<PeerSessionsReply> {
    let PeerSessionsReply { sessions, .. } = reply;
    let first = PeerSessionsReply { sessions: Vec::new(), ..reply };
    let empty = first.clone();
    let mut parts = vec![first];
    let mut bytes = 0;
    for session in sessions {
        bytes += session.encoded_len();
        if bytes > PART_BYTES_MAX && parts.last().is_some_and(|last| !last.sessions.is_empty()) {
            parts.push(empty.clone());
            bytes = session.encoded_len();
        }
        if let Some(last) = parts.last_mut() {
            last.sessions.push(session);
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_reply_fits_in_messages_and_keeps_every_session() {
        let session = |number: u64| v1::Session {
            connection: number,
            client_id: "c".repeat(60_000),
            ..v1::Session::default()
        };
        let reply = PeerSessionsReply {
            node: 1,
            node_name: "n".to_owned(),
            count: 20,
            sessions: (0..20).map(session).collect(),
            ..Default::default()
        };
        let parts = split_reply(reply);
        assert!(parts.iter().all(|part| part.encoded_len() < 2 * PART_BYTES_MAX && part.count == 20));
        let seen: Vec<u64> =
            parts.iter().flat_map(|part| &part.sessions).map(|session| session.connection).collect();
        assert_eq!(seen, (0..20).collect::<Vec<_>>());
        assert_eq!(split_reply(PeerSessionsReply::default()).len(), 1, "an empty reply still has one part");
    }
}
