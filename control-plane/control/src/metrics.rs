//! The Prometheus metrics of a replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_operations::OperationMetrics;
use revoq_replica::cluster::survey::{ClusterSurvey, RaftGroupSurvey};
use revoq_replica::counts::ReplicaCounters;

use crate::archive_metrics::ArchiveMetrics;
use crate::expiry_metrics::ExpiryMetrics;
use crate::key_metrics::KeyMetrics;
use crate::storage_metrics::StorageMetrics;
use crate::tenant_metrics::TenantMetrics;

/// How a handshake ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HandshakeOutcome {
    Done,
    Failed,
    /// Timed out.
    TimedOut,
    /// Too many were in flight.
    Dropped,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

/// The metrics of a replica.
pub(crate) struct Metrics {
    registry: Mutex<Registry>,
    handshakes: Family<OutcomeLabel, Counter<u64, AtomicU64>>,
    pub(crate) operations: OperationMetrics,
    pub(crate) storage: StorageMetrics,
    pub(crate) counts: ReplicaCounters,
    pub(crate) gauges: ReplicaGauges,
    /// Held while a scrape queries the other replicas.
    pub(crate) survey: Arc<tokio::sync::Mutex<()>>,
}

/// Gauges that are read from the Raft groups at each scrape.
#[derive(Default)]
pub(crate) struct ReplicaGauges {
    pub(crate) leader: Gauge<i64, AtomicI64>,
    pub(crate) ready: Gauge<i64, AtomicI64>,
    pub(crate) term: Gauge<i64, AtomicI64>,
    pub(crate) applied: Gauge<i64, AtomicI64>,
    pub(crate) committed: Gauge<i64, AtomicI64>,
    pub(crate) members: Gauge<i64, AtomicI64>,
    pub(crate) differing: Gauge<i64, AtomicI64>,
    pub(crate) watchers: Gauge<i64, AtomicI64>,
    pub(crate) usage_dropped: Gauge<i64, AtomicI64>,
    lag: Gauge<i64, AtomicI64>,
    safe_to_stop: Gauge<i64, AtomicI64>,
    messages_lag: Gauge<i64, AtomicI64>,
    messages_has_leader: Gauge<i64, AtomicI64>,
    pub(crate) messages_leader: Gauge<i64, AtomicI64>,
    pub(crate) messages_term: Gauge<i64, AtomicI64>,
    pub(crate) messages_applied: Gauge<i64, AtomicI64>,
    pub(crate) clock_skew: Gauge<f64, AtomicU64>,
    pub(crate) audit_entries: Gauge<i64, AtomicI64>,
    pub(crate) aliases: Gauge<i64, AtomicI64>,
    pub(crate) pending_transitions: Gauge<i64, AtomicI64>,
    pub(crate) expiry: ExpiryMetrics,
    pub(crate) archive: ArchiveMetrics,
    pub(crate) keys: KeyMetrics,
    pub(crate) tenants: TenantMetrics,
}

impl ReplicaGauges {
    /// Sets the gauges that come from a survey. `node` is this replica.
    pub(crate) fn record(&self, survey: &ClusterSurvey, node: u64) {
        let lag = |group: &RaftGroupSurvey| {
            let lag = group.replica(node).and_then(|own| group.lag(own)).unwrap_or(group.committed);
            i64::try_from(lag).unwrap_or(i64::MAX)
        };
        self.lag.set(lag(&survey.credentials));
        self.safe_to_stop.set(i64::from(survey.risks_of_stopping().is_empty()));
        self.messages_lag.set(survey.messages.as_ref().map_or(0, lag));
        self.messages_has_leader
            .set(i64::from(survey.messages.as_ref().is_none_or(|log| log.leader.is_some())));
    }
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let mut registry = Registry::with_prefix("revoq_control");
        let handshakes = Family::default();
        let operations = OperationMetrics::default();
        registry.register(
            "handshakes",
            "TLS handshakes of the gRPC listener, by `outcome`: `done`, `failed`, `late` or `dropped`",
            handshakes.clone(),
        );
        operations.register(&mut registry);
        let storage = StorageMetrics::new(&mut registry);
        let counts = ReplicaCounters::default();
        counts.register(&mut registry);
        let gauges = ReplicaGauges::default();
        gauges.expiry.register(&mut registry);
        gauges.archive.register(&mut registry);
        gauges.keys.register(&mut registry);
        gauges.tenants.register(&mut registry);
        for (name, help, gauge) in [
            ("leader", "1 on the leader", &gauges.leader),
            ("ready", "1 while /readyz returns 200", &gauges.ready),
            ("term", "Raft term of the credentials group", &gauges.term),
            ("applied_revision", "Revision that this replica has applied", &gauges.applied),
            ("committed_revision", "Revision that this replica knows to be committed", &gauges.committed),
            ("members", "Replicas in the membership", &gauges.members),
            ("audit_entries", "Audit entries that are not pruned", &gauges.audit_entries),
            ("registration_aliases", "Names, labels and times of lost registrations", &gauges.aliases),
            ("pending_transitions", "State changes kept for lost certificates", &gauges.pending_transitions),
            ("differing_replicas", "Voters whose state differs from this replica's", &gauges.differing),
            ("watchers", "Broker nodes served by this replica", &gauges.watchers),
            ("usage_dropped", "Usage reports dropped on overflow since startup", &gauges.usage_dropped),
            ("lag_entries", "Committed credential entries that are not applied here", &gauges.lag),
            ("safe_to_stop", "1 if any one replica can stop without an outage", &gauges.safe_to_stop),
            ("messages_lag_entries", "Committed message log entries not applied here", &gauges.messages_lag),
            (
                "messages_has_leader",
                "0 while an existing message log has no leader",
                &gauges.messages_has_leader,
            ),
            ("messages_leader", "1 on the leader of the message log", &gauges.messages_leader),
            ("messages_term", "Raft term of the message log, or 0 without one", &gauges.messages_term),
            (
                "messages_applied",
                "Index up to which this replica has applied the message log",
                &gauges.messages_applied,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        registry.register(
            "clock_skew_seconds",
            "How far this replica's clock is ahead of cluster time; negative if it is behind",
            gauges.clock_skew.clone(),
        );
        let registry = Mutex::new(registry);
        Metrics { survey: Arc::default(), registry, handshakes, operations, storage, counts, gauges }
    }

    pub(crate) fn handshake(&self, outcome: HandshakeOutcome) {
        let outcome = match outcome {
            HandshakeOutcome::Done => "done",
            HandshakeOutcome::Failed => "failed",
            HandshakeOutcome::TimedOut => "late",
            HandshakeOutcome::Dropped => "dropped",
        };
        self.handshakes.get_or_create(&OutcomeLabel { outcome }).inc();
    }

    /// Encodes the metrics in the Prometheus text format.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        // Writing into a String does not fail.
        let _ = encode(&mut text, &self.registry.lock());
        text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_metric_is_registered_once() {
        let text = Metrics::new().text();
        let names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        let once: BTreeSet<&str> = names.iter().copied().collect();
        assert!(!names.is_empty());
        assert_eq!(names.len(), once.len(), "{names:?}");
    }
}
