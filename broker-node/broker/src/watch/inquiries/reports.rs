//! Describes clients for administrators, from their records and their open connections.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use revoq_message_log::findings;
use revoq_mqtt::Topic;
use revoq_proto::diagnostics::{ClientKey, network_id};
use revoq_proto::v1;

use super::Responder;
use crate::history::{ClientMeter, ClosedConnection};
use crate::registry::ConnectionEntry;
use crate::watch::inspection::{inspect, request};
use crate::watch::sessions::{describe, describe_principal};

/// The most connections of one client that are described.
const CONNECTIONS_MAX: usize = 20;
/// A client that acknowledges none of its messages for this long has stalled, in milliseconds.
const STALLED_MS: u64 = 10_000;

impl Responder {
    /// Returns a client's accepted, open connections, oldest first.
    pub(super) fn live_connections(&self, key: ClientKey) -> Vec<Arc<ConnectionEntry>> {
        let mut connections = self.context.access.registry.of_client(key);
        connections.retain(|entry| {
            let activity = entry.activity.lock();
            activity.is_served && activity.is_counted && entry.gate.is_open()
        });
        connections
    }

    pub(super) async fn reports(&self, query: &v1::inquiry::Report) -> Vec<v1::ClientReport> {
        let mut reports = Vec::new();
        for (index, key) in (0..).zip(ClientKey::split(&query.keys)) {
            reports.extend(self.report(index, key, query).await);
        }
        reports
    }

    async fn report(
        &self,
        index: u32,
        key: ClientKey,
        query: &v1::inquiry::Report,
    ) -> Option<v1::ClientReport> {
        let mut report = v1::ClientReport { index, ..Default::default() };
        let mut counts = self.context.access.history.read(key, |record| {
            report.client.clone_from(&record.name);
            let last = record.events(self.epoch).find(|event| event.kind == "disconnected");
            report.last_disconnect = last.map(|last| v1::LastDisconnect {
                time_ms: last.last_ms,
                reason: last.reason,
                detail: last.detail,
                typed_cause: last.typed_cause,
            });
            if query.with_history {
                report.history = record.events(self.epoch).collect();
                report.findings =
                    record.findings.iter().filter(|finding| self.is_current(finding)).cloned().collect();
            }
            if query.with_history && !query.with_activity {
                report.connections.extend(record.closed.recent(self.now).map(|closed| self.closed(closed)));
            }
            record.meter.clone()
        });
        for entry in self.context.access.registry.of_client(key) {
            report.client = report.client.or_else(|| entry.identity().name());
            counts.get_or_insert_default().merge(&entry.activity.lock().counts());
        }
        let counts = counts?;
        let live = self.live_connections(key);
        report.recent = Some(counts.recent(self.now));
        report.total = Some(counts.total());
        report.connections_count = live.len() as u64;
        if query.with_history {
            let described: Vec<_> =
                sample(&live).map(|entry| self.connection(entry, query.with_activity)).collect();
            for (connection, stall) in join_all(described).await {
                report.connections.push(connection);
                report.history.extend(stall);
            }
        }
        Some(report)
    }

    /// Also returns an event for as long as the client does not acknowledge its messages.
    async fn connection(
        &self,
        entry: &ConnectionEntry,
        with_activity: bool,
    ) -> (v1::ClientConnection, Option<v1::ClientEvent>) {
        let mut session = describe(&self.context, entry);
        let mut unacknowledged = None;
        if with_activity && let Some(inspection) = request(&self.context.access.history, entry, None).await {
            session.activity = Some(inspection.activity);
            unacknowledged = inspection.unacknowledged;
        }
        let stalled = unacknowledged.filter(|(_, since)| since.0 + STALLED_MS <= self.now);
        let stall = stalled.map(|(count, since)| v1::ClientEvent {
            kind: "stalled".to_owned(),
            reason: "unacknowledged".to_owned(),
            count: count.into(),
            first_ms: self.epoch + since.0,
            last_ms: self.epoch + self.now,
            client_id: session.client_id.clone(),
            address: session.address.clone(),
            ..Default::default()
        });
        let activity = entry.activity.lock();
        let connection = v1::ClientConnection {
            session: Some(v1::Session { connected_ms: self.epoch + activity.since, ..session }),
            last_received_ms: self.epoch + activity.last_received.max(activity.since),
            total: Some(activity.traffic.total()),
        };
        (connection, stall)
    }

    fn closed(&self, closed: &ClosedConnection) -> v1::ClientConnection {
        let address = closed.address.to_string();
        let connected_ms = self.epoch + closed.since;
        v1::ClientConnection {
            session: Some(v1::Session { address, connected_ms, ..describe_principal(&closed.principal) }),
            last_received_ms: self.epoch + closed.last_received,
            total: None,
        }
    }

    pub(super) fn top(&self, query: &v1::ListTopClientsRequest) -> Bytes {
        let mut scores = HashMap::<ClientKey, u64>::new();
        let mut add = |key, counts: &ClientMeter| {
            let counts = if query.total { counts.total() } else { counts.recent(self.now) };
            if let Some(score @ 1..) = counts.ranked_by(&query.by) {
                *scores.entry(key).or_default() += score;
            }
        };
        self.context.access.history.each(&query.tenant, |key, record| add(key, &record.meter));
        self.context.access.registry.each(|entry| {
            if query.tenant.is_empty() || entry.tenant.as_str() == query.tenant {
                add(entry.key, &entry.activity.lock().counts());
            }
        });
        let mut ranked: Vec<_> = scores.into_iter().map(|(key, score)| (Reverse(score), key)).collect();
        ranked.sort_unstable();
        ClientKey::join(ranked.into_iter().take(query.limit as usize).map(|(_, key)| key))
    }

    /// Returns the findings of the clients that have the gravest ones.
    pub(super) fn findings(&self, query: &v1::ListFindingsRequest) -> Vec<v1::Finding> {
        let history = &self.context.access.history;
        let mut gravest = BTreeSet::new();
        history.each(&query.tenant, |key, record| {
            let current = record.findings.iter().filter(|finding| self.is_current(finding));
            gravest.extend(current.map(|finding| (finding.rank(), key)).min());
        });
        let keys = gravest.into_iter().take(query.limit as usize);
        let findings =
            keys.filter_map(|(_, key)| history.read(key, |record| record.findings.clone())).flatten();
        findings.filter(|finding| self.is_current(finding)).collect()
    }

    pub(super) async fn subscribers(
        &self,
        query: &v1::ListSubscribersRequest,
    ) -> Option<Vec<v1::Subscriber>> {
        let topic: Topic = query.topic.parse().ok()?;
        let found = self
            .context
            .router
            .existing(&query.tenant.parse().ok()?)?
            .subscribers(&topic, query.limit as usize);
        let history = &self.context.access.history;
        let inspections: Vec<_> = found.iter().map(|entry| inspect(history, entry, Some(&topic))).collect();
        let subscribers = join_all(inspections).await.into_iter().map(|(entry, activity)| {
            let subscriptions = activity.unwrap_or_default().subscriptions;
            let v1::Session { device, client_id, node_name, .. } = describe(&self.context, entry);
            v1::Subscriber { device, client_id, node_name, subscriptions }
        });
        Some(subscribers.collect())
    }

    fn is_current(&self, finding: &v1::Finding) -> bool {
        self.epoch + self.now < finding.last_ms + findings::LIFETIME_MS
    }
}

/// Selects the oldest connection from each network, so that a clone cannot hide the original, and then the newest.
fn sample(live: &[Arc<ConnectionEntry>]) -> impl Iterator<Item = &Arc<ConnectionEntry>> {
    let mut networks = HashSet::new();
    let (oldest, others): (Vec<_>, Vec<_>) =
        live.iter().partition(|entry| networks.insert(network_id(entry.address.ip())));
    oldest.into_iter().chain(others.into_iter().rev()).take(CONNECTIONS_MAX)
}
