//! Prepares a denial to reach the successors of the certificates that it selects, and counts them.

use std::collections::BTreeMap;

use revoq_credentials::{Event, Feature};
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, DenialTarget};
use revoq_state::query::lineages;

use crate::admin::AdminOperations;

impl AdminOperations {
    /// Whether a denial would miss successors without the migration to format 4, and that can begin now.
    pub(super) async fn needs_migration(
        &self,
        targets: &[DenialTarget],
        dry_run: bool,
    ) -> Result<bool, Error> {
        let is_needed = plan::needs_format_4(&self.state.stale_read()?, targets)?;
        Ok(is_needed
            && self.cluster.require_feature_for_change(Feature::DerivedDenials, dry_run).await.is_ok())
    }

    /// Begins the migration to format 4 if a denial [needs it](AdminOperations::needs_migration).
    pub(crate) async fn prepare_successors(
        &self,
        targets: &[DenialTarget],
        dry_run: bool,
    ) -> Result<(), Error> {
        if !dry_run && self.needs_migration(targets, false).await? {
            self.cluster.migrate().await?;
            self.cluster.step_to_format_4().await?;
        }
        Ok(())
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
