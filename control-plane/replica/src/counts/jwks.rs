//! The metrics of JWT issuers.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share the values.
#[derive(Clone, Default)]
pub(crate) struct JwksMetrics {
    pub(crate) issuers: Gauge,
    pub(crate) problems: Family<[(&'static str, &'static str); 1], Gauge>,
    pub(crate) fetches: Counter,
    pub(crate) failures: Counter,
    pub(crate) unknown_keys: Counter,
}

impl JwksMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let JwksMetrics { issuers, problems, fetches, failures, unknown_keys } = self.clone();
        registry.register("jwt_issuers", "JWT issuers of all tenants", issuers);
        registry.register(
            "jwt_issuer_problems",
            "Active JWT issuers that need attention, by `problem`",
            problems,
        );
        registry.register("jwks_fetches", "Fetches of JWK Sets", fetches);
        registry.register("jwks_failures", "Fetches of JWK Sets that failed", failures);
        registry.register(
            "jwks_unknown_keys",
            "JWTs that no key of their issuer's JWK Set verified",
            unknown_keys,
        );
    }
}
