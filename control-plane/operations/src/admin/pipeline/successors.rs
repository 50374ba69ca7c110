//! Counts the successors of the certificates that a denial selects.

use std::collections::BTreeMap;

use revoq_credentials::Change;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::query::lineages;

/// Counts the successors that changes affect through the authorities of their predecessors, and adds filters
/// for the sessions that they cut, each with whether offline sessions are discarded too.
pub(super) fn count(
    reader: &dyn Reader,
    changes: &[Change],
    filters: &mut Vec<(SessionFilter, bool)>,
) -> Result<u64, ReadError> {
    let affected = lineages::affected_by(reader, changes)?;
    let mut denied: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for one in affected.iter().filter(|one| one.state.is_denied()) {
        denied.entry((one.tenant.clone(), one.state.ends_sessions(None))).or_default().push(one.lineage);
    }
    filters
        .extend(denied.into_iter().map(|((tenant, ends), ids)| (SessionFilter::Lineages(tenant, ids), ends)));
    Ok(affected.iter().map(|one| one.certificates).sum())
}
