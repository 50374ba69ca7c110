//! The metrics with a `tenant` label.
//!
//! They are encoded from the latest reports, so a deleted tenant leaves no series behind. Each tenant has a fixed
//! maximum of series, and `tenants_max` bounds the tenants.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::plane::ControlPlane;
use revoq_replica::usage::stored_usage;
use revoq_rows::Reader;
use revoq_state::query;

/// Scrapes within this time share their reports.
const REPORT_LIFETIME: Duration = Duration::from_secs(2);

/// A value, with its label besides `tenant`.
type Sample<'a> = (Option<(&'static str, &'a str)>, u64);
type SampleGetter = fn(&v1::UsageReport) -> Vec<Sample<'_>>;

/// The name, help text and source of each gauge.
const GAUGES: [(&str, &str, SampleGetter); 4] = [
    ("tenant_devices", "Devices, by `tenant`", |report| vec![(None, report.devices)]),
    ("tenant_sessions", "Persistent and connected sessions, by `tenant`", |report| {
        report.message_log.iter().map(|log| (None, log.sessions)).collect()
    }),
    (
        "tenant_stored_bytes",
        "Stored bytes, by `tenant` and `kind`: `devices` (an estimate), `queued` or `retained`",
        stored_bytes,
    ),
    ("tenant_quota", "Quotas in force that are not unlimited, by `tenant` and `setting`", |report| {
        report.quotas.iter().map(|(key, limit)| (Some(("setting", key.as_str())), *limit)).collect()
    }),
];

fn stored_bytes(report: &v1::UsageReport) -> Vec<Sample<'_>> {
    let messages = report
        .message_log
        .iter()
        .flat_map(|log| [("queued", log.queued_bytes), ("retained", log.retained_bytes)]);
    messages
        .chain([("devices", report.device_bytes)])
        .map(|(kind, bytes)| (Some(("kind", kind)), bytes))
        .collect()
}

/// Clones share the reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct TenantMetrics {
    reports: Arc<Mutex<Vec<v1::UsageReport>>>,
    /// The time of the last update. Held during an update.
    updated: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl TenantMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(self.clone()));
    }

    /// Reads the reports from this replica's state. The previous ones stay if that fails.
    pub(crate) async fn update(&self, plane: &Arc<ControlPlane>) {
        let mut updated = self.updated.lock().await;
        if updated.is_some_and(|updated| updated.elapsed() < REPORT_LIFETIME) {
            return;
        }
        let plane = Arc::clone(plane);
        match run_blocking(move || all_reports(&plane)).await {
            Ok(reports) => *self.reports.lock() = reports,
            Err(error) => tracing::debug!(%error, "cannot read the usage of tenants"),
        }
        *updated = Some(Instant::now());
    }
}

fn all_reports(plane: &ControlPlane) -> Result<Vec<v1::UsageReport>, Error> {
    let credentials = plane.state.stale_read()?;
    let messages = plane.messages.group().and_then(|group| group.reader().ok());
    let messages = messages.as_ref().map(|reader| reader as &dyn Reader);
    let mut reports = Vec::new();
    let mut next = None;
    loop {
        let page = query::list_tenants(&credentials, PAGE_SIZE_MAX, next.as_ref())?;
        for tenant in page.items {
            reports.push(stored_usage(&credentials, messages, &tenant.name)?);
        }
        next = page.next;
        if next.is_none() {
            return Ok(reports);
        }
    }
}

impl Collector for TenantMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let reports = self.reports.lock();
        for (name, help, samples) in GAUGES {
            let help = format!("{help}.");
            let mut gauge = encoder.encode_descriptor(name, &help, None, MetricType::Gauge)?;
            for report in &*reports {
                for (label, value) in samples(report) {
                    let labels =
                        Vec::from_iter([("tenant", report.tenant.as_str())].into_iter().chain(label));
                    gauge.encode_family(&labels)?.encode_gauge(&i64::try_from(value).unwrap_or(i64::MAX))?;
                }
            }
        }
        Ok(())
    }
}
