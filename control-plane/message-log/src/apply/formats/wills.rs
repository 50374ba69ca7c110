//! Wills before the log has [handovers](crate::apply::handovers). An index of each client's latest pending will
//! then tells whether a claim must wait.

use revoq_rows::{ReadError, Reader};

use super::{lacks_handovers, skips_will_authorization};
use crate::records::{PendingWillRow, WillAuthor, WillRow};
use crate::transaction::LogEntryTransaction;
use crate::{Client, Position, keys};

/// Removes the fields that earlier releases lack from the row of a takeover. They write none without a will.
pub(in crate::apply) fn takeover_row(
    transaction: &LogEntryTransaction<'_>,
    mut row: WillRow,
    has_will: bool,
) -> Result<Option<WillRow>, ReadError> {
    if skips_will_authorization(transaction)? {
        row.author = None;
    }
    Ok(if lacks_handovers(transaction)? {
        has_will.then_some(WillRow { received: None, ..row })
    } else {
        Some(row)
    })
}

pub(in crate::apply) fn index(
    transaction: &mut LogEntryTransaction<'_>,
    row: &PendingWillRow,
    will: Position,
) -> Result<(), ReadError> {
    if lacks_handovers(transaction)?
        && let Some(latest) = latest_key(row)
    {
        transaction.put(latest, &will);
    }
    Ok(())
}

pub(in crate::apply) fn unindex(
    transaction: &mut LogEntryTransaction<'_>,
    row: &PendingWillRow,
    will: Position,
) -> Result<(), ReadError> {
    if may_be_indexed(transaction)?
        && let Some(latest) = latest_key(row)
        && transaction.row(&latest)? == Some(will)
    {
        transaction.delete(latest);
    }
    Ok(())
}

pub(in crate::apply) fn is_pending(
    transaction: &mut LogEntryTransaction<'_>,
    client: &Client<'_>,
) -> Result<bool, ReadError> {
    Ok(may_be_indexed(transaction)? && transaction.exists(&keys::latest_pending_will(client))?)
}

/// Whether the index may have a will. One check per entry saves a read per client.
fn may_be_indexed(transaction: &mut LogEntryTransaction<'_>) -> Result<bool, ReadError> {
    if let Some(known) = transaction.unordered_wills {
        return Ok(known);
    }
    let may_have = lacks_handovers(transaction)?
        || !transaction.scan_prefix(keys::all_latest_pending_wills(), 1)?.is_empty();
    Ok(*transaction.unordered_wills.insert(may_have))
}

fn latest_key(row: &PendingWillRow) -> Option<Vec<u8>> {
    let WillAuthor { device, client_id, .. } = row.author.as_ref()?;
    Some(keys::latest_pending_will(&Client { tenant: &row.tenant, device, id: client_id }))
}
