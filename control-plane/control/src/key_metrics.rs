//! The metrics of keys and secrets.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_replica::cluster::Cluster;
use revoq_replica::diagnostics::unrecorded;
use revoq_state::query;

#[derive(Default)]
pub(crate) struct KeyMetrics {
    missing: Gauge,
    unfinished: Gauge,
    previous_secret: Gauge,
    signer_failing: Gauge,
    unrecorded: Gauge,
}

impl KeyMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            ("key_missing", "1 if this replica lacks a key-encryption key that it needs", &self.missing),
            (
                "key_rotation_unfinished",
                "1 while the previous key-encryption key is in use",
                &self.unfinished,
            ),
            (
                "previous_secret_accepted",
                "1 if this replica accepts a previous secret",
                &self.previous_secret,
            ),
            (
                "signer_failing_keys",
                "External keys with which this replica cannot sign",
                &self.signer_failing,
            ),
            (
                "unrecorded_certificates",
                "Certificates that an authority's key signed outside the cluster, until the authority is revoked or their \
                 finding is dismissed",
                &self.unrecorded,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }

    pub(crate) fn update(&self, cluster: &Cluster) {
        let secrets = &cluster.secrets;
        self.previous_secret.set(i64::from(secrets.replicas.len() > 1 || secrets.brokers.len() > 1));
        let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.signer_failing.set(gauge(cluster.signer.problems().len()));
        if let Ok(Ok(found)) = cluster.state.stale_read().map(|reader| unrecorded::current(&reader, None)) {
            self.unrecorded.set(gauge(found.len()));
        }
        if let Ok(Ok(keys)) = cluster.state.stale_read().map(|reader| query::sealing_keys(&reader)) {
            self.missing.set(i64::from(!cluster.missing_keys(keys).is_empty()));
            self.unfinished.set(i64::from(keys.previous.is_some()));
        }
    }
}
