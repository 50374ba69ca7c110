//! Wills before the log has [handovers](crate::apply::handovers). An index of each client's latest pending will
//! then tells whether a claim must wait.

use revoq_rows::ReadError;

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
    if transaction.may_have_unordered_wills()?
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
    Ok(transaction.may_have_unordered_wills()? && transaction.exists(&keys::latest_pending_will(client))?)
}

fn latest_key(row: &PendingWillRow) -> Option<Vec<u8>> {
    let WillAuthor { device, client_id, .. } = row.author.as_ref()?;
    Some(keys::latest_pending_will(&Client { tenant: &row.tenant, device, id: client_id }))
}
