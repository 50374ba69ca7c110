//! Finalizing an upgrade, and the status of one that is not final.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::Feature;
use revoq_credentials::features::Release;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::cluster::features::NodeFeatures;
use revoq_replica::cluster::upgrade::FINAL_FEATURES;
use revoq_state::query;

use crate::admin::AdminOperations;

/// The action of a finalization in the audit log.
pub(crate) const FINALIZE_ACTION: &str = "cluster.finalize-upgrade";

/// The features without which a denial can be missed, each with the fault that it fixes.
const CREDENTIAL_FIXES: &[(Feature, &str)] = &[
    (Feature::DurableRevocation, "a denial can miss certificates below an authority, or be pruned too early"),
    (
        Feature::DerivedDenials,
        "a denial can miss renewed certificates, certificates lost in a recovery, and JWTs",
    ),
];
/// The same for clusters with a message log.
const MESSAGE_FIXES: &[(Feature, &str)] = &[
    (Feature::WillAuthorization, "a stored will can be published without authorization"),
    (Feature::MemberSearch, "a shared subscription with many former members can miss messages"),
    (Feature::SessionOrdering, "a session takeover can reorder messages"),
    (
        Feature::CompleteDelivery,
        "shared subscriptions can miss acknowledged messages, and a retained message can be lost over quota",
    ),
];

impl AdminOperations {
    /// Returns a revision whose fence covers the denials that the migration has applied.
    pub(crate) async fn finalize_upgrade(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let permit = self.access.permit(caller, AdminAction::FinalizeUpgrade)?;
        let finalized = self.cluster.finalize_upgrade().await;
        // Even an interrupted attempt may have made a rollback impossible.
        if finalized.is_ok() || FINAL_FEATURES.into_iter().any(|feature| self.state.is_in_use(feature)) {
            self.committed.set();
        }
        if finalized? {
            self.audit(permit, FINALIZE_ACTION, "cluster".to_owned(), String::new()).await?;
        }
        self.cluster.migrate_to_format_4().await?;
        Ok(v1::ChangeResponse { revision: self.covering_revision(permit).await?.0, warnings: Vec::new() })
    }

    /// Says why the upgrade is not final, and names the safety fixes that wait for it.
    pub(super) async fn upgrade_warnings(&self, known: &NodeFeatures) -> Result<Vec<String>, Error> {
        if query::cluster(&self.state.stale_read()?)?.is_none()
            || self.state.is_in_use(Feature::DerivedDenials)
        {
            return Ok(Vec::new());
        }
        let mut warnings = Vec::new();
        if !self.cluster.is_final(Release::CURRENT) {
            let reason = self.cluster.postponement(Feature::DerivedDenials, known).await?;
            let unfinished = "the upgrade is not final; upgrade every node, and start those that are stopped";
            warnings.push(reason.unwrap_or_else(|| unfinished.to_owned()));
        }
        let of_messages = MESSAGE_FIXES.iter().filter(|_| self.state.is_in_use(Feature::Messages));
        for (feature, fault) in CREDENTIAL_FIXES.iter().chain(of_messages) {
            if !self.state.is_in_use(*feature) {
                warnings.push(format!("the safety fix {feature} is waiting for the upgrade: {fault}"));
            }
        }
        Ok(warnings)
    }
}
