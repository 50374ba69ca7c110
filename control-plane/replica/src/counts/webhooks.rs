//! The metrics of webhooks, which the leader of the message log reports.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share the values.
#[derive(Clone, Default)]
pub(crate) struct WebhookMetrics {
    pub(crate) states: Family<[(&'static str, &'static str); 1], Gauge>,
    pub(crate) backlog: Gauge,
    pub(crate) set_aside_bytes: Gauge,
    pub(crate) delivered: Counter,
    pub(crate) skipped: Counter,
    pub(crate) failures: Counter,
    pub(crate) waits: Counter,
}

impl WebhookMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let WebhookMetrics { states, backlog, set_aside_bytes, delivered, skipped, failures, waits } =
            self.clone();
        registry.register("webhooks", "On the message log's leader, the webhooks in each `state`", states);
        registry.register("webhook_backlog", "Messages queued for webhooks", backlog);
        registry.register(
            "webhook_set_aside_bytes",
            "Size of the messages that webhooks have set aside",
            set_aside_bytes,
        );
        registry.register("webhook_delivered", "Messages that webhook receivers accepted", delivered);
        registry.register("webhook_skipped", "Messages that webhook receivers rejected", skipped);
        registry.register("webhook_failures", "Webhook requests that failed and are repeated", failures);
        registry.register("webhook_waits", "Large webhook requests that waited for others", waits);
    }
}
