//! Cluster status, membership and recovery.

use revoq_credentials::NodeId;
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_proto::v1::cluster_server::Cluster;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, changed, respond, unpack_request};
use crate::lease::millis;
use crate::plane::NodeStatus;
use crate::survey::{RaftGroupSurvey, SurveyedReplica};

#[async_trait]
impl Cluster for GrpcApi {
    async fn status(
        &self,
        request: Request<v1::ClusterStatusRequest>,
    ) -> Result<Response<v1::ClusterStatusResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
            let status = self.operations.cluster_status(&caller).await?;
            let risks = status.survey.risks_of_stopping();
            Ok(v1::ClusterStatusResponse {
                cluster: status.name,
                leader: status.survey.credentials.leader.unwrap_or_default(),
                revision: status.revision.0,
                nodes: status.nodes.into_iter().map(node_status).collect(),
                lease_ms: millis(status.lease),
                tenants: status.counts.tenants,
                devices: status.counts.devices,
                certificates: status.counts.certificates,
                denied: status.counts.denied,
                node: status.node,
                digest: status.digest.into(),
                features: status.features,
                warnings: status.warnings,
                groups: status.survey.groups().map(group_status).collect(),
                safe_to_stop: risks.is_empty(),
                unsafe_to_stop_because: risks,
            })
        })
        .await
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        let (caller, v1::CreateJoinTokenRequest { kind, uses, ttl_ms }) = unpack_request(request);
        respond(async {
            let kind = values::node_kind("kind", kind)?;
            let uses = Some(uses).filter(|uses| *uses > 0);
            let (token, expires) = self.operations.create_join_token(&caller, kind, uses, ttl_ms).await?;
            Ok(v1::CreateJoinTokenResponse { token, expires_ms: expires.0 })
        })
        .await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, v1::RemoveNodeRequest { node }) = unpack_request(request);
        respond(async { Ok(changed(self.operations.remove_node(&caller, NodeId(node)).await?)) }).await
    }

    async fn resize(
        &self,
        request: Request<v1::ResizeRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, v1::ResizeRequest { replicas }) = unpack_request(request);
        respond(async { Ok(changed(GrpcApi::resize(self, &caller, replicas).await?)) }).await
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<v1::RestoreResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
            let (replica, revision) = self.operations.restore(&caller).await?;
            Ok(v1::RestoreResponse { replica, revision: revision.0 })
        })
        .await
    }

    async fn recover_messages(
        &self,
        request: Request<v1::RecoverMessagesRequest>,
    ) -> Result<Response<v1::RecoverMessagesResponse>, Status> {
        let (caller, v1::RecoverMessagesRequest { dry_run, others_are_lost }) = unpack_request(request);
        respond(async {
            let recovery = self.operations.recover_messages(&caller, others_are_lost, dry_run).await?;
            Ok(v1::RecoverMessagesResponse {
                last_index: recovery.survivor.last_log().1,
                replica: recovery.survivor.name,
                removed: recovery.removed.into_iter().map(|replica| replica.name).collect(),
            })
        })
        .await
    }

    async fn accept_clock(
        &self,
        request: Request<v1::AcceptClockRequest>,
    ) -> Result<Response<v1::AcceptClockResponse>, Status> {
        let (caller, v1::AcceptClockRequest { dry_run }) = unpack_request(request);
        respond(async {
            let (before, after) = self.operations.accept_clock(&caller, dry_run).await?;
            Ok(v1::AcceptClockResponse { before_ms: before.0, after_ms: after.0 })
        })
        .await
    }

    async fn root(
        &self,
        _: Request<v1::ClusterRootRequest>,
    ) -> Result<Response<v1::ClusterRootResponse>, Status> {
        respond(async { Ok(v1::ClusterRootResponse { certificate: self.operations.cluster_root()?.into() }) })
            .await
    }
}

fn group_status(group: &RaftGroupSurvey) -> v1::GroupStatus {
    let member = |replica: &SurveyedReplica| v1::group_status::Member {
        node: replica.node,
        name: replica.name.clone(),
        role: group.role(replica).to_owned(),
        applied: replica.report.progress().map(|progress| progress.applied),
        lag: group.lag(replica),
    };
    v1::GroupStatus {
        name: group.kind.name().to_owned(),
        leader: group.leader.unwrap_or_default(),
        committed: group.committed,
        outage: group.outage().unwrap_or_default(),
        replicas: group.replicas.iter().map(member).collect(),
    }
}

fn node_status(of: NodeStatus) -> v1::NodeStatus {
    v1::NodeStatus {
        status: of.status,
        revision: of.revision.0,
        sessions: of.sessions,
        lease_until_ms: of.lease_until.unwrap_or_default().0,
        lacks: of.lacks,
        no_link_to: of.no_link_to.into_iter().map(|node| node.0).collect(),
        drained_ms: of.drained.unwrap_or_default().0,
        ..v1::NodeStatus::from(&of.row)
    }
}
