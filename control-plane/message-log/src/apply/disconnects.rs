//! Stores the last disconnect of each session and device.

use revoq_rows::ReadError;

use super::{events, formats};
use crate::records::{DisconnectRow, SessionRow};
use crate::transaction::LogEntryTransaction;
use crate::{Client, DETAIL_BYTES_MAX, DetachCommand, keys};

/// Records the end of a connection in its session and as a presence event. The caller stores or ends the session.
pub(super) fn record(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    session: &mut SessionRow,
    reason: &str,
    detach: Option<&DetachCommand<'_>>,
) -> Result<(), ReadError> {
    if !formats::forgets_disconnects(transaction)? {
        let detail = detach.and_then(|detach| detach.detail).unwrap_or_default();
        let cause = match detach.and_then(|detach| detach.cause.as_ref()) {
            Some(cause) if !formats::forgets_causes(transaction)? => Some(cause.clone()),
            _ => None,
        };
        session.disconnect = Some(DisconnectRow {
            position: transaction.last(),
            time: transaction.time,
            reason: reason.to_owned(),
            detail: detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned(),
            cause,
        });
    }
    events::disconnected(transaction, key, session, reason)
}

/// Copies the last disconnect of a session that ends to its device's row, unless that row is newer.
pub(super) fn store_for_device(
    transaction: &mut LogEntryTransaction<'_>,
    session_key: &[u8],
    session: &SessionRow,
) -> Result<(), ReadError> {
    if formats::forgets_disconnects(transaction)? {
        return Ok(());
    }
    let Client { tenant, device, .. } = keys::client(session_key)?;
    let Some(last) = session.last_disconnect().filter(|_| !device.is_empty()) else { return Ok(()) };
    let key = keys::last_disconnect(tenant, device);
    // A session that ends with its connection has the newest disconnect, so it needs no read.
    if session.offline_since.is_none()
        || transaction.row::<DisconnectRow>(&key)?.is_none_or(|stored| stored < last)
    {
        transaction.put(key, &last);
    }
    Ok(())
}
