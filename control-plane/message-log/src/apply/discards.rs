//! Deletion of state by administrators, and cleanup after deleted tenants.

use revoq_rows::{ReadError, Reader as _, decode_row};

use super::{STEP_ROWS, bridges, disconnects, ended_sessions, is_step_full, publishing, queues, sessions};
use crate::command::{Client, DiscardTarget, SweepQueueCommand};
use crate::keys;
use crate::records::SessionRow;
use crate::transaction::LogEntryTransaction;
use crate::{Effect, Outcome, Position};

pub(super) fn perform(
    transaction: &mut LogEntryTransaction<'_>,
    discard: &DiscardTarget<'_>,
) -> Result<Outcome, ReadError> {
    match discard {
        DiscardTarget::Session { client, number, disconnects } => {
            end(transaction, client, *number, *disconnects)
        }
        DiscardTarget::Retained { tenant, topics, until } => {
            let bridges = bridges::queues(transaction, tenant)?;
            for topic in topics {
                let key = keys::retained(tenant, topic.as_bytes());
                let is_forwarded = !bridges.is_empty() && transaction.exists(&key)?;
                if publishing::discard_row(transaction, tenant, &key, *until)? && is_forwarded {
                    bridges::forward_deletion(transaction, tenant, &bridges, topic)?;
                }
            }
            Ok(Outcome::Done)
        }
        DiscardTarget::Tenant { tenant, until } => delete_tenant(transaction, tenant, *until),
    }
}

/// Removes the state of a deleted tenant, one step at a time. If a session or retained message is newer than
/// `until`, a new tenant has reused the tenant name and owns the remaining rows.
fn delete_tenant(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    until: Position,
) -> Result<Outcome, ReadError> {
    super::webhooks::remove_all_of_tenant(transaction, tenant)?;
    if is_step_full(transaction)? {
        return Ok(Outcome::More);
    }
    if ended_sessions::have_rows(transaction, tenant)? {
        ended_sessions::step(transaction, tenant)?;
        return Ok(Outcome::More);
    }
    let mut room = STEP_ROWS;
    for (key, row) in transaction.scan_prefix(keys::sessions(tenant), room)? {
        let mut session: SessionRow = decode_row(&key, &row)?;
        if session.number > until {
            return Ok(Outcome::Done);
        }
        if let Some(from) = session.holder {
            transaction.effects.push(Effect::TakenOver { from, claim: session.claim });
        }
        session.will = None;
        sessions::end(transaction, &key, &session)?;
        if is_step_full(transaction)? {
            return Ok(Outcome::More);
        }
        room -= 1;
    }
    // A row holds a whole payload, so read one at a time.
    let (mut from, to) = revoq_rows::prefix(keys::all_retained(tenant));
    while room > 0 {
        let Some((key, _)) = transaction.scan(&from, &to, 1)?.into_iter().next() else { break };
        if !publishing::discard_row(transaction, tenant, &key, until)? {
            return Ok(Outcome::Done);
        }
        from = key;
        from.push(0);
        room -= 1;
    }
    if room < STEP_ROWS {
        return Ok(Outcome::More);
    }
    if let Some((queue, _)) = transaction.scan_prefix(keys::all_abandoned(tenant), 1)?.first() {
        let sweep =
            SweepQueueCommand { tenant, filter: keys::last_number(queue)?, until: Position(u64::MAX - 1) };
        queues::sweep(transaction, &sweep, STEP_ROWS)?;
        return Ok(Outcome::More);
    }
    // Only the counters, the last disconnects and the records of expired sessions remain.
    let rest = transaction.scan_prefix(keys::tenant_prefix(tenant), STEP_ROWS)?;
    rest.iter().for_each(|(key, _)| transaction.delete(key.clone()));
    Ok(if rest.len() == STEP_ROWS { Outcome::More } else { Outcome::Done })
}

/// Ends a session if it still exists. A connected session is ended only if `disconnects` is set.
fn end(
    transaction: &mut LogEntryTransaction<'_>,
    client: &Client<'_>,
    number: Position,
    disconnects: bool,
) -> Result<Outcome, ReadError> {
    let key = keys::session(client);
    let session = transaction.row::<SessionRow>(&key)?.filter(|session| session.number == number);
    let Some(mut session) = session else { return Ok(Outcome::Done) };
    if let Some(from) = session.holder {
        if !disconnects {
            return Ok(Outcome::TakenOver);
        }
        disconnects::record(transaction, &key, &mut session, "ordered", None)?;
        transaction.effects.push(Effect::TakenOver { from, claim: session.claim });
    }
    sessions::end(transaction, &key, &session)?;
    Ok(Outcome::Done)
}
