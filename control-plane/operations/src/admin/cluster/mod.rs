//! Cluster status, join tokens and node removal.

mod archiving;
mod authority;
mod backup;
mod clock;
mod disks;
mod kept_defaults;
mod keys;
mod nodes;
pub(super) mod open;
mod opening;
pub(super) mod outbound;
mod overload;
mod resize;
mod restore;
pub(super) mod setting_values;
pub(super) mod settings;
pub(super) mod upgrade;
pub(super) mod warnings;

use async_recursion::async_recursion as boxed;
use aws_lc_rs::rand;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Fingerprint, Millis, Node, NodeFenceStep, NodeId, NodeKind};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::clock::millis;
use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_replica::cluster::survey::{RaftGroupSurvey, SurveyedReplica};
use revoq_replica::state::DRILL;
use revoq_state::{JoinToken, Operation, query};

use super::certificates::expiry;
use super::{AdminOperations, DAY_MS, changed, ttl};

/// The default lifetime of a join token.
const TOKEN_TTL_MS: u64 = 60 * 60 * 1_000;
const SINGLE_USE_TOKEN_TTL_MS: u64 = 60_000;
const TOKEN_TTL_MAX_MS: u64 = 366 * DAY_MS;

impl AdminOperations {
    /// Uses this replica's own state and the reports of the others, so it works without a quorum.
    pub(super) async fn show_cluster(
        &self,
        _: v1::ClusterStatusRequest,
    ) -> Result<v1::ClusterStatusResponse, Error> {
        let caller = self.caller();
        let permit = self.permit(AdminAction::ShowCluster)?;
        let (survey, brokers, known, shed, archive, signer, summaries) = tokio::join!(
            self.cluster.survey(),
            self.fencing.broker_status(),
            self.cluster.node_features(),
            self.brokers.load.of_cluster(),
            Box::pin(self.archiver.warnings()),
            Box::pin(self.signer_warnings()),
            self.expiry.refresh()
        );
        let summaries = if caller.scope().is_none() { summaries? } else { Vec::new() };
        let survey = survey?;
        let group = self.state.group.status();
        let reader = self.state.stale_read()?;
        let settings = query::settings(&reader)?;
        let mut warnings = warnings::of_stolen_keys(&reader, caller.scope())?;
        warnings.extend(kept_defaults::warnings(&reader, caller.scope())?);
        warnings.extend(query::restored(&reader)?.map(|_| AWAITS_REPLAY.to_owned()));
        warnings.extend(self.state.is_drill().then(|| DRILL.to_owned()));
        if permit.tenant().is_none() {
            warnings.extend(self.disk_warning().await?);
            warnings.extend(self.upgrade_warning(&known).await?);
            warnings.extend(restore::status_warning(&reader)?);
            warnings.extend(self.unconfirmed_time_warning(&reader)?);
            warnings.extend(self.authority_warning(&reader));
            warnings.extend(archive?);
            warnings.extend(signer?);
            warnings.extend(self.cluster.secrets_warning().map(str::to_owned));
        }
        warnings.extend(super::policies::imported::warning(&reader, caller.scope())?);
        warnings.extend(warnings::of_full_mesh(&brokers));
        warnings.extend(overload::warnings(&brokers, &shed));
        warnings.extend(warnings::of_drained(&reader)?);
        warnings.extend(warnings::of_certificates(&reader, caller.scope())?);
        warnings.extend(warnings::of_spared_successors(&reader, caller.scope())?);
        warnings.extend(self.state.clock_warnings());
        warnings.extend(summaries.iter().filter_map(|(kind, summary)| expiry::warning(*kind, summary)));
        let mut nodes = replicas(&query::nodes(&reader)?, &survey.credentials, &group);
        nodes.extend(brokers);
        for node in &mut nodes {
            node.lacks = known.lacks(node.node);
        }
        let counts = query::counts(&reader)?;
        let risks = survey.risks_of_stopping();
        Ok(v1::ClusterStatusResponse {
            cluster: query::cluster(&reader)?.map_or_default(|cluster| cluster.name),
            leader: survey.credentials.leader.unwrap_or_default(),
            revision: reader.applied(),
            nodes,
            lease_ms: millis(settings.lease),
            tenants: counts.tenants,
            devices: counts.devices,
            certificates: counts.certificates,
            denied: counts.denied,
            node: group.node,
            digest: reader.digest().to_vec().into(),
            features: self.state.features.needed().to_vec(),
            warnings,
            groups: survey.groups().map(group_status).collect(),
            safe_to_stop: risks.is_empty(),
            unsafe_to_stop_because: risks,
            expiry: summaries.into_iter().map(|(kind, summary)| expiry::status(kind, summary)).collect(),
        })
    }

    pub(super) async fn create_join_token(
        &self,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Error> {
        let v1::CreateJoinTokenRequest { kind, uses, ttl_ms } = request;
        let kind = values::node_kind("kind", kind)?;
        let uses = Some(uses).filter(|uses| *uses > 0);
        let (token, expires) = self.new_join_token(kind, uses, ttl_ms).await?;
        Ok(v1::CreateJoinTokenResponse { token, expires_ms: expires.0 })
    }

    /// Creates a join token. If `uses` is `None`, it can be used any number of times (broker nodes only). A
    /// `ttl_ms` of 0 means one hour.
    #[boxed]
    pub async fn new_join_token(
        &self,
        kind: NodeKind,
        uses: Option<u32>,
        ttl_ms: u64,
    ) -> Result<(String, Millis), Error> {
        let permit = self.permit(AdminAction::CreateJoinToken)?;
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
        let root = self.cluster.authority(&self.read(permit).await?)?.root().to_vec();
        let token = revoq_proto::token::JoinToken { authority_der: root, secret };
        let expires = self.now().plus(ttl_ms);
        let row = JoinToken { hash: Fingerprint::of(&secret).0, kind, uses_left: uses, expires };
        self.change(permit, Operation::CreateJoinToken { token: row }).await?;
        Ok((token.to_string(), expires))
    }

    /// Creates a single-use join token for immediate use. The requester must already be authenticated.
    pub(crate) async fn create_single_use_join_token(
        &self,
        kind: NodeKind,
    ) -> Result<(String, Millis), Error> {
        self.acting_for(&AuthenticatedCaller::Local)
            .new_join_token(kind, Some(1), SINGLE_USE_TOKEN_TTL_MS)
            .await
    }

    pub(super) async fn remove_node(
        &self,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let node = NodeId(request.node);
        let permit = self.permit(AdminAction::RemoveNode)?;
        let reader = self.read(permit).await?;
        let replicas = query::nodes(&reader)?.iter().filter(|node| node.kind == NodeKind::Replica).count();
        let row = query::node(&reader, node)?;
        let mut seats = query::desired_replicas(&reader)?;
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
            return self.set_replicas(seats).await;
        }
        if replica.is_some() {
            self.check_removal(&[node.0]).await?;
        }
        let operation = if is_broker {
            Operation::FenceNode { node, step: NodeFenceStep::Remove }
        } else {
            Operation::RemoveNode { node }
        };
        self.change(permit, operation).await.map(changed)
    }

    /// Returns the cluster's root certificate as DER. It is public and never changes, so a local read
    /// suffices.
    pub(super) async fn cluster_root(
        &self,
        _: v1::ClusterRootRequest,
    ) -> Result<v1::ClusterRootResponse, Error> {
        let authority = self.cluster.authority(&self.state.stale_read()?)?;
        Ok(v1::ClusterRootResponse { certificate: authority.root().to_vec().into() })
    }
}

fn replicas(
    nodes: &[Node],
    survey: &RaftGroupSurvey,
    local: &revoq_consensus::Status,
) -> Vec<v1::NodeStatus> {
    let status = |node: &Node| {
        // A replica that joined during the survey is not in it.
        let Some(replica) = survey.replica(node.id.0) else {
            return v1::NodeStatus { status: "learner".to_owned(), ..node.into() };
        };
        let matched = || local.members.iter().find(|member| member.node == node.id.0)?.matched;
        let applied = replica.report.progress().map(|progress| progress.applied).or_else(matched);
        let status = survey.role(replica).to_owned();
        v1::NodeStatus { status, revision: applied.unwrap_or_default(), ..node.into() }
    };
    nodes.iter().filter(|node| node.kind == NodeKind::Replica).map(status).collect()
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
