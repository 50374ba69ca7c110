//! Driver: the leader's periodic look at clients across all broker nodes.
//!
//! The nodes name the clients that have changed, and then all nodes tally those. Only suspects get a full report. The
//! nodes also store the findings and name all connected clients in rotation, so a new leader needs no state. The
//! message log keeps a copy of each finding, which outlasts those nodes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::Labels;
use revoq_message_log::events::{EVENTS_MAX, EventBody, RaisedFinding, TenantEvent};
use revoq_message_log::findings::StoredFinding;
use revoq_message_log::{LogCommand, MAINTENANCE_BATCH_MAX, UpgradeRule, query as log};
use revoq_proto::diagnostics::{ALL_FINDING_KINDS, ClientKey};
use revoq_proto::v1;
use revoq_proto::v1::inquiry::{self, Conclusions, Query};
use revoq_state::query;
use tokio::time::timeout;
use tracing::{debug, info};

use super::findings::{self, Confirmation};
use super::reports::{self, Detail};
use super::stored;
use crate::blocking::run_blocking;
use crate::brokers::BrokerNodes;
use crate::clock::next_tick;
use crate::cluster::Cluster;
use crate::counts::LimitKind;
use crate::message_log::MessageLogHost;

const INTERVAL: Duration = Duration::from_secs(2);
const KEYS_PER_QUERY: usize = 16_384;
/// The most clients that one round examines for findings. A round starts every 2 s.
const SUSPECTS_MAX: usize = 64; // limit: diagnostics
/// The most clients that wait for a later round. Others are examined when they change again, or within
/// minutes if they are connected.
const WAITING_MAX: usize = 4_096; // limit: diagnostics
/// The evidence of a finding is updated at most this often, in milliseconds.
const UPDATE_MS: u64 = 5_000;
/// Evidence is new only if it is this much later, because the nodes' clocks are adjusted.
const JITTER_MS: u64 = 1_000;
/// A finding that recurs after this long is a new one.
const RECURRENCE_MS: u64 = 60 * 60 * 1_000;
/// The most findings, and the most of their events, that wait for the message log. It does not receive further ones.
const UNPUBLISHED_MAX: usize = 4_096; // limit: diagnostics

struct Census {
    brokers: Arc<BrokerNodes>,
    cluster: Arc<Cluster>,
    messages: Arc<MessageLogHost>,
    /// The clients that the next round tallies again.
    postponed: Vec<ClientKey>,
    unpublished: Vec<TenantEvent>,
    unstored: Vec<StoredFinding>,
}

/// The clients of each tenant, with the kinds of finding to check.
type Suspects = HashMap<String, Vec<(ClientKey, Vec<&'static str>)>>;

/// Never returns.
pub(crate) async fn run(brokers: Arc<BrokerNodes>, cluster: Arc<Cluster>, messages: Arc<MessageLogHost>) {
    ALL_FINDING_KINDS.iter().for_each(|kind| cluster.state.counts.findings(kind, 0));
    let mut census = Census {
        brokers,
        cluster,
        messages,
        postponed: Vec::new(),
        unpublished: Vec::new(),
        unstored: Vec::new(),
    };
    loop {
        next_tick(INTERVAL).await;
        if census.cluster.state.group.leadership().borrow().is_leader {
            census.round().await;
        }
        census.store().await;
        census.publish().await;
    }
}

impl Census {
    async fn round(&mut self) {
        let named = self.brokers.inquire(Query::Census(inquiry::Census {})).await.items;
        let mut keys = std::mem::take(&mut self.postponed);
        keys.extend(named.iter().flat_map(|reply| ClientKey::split(&reply.keys)));
        let mut seen = HashSet::new();
        keys.retain(|key| seen.insert(*key));
        let mut conclusions = Conclusions::default();
        let mut suspects = Suspects::new();
        for keys in keys.chunks(KEYS_PER_QUERY) {
            self.tally(keys, &mut suspects, &mut conclusions).await;
        }
        let mut in_turn = interleave(suspects.into_values());
        let suspects: Vec<_> = in_turn.by_ref().take(SUSPECTS_MAX).collect();
        self.postponed.extend(in_turn.take(WAITING_MAX).map(|(key, _)| key));
        if !suspects.is_empty() {
            let keys: Vec<_> = suspects.iter().map(|(key, _)| *key).collect();
            let reports = reports::gather(&self.brokers, &keys, Detail::History).await.items;
            for ((key, kinds), report) in suspects.into_iter().zip(reports) {
                conclusions
                    .findings
                    .extend(kinds.into_iter().filter_map(|kind| self.examine(key, kind, &report)));
            }
        }
        self.queue_for_storage(&conclusions.findings);
        if conclusions != Conclusions::default() {
            self.brokers.inquire(Query::Conclusions(conclusions)).await;
        }
    }

    async fn tally(&mut self, keys: &[ClientKey], suspects: &mut Suspects, conclusions: &mut Conclusions) {
        let now = self.cluster.state.clock.now().0;
        let replies = self.brokers.inquire(Query::Tally(ClientKey::join(keys.to_vec()))).await.items;
        let mut all: Vec<_> = replies.into_iter().flat_map(|reply| reply.tallies).collect();
        all.sort_by_key(|tally| tally.index);
        for tallies in all.chunk_by(|a, b| a.index == b.index) {
            let Some(&key) = keys.get(tallies[0].index as usize) else { continue };
            if let Some(excess) = findings::excess(tallies, now) {
                conclusions.excess.extend(excess);
                self.postponed.push(key);
            }
            let is_due = |kind: &&str| {
                tallies
                    .iter()
                    .filter_map(|tally| tally.findings.get(*kind))
                    .all(|last| last + UPDATE_MS <= now)
            };
            let (due, later): (Vec<_>, Vec<_>) = findings::suspected(tallies).partition(is_due);
            if !due.is_empty() {
                suspects.entry(tallies[0].tenant.clone()).or_default().push((key, [due, later].concat()));
            } else if !later.is_empty() {
                self.postponed.push(key);
            }
        }
    }

    fn examine(
        &mut self,
        key: ClientKey,
        kind: &'static str,
        report: &v1::ClientReport,
    ) -> Option<v1::Finding> {
        let client = report.client.as_ref()?;
        let now = self.cluster.state.clock.now().0;
        let labels = self.labels(client).unwrap_or_default();
        if findings::is_suppressed(kind, now, &labels) {
            return None;
        }
        let Some(Confirmation { evidence, next_step, cause, last_ms }) = findings::confirm(kind, report)
        else {
            self.postponed.extend(findings::is_undecided(kind, report).then_some(key));
            return None;
        };
        let in_log = self.stored(client, now).unwrap_or_default();
        let known = report.findings.iter().chain(&in_log).filter(|earlier| earlier.kind == kind);
        let earlier = known
            .max_by_key(|earlier| earlier.last_ms)
            .filter(|earlier| last_ms < earlier.last_ms + RECURRENCE_MS);
        if findings::is_suppressed(kind, last_ms, &labels)
            || earlier.is_some_and(|earlier| last_ms < earlier.last_ms + JITTER_MS)
        {
            return None;
        }
        if earlier.is_none() {
            self.raise(client, kind, &evidence, now);
        }
        Some(v1::Finding {
            client: Some(client.clone()),
            kind: kind.to_owned(),
            evidence,
            next_step,
            first_ms: earlier.map_or(last_ms, |earlier| earlier.first_ms),
            last_ms,
            suspend_command: String::new(),
            typed_cause: cause.map(Into::into),
        })
    }

    fn stored(&self, client: &v1::ClientName, now: u64) -> Option<Vec<v1::Finding>> {
        stored::of_client(&self.messages.group()?.reader().ok()?, client, now).ok()
    }

    fn can_store(&self) -> Option<bool> {
        log::is_enabled(&self.messages.group()?.reader().ok()?, UpgradeRule::DeviceOversight).ok()
    }

    fn queue_for_storage(&mut self, findings: &[v1::Finding]) {
        if findings.is_empty() || self.can_store() != Some(true) {
            return;
        }
        for finding in findings {
            match stored::copy(finding).filter(|_| self.unstored.len() < UNPUBLISHED_MAX) {
                Some(copy) => self.unstored.push(copy),
                None => self.cluster.state.counts.limit(LimitKind::FindingEvents, 1),
            }
        }
    }

    async fn store(&mut self) {
        let count = self.unstored.len().min(MAINTENANCE_BATCH_MAX);
        if count == 0 {
            return;
        }
        let batch = self.unstored[..count].to_vec();
        let displaced = self.displaced_by(batch.clone()).await.unwrap_or(0);
        if self.propose(&LogCommand::StoreFindings(batch)).await {
            self.unstored.drain(..count);
            self.cluster.state.counts.limit(LimitKind::StoredFindings, displaced);
        }
    }

    async fn displaced_by(&self, findings: Vec<StoredFinding>) -> Option<usize> {
        let reader = self.messages.group()?.reader().ok()?;
        run_blocking(move || Ok(log::displaced_findings(&reader, &findings)?)).await.ok()
    }

    fn labels(&self, client: &v1::ClientName) -> Option<Labels> {
        let reader = self.cluster.state.stale_read().ok()?;
        Some(query::device(&reader, &client.tenant.parse().ok()?, &client.device.parse().ok()?).ok()??.labels)
    }

    fn has_events(&self, tenant: &str) -> Option<bool> {
        let since =
            query::events_since(&self.cluster.state.stale_read().ok()?, Some(&tenant.parse().ok()?)).ok()?;
        Some(since.is_some())
    }

    fn raise(&mut self, client: &v1::ClientName, kind: &'static str, evidence: &str, time: u64) {
        let v1::ClientName { tenant, device, client_id } = client.clone();
        info!(kind, tenant, device, "a client needs attention; see `revoqctl device findings`");
        self.cluster.state.counts.findings(kind, 1);
        if self.has_events(&tenant) != Some(true) {
            return;
        }
        if self.unpublished.len() == UNPUBLISHED_MAX {
            return self.cluster.state.counts.limit(LimitKind::FindingEvents, 1);
        }
        let [device, client_id] = [device, client_id].map(|name| Some(name).filter(|name| !name.is_empty()));
        let finding =
            RaisedFinding { kind: kind.to_owned(), device, client_id, evidence: evidence.to_owned() };
        self.unpublished.push(TenantEvent { tenant, time, body: EventBody::Finding(finding) });
    }

    async fn publish(&mut self) {
        let count = self.unpublished.len().min(EVENTS_MAX);
        if count > 0 && self.propose(&LogCommand::PublishFindings(self.unpublished[..count].to_vec())).await {
            self.unpublished.drain(..count);
        }
    }

    /// Returns whether the message log has applied the command.
    async fn propose(&self, command: &LogCommand<'_>) -> bool {
        let proposal = self.messages.propose(self.cluster.state.clock.stamp().0, command);
        match timeout(INTERVAL, proposal).await {
            Ok(Ok(())) => true,
            failure => {
                debug!(?failure, "findings wait for the message log");
                false
            }
        }
    }
}

/// Takes one item from each tenant in turn.
fn interleave<T>(tenants: impl Iterator<Item = Vec<T>>) -> impl Iterator<Item = T> {
    let mut ranked: Vec<_> = tenants.flat_map(|own| own.into_iter().enumerate()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_many_suspects_delays_no_other() {
        let tenants = [vec!["noisy"; 10_000], vec!["quiet"]];
        assert_eq!(interleave(tenants.into_iter()).position(|tenant| tenant == "quiet"), Some(1));
    }
}
