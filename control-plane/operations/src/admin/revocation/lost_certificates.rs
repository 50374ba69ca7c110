//! Keeps a denial from reporting success while it can miss certificates whose rows a recovery has lost.
//!
//! Before format 4, broker nodes deny issued certificates by fingerprint, which only a row provides. In any
//! format, a [first-use rule](epoch::unconfirmed_rules) can register a lost certificate for another device.

use std::sync::atomic::Ordering;

use revoq_credentials::{RevocationReason, Selector, TenantName, Transition};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::cluster::epoch;
use revoq_state::{compat, query};

use crate::admin::AdminOperations;
use crate::admin::cluster::warnings::format_truncated_list;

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

/// The tenant in which a transition denies certificates by something that only their registration states.
pub(super) fn denies_by_registration(selector: &Selector, transition: Transition) -> Option<TenantName> {
    let (Selector::Device { tenant, .. }
    | Selector::Label { tenant, .. }
    | Selector::IssuedBefore { tenant, .. }) = selector
    else {
        return None;
    };
    (transition != Transition::Reactivate).then(|| tenant.clone())
}

/// Warns of the first-use rules that no operator has confirmed since the latest recovery.
pub(crate) fn registrations_warning(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Option<String>, Error> {
    let rules = epoch::unconfirmed_rules(reader, scope)?;
    let list = format_truncated_list(rules.iter().map(|of| format!("{}/{}", of.tenant, of.name)));
    Ok((!rules.is_empty()).then(|| {
        format!(
            "a denial by device, label or time cannot be confirmed: a recovery may have lost registrations, and \
             these authorities accept such a certificate as a new one: {list}. Register again or revoke the lost \
             certificates that you had registered manually, run `revoqctl authority registration NAME \
             on-first-use` for each authority, and repeat any denial that failed"
        )
    }))
}

/// Turns the reason why a denial may be incomplete into an error, or into the warning of a dry run.
fn withhold_success(doubt: Option<String>, dry_run: bool) -> Result<Option<String>, Error> {
    match doubt {
        Some(doubt) if !dry_run => Err(Error::Precondition(format!("the change is committed, but {doubt}"))),
        doubt => Ok(doubt),
    }
}

impl AdminOperations {
    /// Whether a denial that is proposed now may precede the migration to format 4.
    pub(crate) fn precedes_migration(&self) -> Result<bool, Error> {
        Ok(!query::derives_denials(&self.state.stale_read()?)?)
    }

    /// After a denial that preceded the migration, fails if the cluster may have been recovered. A dry run gets a
    /// warning.
    pub(crate) async fn check_lost_certificates(&self, dry_run: bool) -> Result<Option<String>, Error> {
        let (reader, mut searched) = (self.state.read().await?, self.audit_searched.load(Ordering::Relaxed));
        let (was_recovered, searched) =
            run_blocking(move || Ok((compat::may_be_recovered(&reader, &mut searched)?, searched))).await?;
        self.audit_searched.fetch_max(searched, Ordering::Relaxed);
        withhold_success(was_recovered.then(|| NOT_REACHED.to_owned()), dry_run)
    }

    /// After a denial that [relies on registrations](denies_by_registration), fails if a lost one can defeat it.
    pub(crate) async fn check_lost_registrations(
        &self,
        tenant: &TenantName,
        dry_run: bool,
    ) -> Result<Option<String>, Error> {
        // This keeps a round trip out of the fence time. A recovery reaches a replica in its first snapshot, and
        // the migration has found all earlier ones.
        let is_settled = {
            let local = self.state.stale_read()?;
            query::has_format_4(&local)? && epoch::unconfirmed_rules(&local, Some(tenant))?.is_empty()
        };
        if is_settled {
            return Ok(None);
        }
        let reader = self.state.read().await?;
        withhold_success(registrations_warning(&reader, Some(tenant))?, dry_run)
    }
}
