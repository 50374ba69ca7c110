//! Operations for callers that authenticate with the replicas' secret: joining, including under the name of a
//! replica that lost its data, and changing the set of replicas.

use revoq_credentials::{NodeKind, NodeName, Operation, Revision, Seat, query};
use revoq_proto::convert::parse;
use revoq_proto::v1;

use super::GrpcApi;
use crate::access::{AuthenticatedCaller, AuthorizationProof};
use crate::error::Error;

impl GrpcApi {
    /// Sets the desired replicas of the cluster.
    pub(crate) async fn resize(
        &self,
        caller: &AuthenticatedCaller,
        replicas: Vec<v1::Seat>,
    ) -> Result<Revision, Error> {
        let seat = |seat: v1::Seat| Ok(Seat { name: parse("name", &seat.name)?, address: seat.address });
        let replicas = replicas.into_iter().map(seat).collect::<Result<_, Error>>()?;
        self.operations.resize(caller, replicas).await
    }

    /// Returns the desired replicas of the cluster. Empty if they were never set.
    pub(crate) fn desired_replicas(&self) -> Result<Vec<Seat>, Error> {
        Ok(query::desired_replicas(&self.operations.plane.stale_read()?)?)
    }

    /// Admits a replica that is already authenticated. Only the leader does this, so that admissions are
    /// serialized.
    pub(crate) async fn admit(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        let name: NodeName = parse("name", &request.name)?;
        let operations = &self.operations;
        if !operations.plane.group.leadership().borrow().is_leader {
            return Err(Error::Unavailable("this replica is not the leader".to_owned()));
        }
        let joining = AuthenticatedCaller::Joining { kind: NodeKind::Replica, name: name.clone() };
        let permit = AuthorizationProof::node(&joining);
        let existing = {
            let nodes = query::nodes(&operations.read(permit).await?)?;
            nodes.into_iter().find(|node| node.kind == NodeKind::Replica && node.name == name)
        };
        if let Some(existing) = existing {
            tracing::info!(node = existing.id.0, name = %name, "a replica lost its data and is rejoining");
            operations.change(permit, Operation::RemoveNode { node: existing.id }).await?;
        }
        let (token, _) = operations.create_single_use_join_token(NodeKind::Replica).await?;
        self.join_node(&v1::JoinRequest { token, ..request }).await
    }
}
