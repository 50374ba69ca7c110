//! The metrics of CRL sources.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share the values.
#[derive(Clone, Default)]
pub(crate) struct CrlMetrics {
    pub(crate) sources: Gauge,
    pub(crate) entries: Gauge,
    pub(crate) problems: Family<[(&'static str, &'static str); 1], Gauge>,
    pub(crate) loads: Counter,
    pub(crate) failures: Counter,
    pub(crate) waits: Counter,
}

impl CrlMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let CrlMetrics { sources, entries, problems, loads, failures, waits } = self.clone();
        registry.register("crl_sources", "CRL sources of all tenants", sources);
        registry.register("crl_entries", "Stored CRL entries of all tenants", entries);
        registry.register("crl_problems", "CRL sources that need attention, by `problem`", problems);
        registry.register("crl_loads", "Successful uploads and polls of CRLs", loads);
        registry.register("crl_failures", "Uploads and polls of CRLs that failed", failures);
        registry.register("crl_waits", "Uploads and polls of CRLs that waited for others", waits);
    }
}
