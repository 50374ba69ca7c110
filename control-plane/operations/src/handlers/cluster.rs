//! Cluster status, membership and recovery.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::{NodeId, Seat};
use revoq_proto::convert::{parse, values};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::clock::millis;
use revoq_replica::cluster::survey::{RaftGroupSurvey, SurveyedReplica};
use revoq_replica::fence::NodeStatus;

use super::{Handlers, changed};

impl Handlers {
    pub(super) async fn show_cluster(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::ClusterStatusRequest,
    ) -> Result<v1::ClusterStatusResponse, Error> {
        let status = self.operations.cluster_status(caller).await?;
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
    }

    pub(super) async fn create_join_token(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Error> {
        let v1::CreateJoinTokenRequest { kind, uses, ttl_ms } = request;
        let kind = values::node_kind("kind", kind)?;
        let uses = Some(uses).filter(|uses| *uses > 0);
        let (token, expires) = self.operations.create_join_token(caller, kind, uses, ttl_ms).await?;
        Ok(v1::CreateJoinTokenResponse { token, expires_ms: expires.0 })
    }

    pub(super) async fn remove_node(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let v1::RemoveNodeRequest { node } = request;
        Ok(changed(self.operations.remove_node(caller, NodeId(node)).await?))
    }

    pub(super) async fn resize(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ResizeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let v1::ResizeRequest { replicas } = request;
        let seat = |seat: v1::Seat| Ok(Seat { name: parse("name", &seat.name)?, address: seat.address });
        let replicas = replicas.into_iter().map(seat).collect::<Result<_, Error>>()?;
        Ok(changed(self.operations.resize(caller, replicas).await?))
    }

    pub(super) async fn restore(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::RestoreRequest,
    ) -> Result<v1::RestoreResponse, Error> {
        let (replica, revision) = self.operations.restore(caller).await?;
        Ok(v1::RestoreResponse { replica, revision: revision.0 })
    }

    pub(super) async fn recover_messages(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RecoverMessagesRequest,
    ) -> Result<v1::RecoverMessagesResponse, Error> {
        let v1::RecoverMessagesRequest { dry_run, others_are_lost } = request;
        let recovery = self.operations.recover_messages(caller, others_are_lost, dry_run).await?;
        Ok(v1::RecoverMessagesResponse {
            last_index: recovery.survivor.last_log().1,
            replica: recovery.survivor.name,
            removed: recovery.removed.into_iter().map(|replica| replica.name).collect(),
        })
    }

    pub(super) async fn accept_clock(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AcceptClockRequest,
    ) -> Result<v1::AcceptClockResponse, Error> {
        let v1::AcceptClockRequest { dry_run } = request;
        let (before, after) = self.operations.accept_clock(caller, dry_run).await?;
        Ok(v1::AcceptClockResponse { before_ms: before.0, after_ms: after.0 })
    }

    pub(super) async fn cluster_root(
        &self,
        _: &AuthenticatedCaller,
        _: v1::ClusterRootRequest,
    ) -> Result<v1::ClusterRootResponse, Error> {
        Ok(v1::ClusterRootResponse { certificate: self.operations.cluster_root()?.into() })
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
