//! The gauges of certificate expiry.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_replica::expiry::ExpiryMonitor;

type GaugesByKind = Family<[(&'static str, &'static str); 1], Gauge<u64, AtomicU64>>;

/// Every replica exports the values of the whole cluster.
#[derive(Default)]
pub(crate) struct ExpiryMetrics {
    expiring: GaugesByKind,
    expired: GaugesByKind,
    not_after: GaugesByKind,
}

impl ExpiryMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, gauges) in [
            (
                "certificates_expiring",
                "Certificates in use that expire soon, by `kind`: `device`, `authority`, `cluster-authority`, \
                 `server`, `node` or `administrator`",
                &self.expiring,
            ),
            (
                "certificates_expired",
                "Certificates that expired without a replacement, by `kind`",
                &self.expired,
            ),
            (
                "certificate_expiry_timestamp_seconds",
                "When the most urgent certificate of a `kind` expires. For `device`, present only while one \
                 is expiring or expired",
                &self.not_after,
            ),
        ] {
            registry.register(name, help, gauges.clone());
        }
    }

    pub(crate) fn update(&self, monitor: &ExpiryMonitor) {
        for (kind, summary) in monitor.latest() {
            let label = [("kind", kind.name())];
            self.expiring.get_or_create(&label).set(summary.expiring);
            self.expired.get_or_create(&label).set(summary.expired);
            match summary.first {
                Some((not_after, _)) => _ = self.not_after.get_or_create(&label).set(not_after.0 / 1_000),
                None => _ = self.not_after.remove(&label),
            }
        }
    }
}
