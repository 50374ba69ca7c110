//! Admits nodes that authenticate with a shared secret, including a replica that has lost its data.

use async_recursion::async_recursion as boxed;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::{NodeKind, NodeName};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{Operation, Seat, query};

use super::NodeOperations;
use crate::access::AuthorizationProof;

impl NodeOperations {
    /// Returns a single-use join token for a broker node that knows the shared secret.
    #[boxed]
    pub async fn invite_broker(&self) -> Result<String, Error> {
        Ok(self.operations.create_single_use_join_token(NodeKind::Broker).await?.0)
    }

    /// Returns the desired replicas of the cluster. Empty if they were never set.
    pub fn desired_replicas(&self) -> Result<Vec<Seat>, Error> {
        Ok(query::desired_replicas(&self.operations.state.stale_read()?)?)
    }

    /// Admits a replica that is already authenticated. Only the leader does this, so that admissions are
    /// serialized.
    #[boxed]
    pub async fn admit(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        let name: NodeName = parse("name", &request.name)?;
        let operations = &self.operations;
        if !operations.state.group.leadership().borrow().is_leader {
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
