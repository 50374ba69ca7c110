//! The metrics of the message log and its disk.

use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_consensus::DiskUsage;
use revoq_credentials::admission::will::WillDenial;
use revoq_message_log::query::TenantUsage;

/// The metrics of the message log's leader. Clones are cheap and share the values.
#[derive(Clone, Default)]
pub struct MessageLogMetrics {
    pub entries: Counter<u64, AtomicU64>,
    pub commands: Counter<u64, AtomicU64>,
    pub(crate) streams: Gauge<i64, AtomicI64>,
    pub(crate) full_transfers: Counter<u64, AtomicU64>,
    pub(crate) takeover_timeouts: Counter<u64, AtomicU64>,
    pub evicted: Counter<u64, AtomicU64>,
    pub rejected: Counter<u64, AtomicU64>,
    queued_bytes: Gauge<i64, AtomicI64>,
    quota_used: Gauge<f64, AtomicU64>,
    disk: [Gauge<i64, AtomicI64>; DISK_GAUGES.len()],
    dropped_wills: Family<[(&'static str, &'static str); 1], Counter>,
    /// Totals over all tenants, read from the state.
    stored: [Gauge<i64, AtomicI64>; STORED_GAUGES.len()],
}

type UsageGetter = fn(&TenantUsage) -> u64;

/// The name, help text and source of each total.
const STORED_GAUGES: [(&str, &str, UsageGetter); 5] = [
    ("messages_waiting", "On the log's leader, the messages queued for persistent sessions", |usage| {
        usage.queued
    }),
    (
        "messages_sessions",
        "On the log's leader, all sessions, including those of connected clients",
        |usage| usage.sessions,
    ),
    ("messages_retained", "On the log's leader, the retained messages", |usage| usage.retained),
    ("messages_dropped", "On the log's leader, all messages evicted or rejected at a limit", |usage| {
        usage.dropped
    }),
    ("messages_expired", "On the log's leader, all messages that expired while queued", |usage| {
        usage.expired
    }),
];

type DiskSizeGetter = fn(&DiskUsage) -> u64;

/// The name, help text and source of each disk gauge.
const DISK_GAUGES: [(&str, &str, DiskSizeGetter); 3] = [
    ("disk_free_bytes", "Free space on the file system of the data directory", |disk| disk.available),
    ("disk_size_bytes", "Size of the file system of the data directory", |disk| disk.total),
    ("disk_reserve_bytes", "Space reserved for the credential store", DiskUsage::reserve),
];

impl MessageLogMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let MessageLogMetrics { entries, commands, streams, dropped_wills, stored, .. } = self;
        self.register_quotas(registry);
        registry.register(
            "messages_full_transfers",
            "Streams of broker nodes that were sent all persistent filters",
            self.full_transfers.clone(),
        );
        registry.register(
            "messages_takeover_timeouts",
            "Session takeovers that this leader ended without a report from the previous node",
            self.takeover_timeouts.clone(),
        );
        registry.register("messages_entries", "Message log entries applied as leader", entries.clone());
        registry.register(
            "messages_commands",
            "Commands from broker nodes applied as leader",
            commands.clone(),
        );
        registry.register(
            "messages_streams",
            "Broker nodes connected to this replica as the message log's leader",
            streams.clone(),
        );
        registry.register(
            "messages_dropped_wills",
            "Wills that this replica dropped as the message log's leader, by `cause`",
            dropped_wills.clone(),
        );
        for denial in WillDenial::ALL {
            // Exported from the start, at zero.
            self.dropped_wills(denial);
        }
        for ((name, help, _), gauge) in STORED_GAUGES.iter().zip(stored) {
            registry.register(*name, *help, gauge.clone());
        }
    }

    fn register_quotas(&self, registry: &mut Registry) {
        registry.register(
            "messages_evicted",
            "Queued messages evicted by this leader because of a quota, once for each queue",
            self.evicted.clone(),
        );
        registry.register(
            "messages_rejected",
            "Messages rejected by this leader because of a quota or low disk space",
            self.rejected.clone(),
        );
        registry.register(
            "messages_queued_bytes",
            "On the log's leader, the bytes of queued messages that count towards quotas",
            self.queued_bytes.clone(),
        );
        registry.register(
            "messages_quota_used_ratio",
            "On the log's leader, the used fraction of the fullest byte quota of a tenant or the \
                 cluster. Messages are dropped at 1",
            self.quota_used.clone(),
        );
        for ((name, help, _), gauge) in DISK_GAUGES.iter().zip(&self.disk) {
            registry.register(*name, *help, gauge.clone());
        }
    }

    pub(crate) fn set_usage(&self, queued_bytes: u64, used_ratio: f64) {
        self.queued_bytes.set(i64::try_from(queued_bytes).unwrap_or(i64::MAX));
        self.quota_used.set(used_ratio);
    }

    /// Updates the disk gauges from the file system that holds `path`. They keep their values if that fails.
    pub fn measure_disk(&self, path: &Path) {
        let Ok(disk) = DiskUsage::of(path) else { return };
        for ((_, _, size), gauge) in DISK_GAUGES.iter().zip(&self.disk) {
            gauge.set(i64::try_from(size(&disk)).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn dropped_wills(&self, denial: WillDenial) -> Counter {
        self.dropped_wills.get_or_create(&[("cause", denial.name())]).clone()
    }

    /// Sets the totals over all tenants.
    pub(crate) fn set_stored(&self, tenants: &[TenantUsage]) {
        for ((_, _, count), gauge) in STORED_GAUGES.iter().zip(&self.stored) {
            gauge.set(i64::try_from(tenants.iter().map(count).sum::<u64>()).unwrap_or(i64::MAX));
        }
    }
}
