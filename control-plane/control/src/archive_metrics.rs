//! The metrics of the journal and the archive.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use revoq_replica::archiver::ArchiveCounters;
use revoq_replica::plane::ControlPlane;

/// The values are read at each scrape.
#[derive(Default)]
pub(crate) struct ArchiveMetrics {
    journal_bytes: Gauge,
    configured: Gauge,
    failing: Gauge,
    revision: Gauge,
    base_time: Gauge,
    lag: Gauge<f64, AtomicU64>,
    counters: ArchiveCounters,
}

impl ArchiveMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            ("journal_bytes", "Size of the journal of row changes", &self.journal_bytes),
            ("archive_configured", "1 if this replica has an archive", &self.configured),
            (
                "archive_failing",
                "1 on the leader while archiving fails. `revoqctl cluster status` shows the error",
                &self.failing,
            ),
            (
                "archive_revision",
                "On the leader, the revision that a restore reaches, or 0 if it is unknown",
                &self.revision,
            ),
            (
                "archive_base_timestamp_seconds",
                "On the leader, the time of the latest base backup, or 0 if it is unknown",
                &self.base_time,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        registry.register(
            "archive_lag_seconds",
            "How long the leader has known the oldest change that is not archived. It restarts at an \
                 election",
            self.lag.clone(),
        );
        for (name, help, counter) in described(&self.counters) {
            registry.register(name, help, counter.clone());
        }
    }

    pub(crate) fn update(&self, plane: &ControlPlane) {
        let status = plane.archiver.local_status();
        for (gauge, value) in [
            (&self.journal_bytes, plane.state.group.journal_bytes()),
            (&self.configured, u64::from(!status.location.is_empty())),
            (&self.failing, u64::from(!status.error.is_empty())),
            (&self.revision, status.revision),
            (&self.base_time, status.base_time_ms / 1_000),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        self.lag.set(status.lag_ms as f64 / 1_000.0);
        let counted = described(&plane.archiver.counters);
        for ((.., shown), (.., counted)) in described(&self.counters).into_iter().zip(counted) {
            shown.inner().fetch_max(counted.get(), Ordering::Relaxed);
        }
    }
}

fn described(counters: &ArchiveCounters) -> [(&'static str, &'static str, &Counter); 5] {
    [
        ("archive_segments", "Segments written", &counters.segments),
        ("archive_bases", "Base backups written", &counters.bases),
        ("archive_bytes", "Bytes written to the archive", &counters.bytes),
        ("archive_errors", "Failed attempts to read or write the archive", &counters.errors),
        ("archive_gaps", "Gaps that required a new base backup", &counters.gaps),
    ]
}
