//! The metrics of bridges, which the leader of the message log reports.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Labels = [(&'static str, &'static str); 1];

/// Clones share the values.
#[derive(Clone, Default)]
pub(crate) struct BridgeMetrics {
    pub(crate) states: Family<Labels, Gauge>,
    pub(crate) backlog: Gauge,
    pub(crate) set_aside_bytes: Gauge,
    delivered: Family<Labels, Counter>,
    skipped: Family<Labels, Counter>,
    pub(crate) failures: Counter,
}

impl BridgeMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        // An alert on an increase needs the series before it.
        self.add([0; 4]);
        let BridgeMetrics { states, backlog, set_aside_bytes, delivered, skipped, failures } = self.clone();
        registry.register("bridges", "On the message log's leader, the bridges in each `state`", states);
        registry.register("bridge_backlog", "Messages queued for the peers of bridges", backlog);
        registry.register(
            "bridge_set_aside_bytes",
            "Size of the messages that bridges have set aside",
            set_aside_bytes,
        );
        registry.register(
            "bridge_delivered",
            "Messages that bridges forwarded, by `direction`: `in` or `out`",
            delivered,
        );
        registry.register(
            "bridge_skipped",
            "Messages that bridges set aside or discarded, by `direction`",
            skipped,
        );
        registry.register("bridge_failures", "Connections of bridges that failed", failures);
    }

    /// Adds the delivered and skipped messages, first outbound and then inbound.
    pub(crate) fn add(&self, counts: [u64; 4]) {
        for (direction, counts) in ["out", "in"].into_iter().zip(counts.chunks(2)) {
            self.delivered.get_or_create(&[("direction", direction)]).inc_by(counts[0]);
            self.skipped.get_or_create(&[("direction", direction)]).inc_by(counts[1]);
        }
    }
}
