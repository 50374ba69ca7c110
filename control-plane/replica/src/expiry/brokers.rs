//! The `NodeRenewal` service, with which broker nodes follow the cluster authority.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_credentials::expiry::{Validity, is_broker_renewal_due};
use revoq_credentials::{Fingerprint, NodeId, NodeKind};
use revoq_proto::v1;
use revoq_proto::v1::node_renewal_server::NodeRenewal;
use revoq_state::cluster::authority::AuthorityStep;
use revoq_state::{Operation, query};
use tonic::{Request, Response, Status};

use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::{ReplicaIdentity, caller};

/// Serves the trust anchors and the certificates of broker nodes.
pub struct NodeRenewalService {
    pub(super) cluster: Arc<Cluster>,
    pub(super) identity: ReplicaIdentity,
}

impl NodeRenewalService {
    fn describe(&self, node: NodeId) -> Result<v1::ClusterIssuers, Error> {
        let reader = self.cluster.state.stale_read()?;
        let authority = self.cluster.authority(&reader)?;
        let previous = authority.serving_previous(self.cluster.state.clock.now());
        let trusted: BTreeSet<_> = authority.issuers().cloned().chain(self.identity.issuers()).collect();
        Ok(v1::ClusterIssuers {
            revision: reader.applied(),
            generation: authority.renewals().generation(),
            current: authority.issuing().to_vec().into(),
            of_listeners: previous.map_or(authority.issuing(), |previous| &previous.issuing).to_vec().into(),
            trusted: trusted.into_iter().map(Into::into).collect(),
            awaits_confirmation: query::awaits_confirmation(&reader, authority.renewals(), node)?,
        })
    }

    async fn issue(&self, actor: &str, node: NodeId, leaf: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
        let reader = self.cluster.state.read().await?;
        let current = Fingerprint::of(leaf);
        if query::node_by_fingerprint(&reader, &current)?.is_none_or(|holder| holder.id != node) {
            return Err(Error::invalid("certificate", current, "send the calling node's own certificate"));
        }
        let authority = self.cluster.authority(&reader)?;
        let now = self.cluster.state.clock.now();
        drop(reader);
        if !is_broker_renewal_due(leaf, authority.issuing(), now) {
            return Err(Error::Precondition(
                "no renewal is due by cluster time; check the node's clock".to_owned(),
            ));
        }
        let chain = authority.renew_node(NodeKind::Broker, leaf, now)?;
        let not_after = Validity::of(&chain[0]).map_or_default(|validity| validity.not_after);
        let renewed = Fingerprint::of(&chain[0]);
        self.propose(actor, AuthorityStep::RenewBroker { node, current, renewed, not_after }).await?;
        // This replica must know the certificate before the node presents it.
        self.cluster.state.read().await?;
        Ok(chain)
    }

    async fn propose(&self, actor: &str, step: AuthorityStep) -> Result<(), Error> {
        self.cluster.propose(actor, Operation::ClusterAuthority(step)).await??;
        Ok(())
    }
}

#[tonic::async_trait]
impl NodeRenewal for NodeRenewalService {
    async fn issuers(
        &self,
        request: Request<v1::ClusterIssuersRequest>,
    ) -> Result<Response<v1::ClusterIssuers>, Status> {
        Ok(Response::new(self.describe(broker(&request)?.1)?))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewNodeRequest>,
    ) -> Result<Response<v1::RenewNodeResponse>, Status> {
        let (actor, node) = broker(&request)?;
        let chain = self.issue(&actor, node, &request.get_ref().certificate).await?;
        Ok(Response::new(v1::RenewNodeResponse { certificates: chain.into_iter().map(Into::into).collect() }))
    }

    async fn confirm(
        &self,
        request: Request<v1::ConfirmAuthorityRequest>,
    ) -> Result<Response<v1::ConfirmAuthorityResponse>, Status> {
        let (actor, node) = broker(&request)?;
        if self.describe(node)?.awaits_confirmation {
            self.propose(&actor, AuthorityStep::Confirm { node, generation: request.get_ref().generation })
                .await?;
        }
        Ok(Response::new(v1::ConfirmAuthorityResponse {}))
    }
}

/// Returns the caller's name for the audit log, and its id.
fn broker<T>(request: &Request<T>) -> Result<(String, NodeId), Status> {
    match &caller(request) {
        caller @ AuthenticatedCaller::Broker { node, .. } => Ok((caller.to_string(), *node)),
        _ => Err(Status::permission_denied("only broker nodes may renew their certificates this way")),
    }
}
