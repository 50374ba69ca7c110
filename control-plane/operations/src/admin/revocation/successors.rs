//! Makes sure that a denial reaches the successors of the certificates that it selects, and counts them.

use std::collections::BTreeMap;

use revoq_credentials::{Event, Feature, Revision, RevocationReason, Selector, TenantName, Transition};
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::Operation;
use revoq_state::query::{self, lineages, renewals};

use crate::admin::AdminOperations;
use crate::admin::cluster::warnings::format_truncated_list;

pub(super) const NOT_REACHED: &str = "the denial does not reach the certificates that devices have obtained by \
    renewal, because not every node is upgraded or the upgrade is not final (`revoqctl cluster status` says \
    which); deny the CA again after the upgrade, or deny those devices";

pub(crate) fn not_reached() -> Error {
    Error::Precondition(format!("the change is committed, but {NOT_REACHED}"))
}

impl AdminOperations {
    /// Begins the migration to format 4 if a denial needs it. Returns `false` if a node does not support it.
    pub(crate) async fn prepare_successors(
        &self,
        operation: &Operation,
        dry_run: bool,
    ) -> Result<bool, Error> {
        if !needs_format_4(&self.state.stale_read()?, operation)? {
            return Ok(true);
        }
        let is_supported =
            self.cluster.require_feature_for_change(Feature::DerivedDenials, dry_run).await.is_ok();
        if is_supported && !dry_run {
            self.cluster.migrate().await?;
            self.cluster.step_to_format_4().await?;
        }
        Ok(is_supported)
    }

    /// Finishes a running migration, and returns a revision whose fence covers the successors too.
    pub(crate) async fn reach_successors(
        &self,
        denial: Revision,
        had_format_4: bool,
    ) -> Result<Revision, Error> {
        if had_format_4 || !query::derives_denials(&self.state.read().await?)? {
            return Ok(denial);
        }
        self.cluster.migrate_to_format_4().await?;
        Ok(Revision(self.state.read().await?.applied()))
    }

    /// After CA certificates were denied, fails unless that reaches their successors. Returns the revision to fence.
    pub(crate) async fn ensure_successors_reached(&self, tenant: &TenantName) -> Result<Revision, Error> {
        let reader = self.state.read().await?;
        if !query::derives_denials(&reader)? && renewals::has_exchanged_certificates(&reader, tenant)? {
            return Err(not_reached());
        }
        if !query::derives_denials(&reader)? {
            self.check_lost_certificates(false).await?;
        }
        self.reach_successors(Revision(reader.applied()), query::has_format_4(&reader)?).await
    }
}

/// Whether the cluster has not begun the migration, and an operation would therefore miss successors.
fn needs_format_4(reader: &dyn Reader, operation: &Operation) -> Result<bool, ReadError> {
    if query::derives_denials(reader)? || !query::is_in_use(reader, Feature::Renewal)? {
        return Ok(false);
    }
    match operation {
        Operation::Transition {
            transition: Transition::Reactivate | Transition::Revoke(RevocationReason::Superseded),
            ..
        } => Ok(false),
        Operation::Transition { selector: Selector::Authority { tenant, name }, .. } => {
            let reason = query::authority(reader, tenant, name)?.and_then(|of| of.status.reason);
            let retires = reason == Some(RevocationReason::Superseded)
                && matches!(operation, Operation::Transition { transition: Transition::Delete, .. });
            Ok(!retires && renewals::has_successors_elsewhere(reader, tenant, name)?)
        }
        Operation::Transition {
            selector: Selector::IssuedBefore { tenant, .. },
            transition: Transition::Suspend,
            ..
        } => Ok(renewals::policy(reader, tenant)?.is_some()),
        Operation::RevokeSerial { serial, .. } => Ok(serial.reason != RevocationReason::Superseded
            && renewals::has_exchanged_certificates(reader, &serial.tenant)?),
        _ => Ok(false),
    }
}

/// Counts the successors that an event affects through the authorities of their predecessors, and adds filters
/// for the sessions that it cuts, each with whether offline sessions are discarded too.
pub(crate) fn count(
    reader: &dyn Reader,
    event: Option<&Event>,
    filters: &mut Vec<(SessionFilter, bool)>,
) -> Result<u64, ReadError> {
    let affected = lineages::affected_by(reader, event.map_or(&[], |event| &event.changes))?;
    let mut denied: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in affected.iter().filter(|one| one.state.is_denied()) {
        denied.entry((one.tenant.clone(), one.state.ends_sessions(None))).or_default().push(one.lineage);
    }
    filters
        .extend(denied.into_iter().map(|((tenant, ends), ids)| (SessionFilter::Lineages(tenant, ids), ends)));
    Ok(affected.iter().map(|one| one.certificates).sum())
}

/// Explains why a denial of a CA affects the certificates of other authorities.
pub(crate) fn warning(successors: u64) -> Option<String> {
    (successors > 0).then(|| {
        format!(
            "this also denies renewed certificates from other authorities ({successors}); only the reason \
             `superseded` spares those"
        )
    })
}

/// Warns of denied CAs whose successors are still accepted, although no operator has chosen that.
pub(crate) fn status_warning(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Option<String>, ReadError> {
    if !query::has_format_4(reader)? {
        let text = "denials of CAs, also by a CRL, do not reach renewed certificates from other authorities until \
                    every node is upgraded and the data is migrated";
        return Ok(query::is_in_use(reader, Feature::Renewal)?.then(|| text.to_owned()));
    }
    let spared = lineages::spared_by_upgrade(reader, scope)?;
    let list = format_truncated_list(spared.iter().map(|(subject, count)| format!("{subject} ({count})")));
    Ok((!spared.is_empty()).then(|| {
        format!(
            "these were denied before the upgrade to 0.4.0, and the renewed certificates that descend from them \
             are still accepted: {list}. Revoke each CA again, with `--reason superseded` to keep those \
             certificates, or with another reason to cut them"
        )
    }))
}
