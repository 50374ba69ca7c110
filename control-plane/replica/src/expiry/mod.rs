//! Driver: tracks the expiry of all kinds of certificate, for `cluster status` and the metrics.

mod authority;
mod brokers;
mod renewal;
mod reports;
mod trust;

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::expiry::Validity;
use revoq_state::query;
use revoq_state::query::expiry::{DeviceExpiryScan, ExpirySummary};
use tokio::time::sleep;
use tracing::debug;

use crate::blocking::run_blocking;
use crate::clock::next_tick;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::ReplicaIdentity;
use crate::state::CredentialState;
use crate::tasks::Tasks;
pub use authority::{CLUSTER_AUTHORITY, cluster_authority_warning};
pub use brokers::NodeRenewalService;
pub use reports::NodeCertificateReports;

const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The pause within a scan, per examined certificate. It keeps a scan from competing with lookups.
const SCAN_PAUSE: Duration = Duration::from_micros(500);
/// The pause between two scans is this multiple of the pauses within the first.
const SCAN_INTERVAL_FACTOR: u32 = 20;
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(3_600);

/// The purpose of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateKind {
    Device,
    /// A device authority, or the cluster authority.
    Authority,
    /// Presented by an MQTT or HTTPS listener.
    Server,
    /// Authenticates a replica or a broker node to the cluster.
    Node,
    Administrator,
    /// Only the cluster authority, with a longer advance warning.
    ClusterAuthority,
}

impl CertificateKind {
    /// The name in responses and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            CertificateKind::Device => "device",
            CertificateKind::Authority => "authority",
            CertificateKind::Server => "server",
            CertificateKind::Node => "node",
            CertificateKind::Administrator => "administrator",
            CertificateKind::ClusterAuthority => "cluster-authority",
        }
    }
}

/// One summary per kind. Devices are absent until their first scan has finished.
pub type ExpirySummaries = Vec<(CertificateKind, ExpirySummary)>;

/// Summarizes the expiry of the cluster's certificates. It needs no quorum.
pub struct ExpiryMonitor {
    pub reports: Arc<NodeCertificateReports>,
    state: Arc<CredentialState>,
    cluster: Arc<Cluster>,
    pub identity: ReplicaIdentity,
    devices: Mutex<Option<ExpirySummary>>,
    latest: Mutex<ExpirySummaries>,
}

impl ExpiryMonitor {
    pub(crate) fn new(cluster: Arc<Cluster>, identity: ReplicaIdentity) -> ExpiryMonitor {
        let state = cluster.state.clone();
        let reports = Arc::new(NodeCertificateReports::new(state.clone(), identity.clone()));
        ExpiryMonitor {
            reports,
            state,
            cluster,
            identity,
            devices: Mutex::default(),
            latest: Mutex::default(),
        }
    }

    pub(crate) fn spawn_drivers(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn(self.clone().keep_refreshing());
        tasks.spawn(self.clone().keep_scanning());
        tasks.spawn(renewal::run(self.cluster.clone(), self.identity.clone()));
        tasks.spawn(trust::TrustUpdater::new(self.cluster.clone(), self.identity.clone()).run());
        tasks.spawn(authority::keep_warning(self.cluster.clone()));
    }

    pub fn renewal_service(&self) -> NodeRenewalService {
        NodeRenewalService { cluster: self.cluster.clone(), identity: self.identity.clone() }
    }

    /// Returns the result of the last [`ExpiryMonitor::refresh`].
    pub fn latest(&self) -> ExpirySummaries {
        self.latest.lock().clone()
    }

    /// Returns current summaries, except for devices, whose summary is that of the last scan.
    #[boxed]
    pub async fn refresh(&self) -> Result<ExpirySummaries, Error> {
        let reports = self.reports.of_cluster().await;
        let reader = self.state.stale_read()?;
        let now = self.state.clock.now();
        let own = self.cluster.authority(&reader).ok();
        let others = run_blocking(move || {
            let mut authorities = query::expiry::authorities(&reader, now)?;
            if let Some(validity) = own.as_ref().and_then(|own| Validity::of(own.issuing())) {
                authorities.add(validity, now, || CLUSTER_AUTHORITY.to_owned());
            }
            let cluster_authority = own.map_or_default(|own| authority::summary(&own, now));
            let mut servers = ExpirySummary::default();
            let mut nodes = ExpirySummary::default();
            for node in query::nodes(&reader)? {
                let Some(report) = reports.get(&node.id.0) else { continue };
                for (summary, validity) in [(&mut servers, report.server), (&mut nodes, report.node)] {
                    if let Some(validity) = validity {
                        summary.add(validity.into(), now, || format!("{} {}", node.kind, node.name));
                    }
                }
            }
            Ok([
                (CertificateKind::Authority, authorities),
                (CertificateKind::Server, servers),
                (CertificateKind::Node, nodes),
                (CertificateKind::Administrator, query::expiry::administrators(&reader, now)?),
                (CertificateKind::ClusterAuthority, cluster_authority),
            ])
        });
        let others = others.await?;
        let devices = self.devices.lock().clone().map(|summary| (CertificateKind::Device, summary));
        let summaries: ExpirySummaries = devices.into_iter().chain(others).collect();
        self.latest.lock().clone_from(&summaries);
        Ok(summaries)
    }

    async fn keep_refreshing(self: Arc<Self>) {
        loop {
            if let Err(error) = self.refresh().await {
                debug!(%error, "cannot summarize certificate expiry; retrying");
            }
            let counts = self.state.stale_read().ok().and_then(|reader| query::counts(&reader).ok());
            let rows = counts.map_or(0, |counts| counts.authorities + counts.administrators + counts.nodes);
            until_next_scan(pause(rows)).await;
        }
    }

    async fn keep_scanning(self: Arc<Self>) {
        loop {
            let paused = self.scan_devices().await.unwrap_or_else(|error| {
                debug!(%error, "cannot count the expiring device certificates; retrying");
                Duration::ZERO
            });
            until_next_scan(paused).await;
        }
    }

    /// Returns the total length of the scan's pauses.
    async fn scan_devices(&self) -> Result<Duration, Error> {
        while !query::expiry::is_indexed(&self.state.stale_read()?)? {
            sleep(Duration::from_secs(1)).await;
        }
        let mut scan = DeviceExpiryScan::new(self.state.clock.now());
        let mut paused = Duration::ZERO;
        loop {
            let reader = self.state.stale_read()?;
            let examined;
            (examined, scan) = run_blocking(move || Ok((scan.step(&reader)?, scan))).await?;
            let Some(examined) = examined else { break };
            let pause = pause(examined as u64 + 1);
            paused += pause;
            sleep(pause).await;
        }
        *self.devices.lock() = Some(scan.summary);
        Ok(paused)
    }
}

fn pause(rows: u64) -> Duration {
    SCAN_PAUSE * u32::try_from(rows).unwrap_or(u32::MAX)
}

/// Waits for [`interval`]. The shortest interval ends at a shared tick.
async fn until_next_scan(paused: Duration) {
    match interval(paused) {
        SCAN_INTERVAL_MIN => next_tick(SCAN_INTERVAL_MIN).await,
        longer => sleep(longer).await,
    }
}

/// The time until a scan is repeated, which grows with its cost.
fn interval(paused: Duration) -> Duration {
    (paused * SCAN_INTERVAL_FACTOR).clamp(SCAN_INTERVAL_MIN, SCAN_INTERVAL_MAX)
}
