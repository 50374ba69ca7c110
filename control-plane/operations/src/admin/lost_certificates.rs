//! Keeps a denial from reporting success while it can miss certificates whose rows a recovery has lost.
//!
//! Before format 4, broker nodes deny issued certificates by fingerprint, which only a row provides.

use std::sync::atomic::Ordering;

use revoq_credentials::{RevocationReason, Selector, Transition, epoch, query};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;

use super::AdminOperations;

const NOT_REACHED: &str = "the denial does not reach any certificate that was lost in a restore or forced \
    recovery, so a device may still connect; upgrade every node, run `revoqctl cluster finalize-upgrade`, and \
    repeat this command";

/// Whether a transition denies certificates that it does not name: those of a device, or successors.
pub(super) fn may_be_denied_by(selector: &Selector, transition: Transition) -> bool {
    transition != Transition::Reactivate
        && match selector {
            Selector::Device { .. } | Selector::Label { .. } | Selector::IssuedBefore { .. } => true,
            Selector::Id(_)
            | Selector::Fingerprint(_)
            | Selector::Serial { .. }
            | Selector::Authority { .. } => transition != Transition::Revoke(RevocationReason::Superseded),
            Selector::Tenant(_)
            | Selector::Password { .. }
            | Selector::Token(_)
            | Selector::DeviceTokens { .. } => false,
        }
}

impl AdminOperations {
    /// Whether a denial that is proposed now may precede the migration to format 4.
    pub(super) fn precedes_migration(&self) -> Result<bool, Error> {
        Ok(!query::derives_denials(&self.state.stale_read()?)?)
    }

    /// After a denial that preceded the migration, fails if the cluster may have been recovered. A dry run gets a
    /// warning.
    pub(super) async fn check_lost_certificates(&self, dry_run: bool) -> Result<Option<String>, Error> {
        let (reader, mut searched) = (self.state.read().await?, self.audit_searched.load(Ordering::Relaxed));
        let (was_recovered, searched) =
            run_blocking(move || Ok((epoch::may_be_recovered(&reader, &mut searched)?, searched))).await?;
        self.audit_searched.fetch_max(searched, Ordering::Relaxed);
        if was_recovered && !dry_run {
            return Err(Error::Precondition(format!("the change is committed, but {NOT_REACHED}")));
        }
        Ok(was_recovered.then(|| NOT_REACHED.to_owned()))
    }
}
