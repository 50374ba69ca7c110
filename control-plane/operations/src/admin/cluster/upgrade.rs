//! Finalizing an upgrade, and the status of one that is not final.

use revoq_api::AdminAction;
use revoq_credentials::Feature;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::cluster::features::NodeFeatures;
use revoq_state::query;

use crate::admin::AdminOperations;

/// The action of a finalization in the audit log.
const FINALIZE_ACTION: &str = "cluster.finalize-upgrade";

impl AdminOperations {
    pub(crate) async fn finalize_upgrade(
        &self,
        _: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let permit = self.permit(AdminAction::FinalizeUpgrade)?;
        let finalized = self.cluster.finalize_upgrade().await;
        // Even an interrupted attempt may have made a rollback impossible.
        if finalized.is_ok() || self.cluster.is_final() {
            self.request.committed.set();
        }
        if finalized? {
            self.audit(permit, FINALIZE_ACTION, "cluster".to_owned(), None, String::new()).await?;
        }
        Ok(v1::ChangeResponse { revision: self.covering_revision(permit).await?.0, warnings: Vec::new() })
    }

    pub(crate) async fn check_upgrade(
        &self,
        request: v1::CheckUpgradeRequest,
    ) -> Result<v1::CheckUpgradeResponse, Error> {
        self.permit(AdminAction::CheckUpgrade)?;
        let feature =
            Feature::ALL.into_iter().find(|feature| feature.name() == request.feature).ok_or_else(|| {
                Error::Precondition(format!(
                    "nothing changed: this replica does not know `{}`; upgrade the cluster",
                    request.feature
                ))
            })?;
        let checked = match request.needs_final && feature == Feature::LATEST {
            true => self.cluster.require_upgrade().await,
            false => self.cluster.require_of_replicas(feature).await,
        };
        match checked {
            // The reason names nodes.
            Err(Error::Precondition(_)) if self.caller().bound_to().is_some() => Err(Error::Precondition(
                "nothing changed: the cluster is being upgraded; try again later".to_owned(),
            )),
            checked => checked.map(|()| v1::CheckUpgradeResponse {}),
        }
    }

    /// Says why the upgrade is not final.
    pub(super) async fn upgrade_warning(&self, known: &NodeFeatures) -> Result<Option<String>, Error> {
        if self.cluster.is_final() || query::cluster(&self.state.stale_read()?)?.is_none() {
            return Ok(None);
        }
        let unfinished = "the upgrade is not final; upgrade every node, and start those that are stopped";
        Ok(Some(self.cluster.postponement(known).await?.unwrap_or_else(|| unfinished.to_owned())))
    }
}
