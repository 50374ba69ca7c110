//! Cluster status, join tokens and node removal.

use std::time::Duration;

use aws_lc_rs::rand;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::query::ClusterRowCounts;
use revoq_credentials::{
    Feature, Fingerprint, JoinToken, Millis, Node, NodeFenceStep, NodeId, NodeKind, Operation, Revision,
    query,
};
use revoq_replica::Error;
use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_replica::cluster::survey::{ClusterSurvey, RaftGroupSurvey};
use revoq_replica::fence::NodeStatus;

use super::{AdminOperations, DAY_MS, ttl, warnings};

/// The default lifetime of a join token.
const TOKEN_TTL_MS: u64 = 60 * 60 * 1_000;
const SINGLE_USE_TOKEN_TTL_MS: u64 = 60_000;
const TOKEN_TTL_MAX_MS: u64 = 366 * DAY_MS;

/// The cluster as the responding replica sees it.
pub(crate) struct ClusterStatus {
    pub(crate) name: String,
    pub(crate) survey: ClusterSurvey,
    /// The revision that the responding replica has applied.
    pub(crate) revision: Revision,
    pub(crate) nodes: Vec<NodeStatus>,
    pub(crate) lease: Duration,
    pub(crate) counts: ClusterRowCounts,
    /// The responding replica.
    pub(crate) node: u64,
    pub(crate) digest: Vec<u8>,
    /// The features in use. Nodes that do not support them are rejected.
    pub(crate) features: Vec<String>,
    /// Warnings about conditions that need an operator's attention.
    pub(crate) warnings: Vec<String>,
}

impl AdminOperations {
    /// Uses this replica's own state and the reports of the others, so it works without a quorum.
    pub(crate) async fn cluster_status(&self, caller: &AuthenticatedCaller) -> Result<ClusterStatus, Error> {
        let permit = self.access.permit(caller, AdminAction::ShowCluster)?;
        let (survey, brokers, known) =
            tokio::join!(self.cluster.survey(), self.fencing.broker_status(), self.cluster.node_features());
        let (survey, group) = (survey?, self.state.group.status());
        let mut status = {
            let reader = self.state.stale_read()?;
            let settings = query::settings(&reader)?;
            let has_policies = self.state.is_in_use(Feature::Policies);
            let mut warnings = warnings::of_settings(&settings);
            warnings.extend(query::restored(&reader)?.map(|_| AWAITS_REPLAY.to_owned()));
            if permit.tenant().is_none() {
                warnings.extend(warnings::of_tenants(&reader, has_policies)?);
            }
            warnings.extend(warnings::of_drained(&reader)?);
            warnings.extend(warnings::of_certificates(&reader, caller.scope())?);
            warnings.extend(self.state.clock_warnings());
            ClusterStatus {
                name: query::cluster(&reader)?.map(|cluster| cluster.name).unwrap_or_default(),
                revision: Revision(reader.applied()),
                nodes: replicas(&query::nodes(&reader)?, &survey.credentials, &group),
                survey,
                lease: settings.lease,
                counts: query::counts(&reader)?,
                node: group.node,
                digest: reader.digest().to_vec(),
                features: self.state.features.needed().to_vec(),
                warnings,
            }
        };
        status.nodes.extend(brokers);
        for node in &mut status.nodes {
            node.lacks = known.lacks(node.row.id.0);
        }
        Ok(status)
    }

    /// Creates a join token. If `uses` is `None`, it can be used any number of times (broker nodes only). A
    /// `ttl_ms` of 0 means one hour.
    pub async fn create_join_token(
        &self,
        caller: &AuthenticatedCaller,
        kind: NodeKind,
        uses: Option<u32>,
        ttl_ms: u64,
    ) -> Result<(String, Millis), Error> {
        let permit = self.access.permit(caller, AdminAction::CreateJoinToken)?;
        let ttl_ms = ttl(ttl_ms, TOKEN_TTL_MS, TOKEN_TTL_MAX_MS)?;
        if kind == NodeKind::Replica && uses.is_none() {
            return Err(Error::invalid(
                "uses",
                0,
                "a join token for replicas needs a limited number of uses, for example 1",
            ));
        }
        let mut secret = [0; 32];
        rand::fill(&mut secret).map_err(|_| Error::Randomness)?;
        let root = self.cluster_authority(&self.read(permit).await?)?.root().to_vec();
        let token = revoq_proto::token::JoinToken { authority_der: root, secret };
        let expires = self.now().plus(ttl_ms);
        let row = JoinToken { hash: Fingerprint::of(&secret).0, kind, uses_left: uses, expires };
        self.change(permit, Operation::CreateJoinToken { token: row }).await?;
        Ok((token.to_string(), expires))
    }

    /// Creates a single-use join token for immediate use. The requester must already be authenticated.
    pub(crate) fn create_single_use_join_token(
        &self,
        kind: NodeKind,
    ) -> impl Future<Output = Result<(String, Millis), Error>> {
        self.create_join_token(&AuthenticatedCaller::Local, kind, Some(1), SINGLE_USE_TOKEN_TTL_MS)
    }

    pub(crate) async fn remove_node(
        &self,
        caller: &AuthenticatedCaller,
        node: NodeId,
    ) -> Result<Revision, Error> {
        let permit = self.access.permit(caller, AdminAction::RemoveNode)?;
        let reader = self.read(permit).await?;
        let replicas = query::nodes(&reader)?.iter().filter(|node| node.kind == NodeKind::Replica).count();
        let (row, mut seats) = (query::node(&reader, node)?, query::desired_replicas(&reader)?);
        drop(reader);
        let is_broker = row.as_ref().is_some_and(|row| row.kind == NodeKind::Broker);
        let replica = row.filter(|row| row.kind == NodeKind::Replica);
        if replica.is_some() && replicas == 1 {
            return Err(Error::Precondition(format!(
                "node {node} is the last replica and holds all data; add another replica first"
            )));
        }
        if let Some(row) = replica.as_ref().filter(|row| seats.iter().any(|seat| seat.name == row.name)) {
            // Otherwise the replica could rejoin immediately with the shared secret.
            seats.retain(|seat| seat.name != row.name);
            return self.resize(caller, seats).await;
        }
        if replica.is_some() {
            self.check_removal(&[node.0]).await?;
        }
        let operation = if is_broker && self.state.is_in_use(Feature::NodeFencing) {
            Operation::FenceNode { node, step: NodeFenceStep::Remove }
        } else {
            Operation::RemoveNode { node }
        };
        Ok(self.change(permit, operation).await?.revision)
    }

    /// Returns the cluster's root certificate as DER. It is public and never changes, so a local read
    /// suffices.
    pub(crate) fn cluster_root(&self) -> Result<Vec<u8>, Error> {
        Ok(self.cluster_authority(&self.state.stale_read()?)?.root().to_vec())
    }
}

fn replicas(nodes: &[Node], survey: &RaftGroupSurvey, local: &revoq_consensus::Status) -> Vec<NodeStatus> {
    let status = |node: &Node| {
        // A replica that joined during the survey is not in it.
        let Some(replica) = survey.replica(node.id.0) else { return NodeStatus::new(node, "learner") };
        let matched = || local.members.iter().find(|member| member.node == node.id.0)?.matched;
        let applied = replica.report.progress().map(|progress| progress.applied).or_else(matched);
        NodeStatus {
            revision: Revision(applied.unwrap_or_default()),
            ..NodeStatus::new(node, survey.role(replica))
        }
    };
    nodes.iter().filter(|node| node.kind == NodeKind::Replica).map(status).collect()
}
