//! The usage of each tenant on this node, and its metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::{Atomic, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Metric;
use prometheus_client::registry::Registry;
use revoq_credentials::TenantName;

use crate::metrics::{METRICS_PREFIX, U64Gauge};

/// The usage of one tenant on this node. All but `connections` count from the start of the node.
///
/// Messages are the PUBLISH packets of the tenant's clients, including its inbound bridges, and bytes are the
/// sizes of those packets. Wills and messages from the API count as received. Replicas serve webhooks and outbound
/// bridges, so their deliveries are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantUsage {
    pub(crate) connections: u64,
    pub(crate) messages_in: u64,
    pub(crate) bytes_in: u64,
    pub(crate) messages_out: u64,
    pub(crate) bytes_out: u64,
    /// The time during which a publisher waited for a rate quota, in milliseconds.
    pub(crate) throttled_ms: u64,
}

/// Returns a fixed number of series for each tenant.
pub(crate) fn usage_metrics(tenants: &[(TenantName, TenantUsage)]) -> Registry {
    let mut b = UsageMetrics { registry: Registry::with_prefix(METRICS_PREFIX), tenants };
    b.gauge("tenant_connections", "Connected clients, by `tenant`", |usage| usage.connections);
    b.counter(
        "tenant_received_messages",
        "Messages from clients, inbound bridges, wills and the API, by `tenant`",
        |usage| usage.messages_in,
    );
    b.counter("tenant_received_bytes", "Size of the received messages, by `tenant`", |usage| usage.bytes_in);
    b.counter(
        "tenant_sent_messages",
        "Live, queued and retained messages sent to clients, counted once per recipient, by `tenant`",
        |usage| usage.messages_out,
    );
    b.counter("tenant_sent_bytes", "Size of the sent messages, by `tenant`", |usage| usage.bytes_out);
    b.counter(
        "tenant_throttled_seconds",
        "Time during which a publisher waited for a rate quota, by `tenant`",
        |usage| Duration::from_millis(usage.throttled_ms).as_secs_f64(),
    );
    b.registry
}

type TenantLabel = [(&'static str, String); 1];

struct UsageMetrics<'a> {
    registry: Registry,
    tenants: &'a [(TenantName, TenantUsage)],
}

impl UsageMetrics<'_> {
    fn gauge(&mut self, name: &str, help: &str, value: fn(&TenantUsage) -> u64) {
        self.register(name, help, |gauge: &U64Gauge, usage| _ = gauge.set(value(usage)));
    }

    fn counter<N>(&mut self, name: &str, help: &str, value: fn(&TenantUsage) -> N)
    where
        AtomicU64: Atomic<N>,
        Counter<N, AtomicU64>: Metric + TypedMetric + Default,
    {
        self.register(name, help, |counter: &Counter<N, AtomicU64>, usage| _ = counter.inc_by(value(usage)));
    }

    fn register<M: Metric + TypedMetric + Default>(
        &mut self,
        name: &str,
        help: &str,
        set: impl Fn(&M, &TenantUsage),
    ) {
        let family = Family::<TenantLabel, M>::default();
        for (tenant, usage) in self.tenants {
            set(&family.get_or_create(&[("tenant", tenant.to_string())]), usage);
        }
        self.registry.register(name, help, family);
    }
}
