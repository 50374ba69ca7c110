//! Offline sessions and the end of sessions.

use revoq_rows::ReadError;

use super::{disconnects, ended_sessions, formats, groups, progress, session_space, wills};
use crate::records::{ExpiredSession, SessionRow};
use crate::transaction::LogEntryTransaction;
use crate::{Client, Fingerprint, SessionRef, keys, query};

/// The queued messages of an expired session that are counted. The result is stored, so this must not change.
const EXPIRED_COUNTED_MAX: usize = 32;

/// Handles the end of a session's connection. The will fires or is delayed, and the session goes offline or
/// ends.
pub(super) fn go_offline(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    mut session: SessionRow,
) -> Result<(), ReadError> {
    remove_from_indexes(transaction, key, &session);
    session.holder = None;
    session.due = None;
    if session.expiry_s == 0 {
        return end(transaction, key, &session);
    }
    if let Some(will) = session.will.take_if(|will| will.delay_s == 0) {
        wills::fire(transaction, key, &session.fingerprints, &will.message)?;
    }
    let tenant = keys::tenant(key)?;
    let number = session.number;
    let groups = progress::set_connected(transaction, SessionRef { tenant, number }, false)?;
    groups::go_offline(transaction, tenant, &groups)?;
    let after = |seconds: u32| transaction.time.saturating_add(u64::from(seconds) * 1000);
    session.offline_since = Some(transaction.time);
    session.expires_at = (session.expiry_s < u32::MAX).then(|| after(session.expiry_s));
    if let Some(will) = &mut session.will {
        // If the session ends first, the will fires then (MQTT 5.0 section 3.1.3.2.2).
        will.due = Some(after(will.delay_s));
    }
    index_credentials(transaction, key, &session.fingerprints, &session.fingerprints)?;
    store_offline(transaction, key, session);
    Ok(())
}

/// Stores an offline session, with a timer for its delayed will or its expiry, whichever is first.
fn store_offline(transaction: &mut LogEntryTransaction<'_>, key: &[u8], mut session: SessionRow) {
    debug_assert!(session.holder.is_none(), "a connected session has no timer");
    session.due = session.will.as_ref().and_then(|will| will.due).into_iter().chain(session.expires_at).min();
    if let Some(due) = session.due {
        transaction.mark(keys::timer(due, key));
    }
    transaction.put(key.to_vec(), &session);
}

/// Handles a delayed will or session expiry that is due.
pub(super) fn handle_timer(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    at: u64,
) -> Result<(), ReadError> {
    let session = transaction.row::<SessionRow>(key)?.filter(|session| session.due == Some(at));
    let Some(mut session) = session else { return Ok(()) };
    let has_passed = |time: Option<u64>| time.is_some_and(|time| time <= transaction.time);
    if has_passed(session.expires_at) {
        return end(transaction, key, &session);
    }
    if has_passed(session.will.as_ref().and_then(|will| will.due))
        && let Some(will) = session.will.take()
    {
        wills::fire(transaction, key, &session.fingerprints, &will.message)?;
    }
    store_offline(transaction, key, session);
    Ok(())
}

/// Ends a session and fires its will without further delay ([MQTT-3.1.2-8]). Only unneeded queued messages,
/// the rows that [`ended_sessions`] removes later, and the device's last disconnect and expiry are left behind.
pub(super) fn end(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    session: &SessionRow,
) -> Result<(), ReadError> {
    let tenant = keys::tenant(key)?;
    let number = session.number;
    record_expiry(transaction, key, session)?;
    remove_from_indexes(transaction, key, session);
    index_credentials(transaction, key, &session.fingerprints, &[])?;
    if let Some(will) = &session.will {
        wills::fire(transaction, key, &session.fingerprints, &will.message)?;
    }
    ended_sessions::remove(transaction, SessionRef { tenant, number })?;
    disconnects::store_for_device(transaction, key, session)?;
    transaction.delete(key.to_vec());
    transaction.usage(tenant)?.sessions -= 1;
    session_space::release(transaction, tenant, session.charge)
}

/// Leaves a record for the diagnosis of its device, if a session has expired with queued messages.
fn record_expiry(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    session: &SessionRow,
) -> Result<(), ReadError> {
    let Some(time) = session.expires_at.filter(|time| *time <= transaction.time) else { return Ok(()) };
    let Client { tenant, device, id } = keys::client(key)?;
    if device.is_empty() || formats::forgets_expired_sessions(transaction)? {
        return Ok(());
    }
    let of = SessionRef { tenant, number: session.number };
    let (queued, has_more) = query::positions(&*transaction, of, EXPIRED_COUNTED_MAX)?;
    if !queued.is_empty() {
        let client_id = id.to_owned();
        let messages = queued.len() as u64;
        let expired = ExpiredSession { client_id, time, expiry_s: session.expiry_s, messages, has_more };
        transaction.put(keys::expired_session(tenant, device), &expired);
    }
    Ok(())
}

/// Updates the index of sessions by credential.
pub(super) fn index_credentials(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    before: &[Fingerprint],
    after: &[Fingerprint],
) -> Result<(), ReadError> {
    if before != after || formats::rewrites_unchanged_rows(transaction)? {
        let entry = |fingerprint| [&keys::credential_sessions(fingerprint), key].concat();
        before.iter().for_each(|fingerprint| transaction.delete(entry(fingerprint)));
        after.iter().for_each(|fingerprint| transaction.mark(entry(fingerprint)));
    }
    Ok(())
}

/// Removes the session from the indexes by broker process and by timer.
pub(super) fn remove_from_indexes(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    session: &SessionRow,
) {
    if let Some(holder) = &session.holder {
        transaction.delete([&keys::held(holder), key].concat());
    }
    if let Some(due) = session.due {
        transaction.delete(keys::timer(due, key));
    }
}
