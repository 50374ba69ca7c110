//! The recent history of each client: disconnects, refusals, denials, drops and traffic.
//!
//! A connection counts its own traffic, and needs a record only when something happens to it.

mod closed;
mod explanation;
mod meter;
mod record;
mod refusals;
mod store;
mod traces;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use revoq_credentials::{DeviceName, TenantName};
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;

use crate::config::TopicToken;
pub(crate) use closed::ClosedConnection;
pub(crate) use explanation::Explanation;
pub(crate) use meter::{ClientMeter, Count, TrafficMeter};
pub(crate) use record::{ClientEvent, ClientRecord, EventKind};
pub(crate) use refusals::{RefusalLog, RefusedClient};
use store::{RecordStore, Share};
use traces::TraceRegistry;

const SHARDS: usize = 16;
const MIB: usize = 1024 * 1024;
/// The most changed clients per shard between two censuses. Its rotation finds the others later.
const CHANGED_MAX: usize = 1_024;

/// A closed connection and its final counters.
pub(crate) struct EndedConnection<'a> {
    pub(crate) closed: ClosedConnection,
    pub(crate) counts: &'a ClientMeter,
}

/// A connection's client, as far as it is known.
#[derive(Clone, Copy)]
pub(crate) struct ClientIdentity<'a> {
    /// `None` if there is no record to add its events to.
    pub(crate) key: Option<ClientKey>,
    pub(crate) tenant: Option<&'a TenantName>,
    pub(crate) device: Option<&'a DeviceName>,
    /// As administrators see it.
    pub(crate) client_id: &'a str,
    /// As the client sent it. It may contain a token, so it only selects traces.
    pub(crate) real_id: &'a str,
    pub(crate) address: SocketAddr,
}

impl ClientIdentity<'_> {
    pub(crate) fn name(&self) -> Option<v1::ClientName> {
        let tenant = self.tenant?.to_string();
        Some(match self.device {
            Some(device) => v1::ClientName { tenant, device: device.to_string(), client_id: String::new() },
            None => v1::ClientName { tenant, device: String::new(), client_id: self.client_id.to_owned() },
        })
    }
}

#[derive(Default)]
pub(crate) struct ClientHistory {
    shards: [Mutex<HistoryShard>; SHARDS],
    shard_bytes_max: usize,
    evictions: Counter,
    pub(crate) traces: TraceRegistry,
    /// The `topic_token` patterns of all listeners, because subscribers receive the topics of other clients. Also
    /// every value that the setting has had, because subscriptions outlast a change.
    pub(crate) token_patterns: ArcSwap<Vec<TopicToken>>,
}

#[derive(Default)]
struct HistoryShard {
    records: RecordStore,
    changed: HashSet<ClientKey>,
}

impl ClientHistory {
    pub(crate) fn new(connections_max: usize, evictions: Counter) -> ClientHistory {
        let bytes_max = connections_max.saturating_mul(1024).clamp(8 * MIB, 128 * MIB);
        ClientHistory { shard_bytes_max: bytes_max / SHARDS, evictions, ..ClientHistory::default() }
    }

    /// Adds an event to the client's history and traces. `now` is boot time, as in the methods below.
    pub(crate) fn record(&self, client: &ClientIdentity<'_>, now: u64, event: ClientEvent<'_>) {
        self.record_with(client, now, event, None);
    }

    /// Like [`ClientHistory::record`], but also adds a connection that has ended.
    pub(crate) fn record_with(
        &self,
        client: &ClientIdentity<'_>,
        now: u64,
        event: ClientEvent<'_>,
        ended: Option<EndedConnection<'_>>,
    ) {
        let event = ClientEvent { topic: &self.display_topic(event.topic), ..event };
        self.traces.add(client, now, "decision", &|| (describe(event), Bytes::new()));
        let Some(key) = client.key else { return };
        self.update(
            key,
            &share(client.tenant.cloned(), client.device.is_some()),
            || client.name(),
            |record| {
                record.add(now, event, client.client_id, client.address);
                let Some(EndedConnection { closed, counts }) = ended else { return };
                record.meter.merge(counts);
                if client.device.is_some() {
                    record.closed.add(closed);
                }
            },
        );
        if matches!(event.kind, EventKind::Disconnected | EventKind::Denied) {
            self.mark_changed(key);
        }
    }

    /// Stores a finding, in place of the client's previous one of that kind.
    pub(crate) fn store_finding(&self, name: &v1::ClientName, finding: &v1::Finding) {
        let share = share(name.tenant.parse().ok(), !name.device.is_empty());
        self.update(
            name.into(),
            &share,
            || Some(name.clone()),
            |record| {
                record.findings.retain(|earlier| earlier.kind != finding.kind);
                record.findings.reserve_exact(1);
                record.findings.push(finding.clone());
            },
        );
    }

    /// Returns a topic or filter without a token, and shortened if it is long.
    pub(crate) fn display_topic(&self, topic: &str) -> String {
        self.hide_tokens(&record::clip(topic))
    }

    /// Returns a topic or filter without a token.
    pub(crate) fn hide_tokens(&self, topic: &str) -> String {
        let all = self.token_patterns.load();
        let patterns = all.iter().filter(|_| !topic.is_empty());
        patterns.fold(topic.to_owned(), |topic, pattern| pattern.hide(&topic))
    }

    /// Masks the tokens of a pattern until the node stops. Calls must not overlap.
    pub(crate) fn add_token_pattern(&self, pattern: &TopicToken) {
        let known = self.token_patterns.load();
        if !known.contains(pattern) {
            self.token_patterns.store(Arc::new(known.iter().chain([pattern]).cloned().collect()));
        }
    }

    /// Includes a client in the next census.
    pub(crate) fn mark_changed(&self, key: ClientKey) {
        let changed = &mut self.shard(key).lock().changed;
        if changed.len() < CHANGED_MAX {
            changed.insert(key);
        }
    }

    pub(crate) fn take_changed(&self) -> impl Iterator<Item = ClientKey> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut shard.lock().changed))
    }

    pub(crate) fn read<T>(&self, key: ClientKey, read: impl FnOnce(&ClientRecord) -> T) -> Option<T> {
        self.shard(key).lock().records.get(key).map(read)
    }

    /// Calls `each` with the records of a tenant, or of all if it is empty. It runs under a lock, so it must be fast.
    pub(crate) fn each(&self, tenant: &str, mut each: impl FnMut(ClientKey, &ClientRecord)) {
        for shard in &self.shards {
            for (key, record) in shard.lock().records.iter() {
                if record.name.as_ref().is_some_and(|name| tenant.is_empty() || name.tenant == tenant) {
                    each(key, record);
                }
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().records.bytes).sum()
    }

    fn update(
        &self,
        key: ClientKey,
        share: &Share,
        name: impl FnOnce() -> Option<v1::ClientName>,
        change: impl FnOnce(&mut ClientRecord),
    ) {
        let records = &mut self.shard(key).lock().records;
        self.evictions.inc_by(records.update(
            key,
            share,
            self.shard_bytes_max,
            || ClientRecord::new(name()),
            change,
        ));
    }

    fn shard(&self, key: ClientKey) -> &Mutex<HistoryShard> {
        &self.shards[usize::from(key.0[0]) % SHARDS]
    }
}

fn share(tenant: Option<TenantName>, is_device: bool) -> Share {
    tenant.map_or(Share::Certificates, if is_device { Share::Devices } else { Share::Anonymous })
}

/// Returns the text of an event in a trace.
fn describe(ClientEvent { kind, reason, detail, topic, count, .. }: ClientEvent<'_>) -> String {
    let mut text = format!("{}: {}", kind.name(), record::clip(reason));
    text.extend((!topic.is_empty()).then(|| format!(" {topic}")));
    text.extend((!detail.is_empty()).then(|| format!(" ({})", record::clip(detail))));
    text.extend((count > 1).then(|| format!(", {count} times")));
    text
}
