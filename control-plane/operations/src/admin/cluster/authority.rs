//! Renewal of the cluster authority.

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::Administrator;
use revoq_credentials::expiry::Validity;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::expiry::cluster_authority_warning;
use revoq_state::cluster::authority::AuthorityStep;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    pub(crate) async fn show_cluster_authority(
        &self,
        _: v1::ShowClusterAuthorityRequest,
    ) -> Result<v1::ClusterAuthorityStatus, Error> {
        self.authority_status(&self.read(self.permit(AdminAction::ShowClusterAuthority)?).await?)
    }

    pub(crate) async fn renew_cluster_authority(
        &self,
        _: v1::RenewClusterAuthorityRequest,
    ) -> Result<v1::ClusterAuthorityStatus, Error> {
        let permit = self.permit(AdminAction::RenewClusterAuthority)?;
        let reader = self.read(permit).await?;
        let name = query::cluster(&reader)?.map_or_default(|cluster| cluster.name);
        let renewed = self.cluster.authority(&reader)?.renew(&name, self.now())?;
        drop(reader);
        self.take_authority_step(permit, AuthorityStep::Renew(renewed.into())).await
    }

    pub(crate) async fn retire_cluster_authority(
        &self,
        request: v1::RetireClusterAuthorityRequest,
    ) -> Result<v1::ClusterAuthorityStatus, Error> {
        let permit = self.permit(AdminAction::RetireClusterAuthority)?;
        let status = self.authority_status(&self.read(permit).await?)?;
        // Even a command without effect would enable the feature, and so prevent a rollback.
        if status.previous_root.is_empty() {
            return Ok(status);
        }
        let step = AuthorityStep::Retire { generation: status.generation, force: request.force };
        self.take_authority_step(permit, step).await
    }

    pub(super) fn authority_warning(&self, reader: &StateReader) -> Option<String> {
        cluster_authority_warning(&self.cluster.authority(reader).ok()?, self.now())
    }

    async fn take_authority_step(
        &self,
        permit: AuthorizationProof<'_>,
        step: AuthorityStep,
    ) -> Result<v1::ClusterAuthorityStatus, Error> {
        let changed = self.change(permit, Operation::ClusterAuthority(step)).await?.changed > 0;
        Ok(v1::ClusterAuthorityStatus { changed, ..self.authority_status(&self.read(permit).await?)? })
    }

    fn authority_status(&self, reader: &StateReader) -> Result<v1::ClusterAuthorityStatus, Error> {
        let authority = self.cluster.authority(reader)?;
        let (nodes, administrators) = query::previous_authority_users(reader, self.now())?;
        let previous = authority.renewals().previous.as_ref();
        Ok(v1::ClusterAuthorityStatus {
            revision: reader.applied(),
            changed: false,
            generation: authority.renewals().generation(),
            root: authority.root().to_vec().into(),
            not_after_ms: Validity::of(authority.issuing()).map_or(0, |validity| validity.not_after.0),
            previous_root: previous.map_or_default(|previous| previous.root.clone()).into(),
            overlap_ends_ms: authority.overlap_end().map_or(0, |end| end.0),
            pending_nodes: nodes.iter().map(|node| format!("{} (node {})", node.name, node.id)).collect(),
            pending_administrators: administrators.iter().map(Administrator::full_name).collect(),
        })
    }
}
