//! Writes the rows behind the [published status](crate::admission::publication).

use revoq_credentials::{Change, Feature};
use revoq_rows::ReadError;

use crate::admission::publication::latest_edition;
use crate::error::Error;
use crate::revocation::NewCrlEdition;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, revocation, tenants};

pub(crate) fn add_edition(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCrlEdition,
) -> Result<OperationResult, Error> {
    let NewCrlEdition { tenant, authority, previous, edition } = new;
    let is_next = latest_edition(transaction, tenant, authority)? == *previous;
    if is_next {
        transaction.put(revocation::keys::crl_edition(tenant, authority), edition);
    }
    Ok(OperationResult { announce: false, ..OperationResult::one_if(is_next) })
}

/// Records the time of each denial that a command began. A hold that becomes permanent keeps its time.
pub(crate) fn record_changes(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    if transaction.changes.is_empty() || !transaction.uses(Feature::PublishedRevocation)? {
        return Ok(());
    }
    let revision = transaction.revision;
    let time = transaction.time;
    transaction.put(revocation::keys::status_changed(), &revision);
    let changed: Vec<_> = transaction.changes.iter().filter_map(changed_row).collect();
    for (row_key, is_denied) in changed {
        let key = revocation::keys::denied_since(&row_key);
        match (transaction.exists(&key)?, is_denied) {
            (false, true) => transaction.put(key, &time),
            (true, false) => transaction.delete(key),
            _ => {}
        }
    }
    Ok(())
}

/// The key of the row that a change concerns, and whether it now denies credentials.
fn changed_row(change: &Change) -> Option<(Vec<u8>, bool)> {
    Some(match change {
        Change::Denied(denial) => (revocation::keys::denied(&denial.fingerprint), true),
        Change::Allowed(fingerprint) => (revocation::keys::denied(fingerprint), false),
        Change::Tenant { name, state, .. } => (tenants::keys::tenant(name), state.is_denied()),
        Change::Authority(view) => {
            (authorities::keys::authority(&view.tenant, &view.name), view.state.is_denied())
        }
        Change::SerialRevoked(revoked) => (revocation::keys::revoked_serial(revoked), true),
        _ => return None,
    })
}
