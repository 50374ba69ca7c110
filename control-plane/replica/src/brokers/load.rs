//! The broker nodes that shed load. A node reports to any one replica, and the replicas query each other.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_proto::v1;
use revoq_proto::v1::load_reports_client::LoadReportsClient;
use revoq_proto::v1::load_reports_server::LoadReports;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::peers::caller;
use crate::state::CredentialState;

/// How long a report counts.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest report of each broker node that reports to this replica.
pub struct ShedLoad {
    state: Arc<CredentialState>,
    reports: Mutex<BTreeMap<u64, (Instant, v1::ShedConnections)>>,
}

impl ShedLoad {
    pub(crate) fn new(state: Arc<CredentialState>) -> ShedLoad {
        ShedLoad { state, reports: Mutex::default() }
    }

    /// Returns the recent reports by node, from all replicas that respond.
    #[boxed]
    pub async fn of_cluster(&self) -> BTreeMap<u64, v1::ShedConnections> {
        let raft = self.state.group.status();
        let queries = raft.members.iter().filter(|member| member.node != raft.node).map(|member| async {
            let mut client = LoadReportsClient::new(self.state.peers.channel(&member.address).ok()?);
            timeout(RESPONSE_TIMEOUT, client.collect(v1::CollectLoadRequest {})).await.ok()?.ok()
        });
        let responses = join_all(queries).await.into_iter().flatten();
        responses.flat_map(|response| response.into_inner().nodes).chain(self.local()).collect()
    }

    fn local(&self) -> HashMap<u64, v1::ShedConnections> {
        let reports = self.reports.lock();
        let recent = reports.iter().filter(|(_, (received, _))| received.elapsed() < REPORT_LIFETIME);
        recent.map(|(node, (_, shed))| (*node, *shed)).collect()
    }
}

#[tonic::async_trait]
impl LoadReports for ShedLoad {
    async fn report(
        &self,
        request: Request<v1::ShedConnections>,
    ) -> Result<Response<v1::ReportLoadResponse>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may report their load"));
        };
        let mut reports = self.reports.lock();
        reports.retain(|_, (received, _)| received.elapsed() < REPORT_LIFETIME);
        reports.insert(node.0, (Instant::now(), request.into_inner()));
        Ok(Response::new(v1::ReportLoadResponse {}))
    }

    async fn collect(
        &self,
        _: Request<v1::CollectLoadRequest>,
    ) -> Result<Response<v1::CollectLoadResponse>, Status> {
        Ok(Response::new(v1::CollectLoadResponse { nodes: self.local() }))
    }
}
