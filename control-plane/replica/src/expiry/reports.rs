//! The expiry of node and server certificates, which are not in the replicated state.
//!
//! A broker node reports to any one replica, and the replicas query each other.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::expiry::Validity;
use revoq_proto::v1;
use revoq_proto::v1::expiry_reports_client::ExpiryReportsClient;
use revoq_proto::v1::expiry_reports_server::ExpiryReports;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::clock::millis;
use crate::peers::{ReplicaIdentity, caller};
use crate::state::CredentialState;

/// How long a report counts. A broker node repeats it every 30 s.
const REPORT_LIFETIME: Duration = Duration::from_secs(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The certificates of this replica, and of the broker nodes that report to it.
pub struct NodeCertificateReports {
    state: Arc<CredentialState>,
    identity: ReplicaIdentity,
    https: Mutex<Option<Validity>>,
    /// One report of fixed size per member of the cluster.
    brokers: Mutex<BTreeMap<u64, (Instant, v1::NodeCertificates)>>,
}

impl NodeCertificateReports {
    pub(super) fn new(state: Arc<CredentialState>, identity: ReplicaIdentity) -> NodeCertificateReports {
        NodeCertificateReports { state, identity, https: Mutex::default(), brokers: Mutex::default() }
    }

    /// Records the DER chain that this replica's HTTPS listener presents.
    pub fn set_https_chain(&self, chain: &[impl AsRef<[u8]>]) {
        *self.https.lock() = Validity::earliest(chain);
    }

    /// Returns the newest report of each node, from all replicas that respond.
    pub(super) async fn of_cluster(&self) -> BTreeMap<u64, v1::NodeCertificates> {
        let status = self.state.group.status();
        let others = status.members.iter().filter(|member| member.node != status.node);
        let remote = join_all(others.map(|member| self.of_replica(&member.address))).await;
        let mut reports: Vec<_> = remote.into_iter().flatten().flatten().chain(self.local()).collect();
        reports.sort_by_key(|report| Reverse(report.age_ms));
        reports.into_iter().map(|report| (report.node, report.certificates.unwrap_or_default())).collect()
    }

    async fn of_replica(&self, address: &str) -> Option<Vec<v1::ExpiryReport>> {
        let mut client = ExpiryReportsClient::new(self.state.peers.channel(address).ok()?);
        let response = timeout(RESPONSE_TIMEOUT, client.collect(v1::CollectExpiryRequest {})).await.ok()?;
        Some(response.ok()?.into_inner().reports)
    }

    fn local(&self) -> Vec<v1::ExpiryReport> {
        let own = v1::NodeCertificates {
            node: self.identity.chain().ok().and_then(|chain| Validity::of(&chain[0])).map(Into::into),
            server: self.https.lock().map(Into::into),
        };
        let own =
            v1::ExpiryReport { node: self.state.group.status().node, age_ms: 0, certificates: Some(own) };
        let mut brokers = self.brokers.lock();
        brokers.retain(|_, (received, _)| received.elapsed() < REPORT_LIFETIME);
        let reports = brokers.iter().map(|(&node, &(received, certificates))| v1::ExpiryReport {
            node,
            age_ms: millis(received.elapsed()),
            certificates: Some(certificates),
        });
        reports.chain([own]).collect()
    }
}

#[tonic::async_trait]
impl ExpiryReports for NodeCertificateReports {
    async fn report(
        &self,
        request: Request<v1::NodeCertificates>,
    ) -> Result<Response<v1::ReportExpiryResponse>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may report their certificates"));
        };
        self.brokers.lock().insert(node.0, (Instant::now(), request.into_inner()));
        Ok(Response::new(v1::ReportExpiryResponse {}))
    }

    async fn collect(
        &self,
        _: Request<v1::CollectExpiryRequest>,
    ) -> Result<Response<v1::CollectExpiryResponse>, Status> {
        Ok(Response::new(v1::CollectExpiryResponse { reports: self.local() }))
    }
}
