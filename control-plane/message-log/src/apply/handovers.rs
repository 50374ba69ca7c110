//! Tracks what must happen between two connections of a client.
//!
//! The previous connection's messages, and then its will, must reach every subscriber before anything that
//! the next connection publishes. Each outstanding *step* is identified by a position: the claim of a
//! connection that was taken over, a pending will, or a will that no broker node has confirmed yet. The
//! leader holds the response to a claim until its client has no step left, and no waiting
//! [presence event](super::events).

use revoq_rows::ReadError;

use super::{formats, wills};
use crate::records::WillRow;
use crate::transaction::LogEntryTransaction;
use crate::{Client, ClientKey, Effect, Position, keys};

/// Records a step for the client with this session key.
pub(super) fn begin_step(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    step: Position,
) -> Result<(), ReadError> {
    if !formats::lacks_handovers(transaction)? {
        let key = keys::handover(client)?;
        let mut steps: Vec<Position> = transaction.row(&key)?.unwrap_or_default();
        steps.push(step);
        transaction.put(key, &steps);
    }
    Ok(())
}

/// Completes a step. A step that leads to another must be completed after the other one has begun.
pub(super) fn end_step(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    step: Position,
) -> Result<(), ReadError> {
    let key = keys::handover(client)?;
    if let Some(mut steps) = transaction.row::<Vec<Position>>(&key)? {
        steps.retain(|other| *other != step);
        if !steps.is_empty() {
            transaction.put(key, &steps);
            return Ok(());
        }
        transaction.delete(key);
    }
    if transaction.exists(&keys::presence(client)?)? {
        transaction.presence_due.push(client.to_vec());
    } else {
        transaction.effects.push(Effect::HandoverEnded(ClientKey(client.to_vec())));
    }
    Ok(())
}

/// Tells the leader if the response to a claim must wait. Earlier releases record no steps,
/// so a takeover or a pending will counts too.
pub(super) fn report(
    transaction: &mut LogEntryTransaction<'_>,
    client: &Client<'_>,
    is_takeover: bool,
) -> Result<(), ReadError> {
    let session = keys::session(client);
    if is_takeover
        || transaction.exists(&keys::handover(&session)?)?
        || (transaction.has_events(client.tenant)? && transaction.exists(&keys::presence(&session)?)?)
        || formats::wills::is_pending(transaction, client)?
    {
        transaction.effects.push(Effect::HandoverPending(ClientKey(session)));
    }
    Ok(())
}

/// Whether the connection with this claim was taken over, but its successor is not served yet.
pub(super) fn is_in_progress(
    transaction: &LogEntryTransaction<'_>,
    tenant: &str,
    claim: Position,
) -> Result<bool, ReadError> {
    let takeover = transaction.row::<WillRow>(&keys::takeover_will(tenant, claim))?;
    let Some(author) = takeover.and_then(|takeover| takeover.author) else { return Ok(false) };
    let steps = transaction.row::<Vec<Position>>(&keys::handover(&wills::session_key(tenant, &author))?)?;
    Ok(steps.is_some_and(|steps| steps.contains(&claim)))
}
