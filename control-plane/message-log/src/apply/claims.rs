//! Client ID ownership.

use revoq_rows::ReadError;

use super::{CommandOrigin, groups, progress, sessions, wills};
use crate::command::{ClaimCommand, Client, DetachCommand, Fingerprint, UpgradeRule, WillAuthorization};
use crate::keys;
use crate::records::{DeliveryProgressRow, PurgedCredentialRow, SessionRow, WillRow};
use crate::transaction::LogEntryTransaction;
use crate::{Effect, Outcome, Position, Process};

/// How long the previous node may take to report a clean DISCONNECT after a takeover, in milliseconds.
const DISCONNECT_GRACE_MS: u64 = 1000;

/// Assigns the client ID to a connection. From this position on, the previous connection is fenced, whichever
/// node it is on.
pub(super) fn claim(
    transaction: &mut LogEntryTransaction<'_>,
    CommandOrigin { process, number: command, position }: CommandOrigin,
    claim: &ClaimCommand<'_>,
) -> Result<Outcome, ReadError> {
    let client = &claim.client;
    if !keys::is_tenant(client.tenant) || !keys::is_name(client.device) || !keys::is_name(client.id) {
        return Ok(Outcome::Unknown);
    }
    if claim.until.is_some_and(|until| until < transaction.time) {
        return Ok(Outcome::TakenOver);
    }
    if is_outdated(transaction, claim)? {
        return Ok(Outcome::JudgeAgain);
    }
    let (tenant, key) = (claim.client.tenant, keys::session(&claim.client));
    let before = take_over(transaction, &key, claim.clean_start)?;
    if before.is_none() {
        let limit = transaction.quota(tenant)?.map_or(transaction.limits.sessions, |quota| quota.sessions);
        let lacks_disk = claim.expiry_s > 0 && !transaction.fits_on_disk(1, 0);
        if transaction.usage(tenant)?.sessions >= limit || lacks_disk {
            return Ok(Outcome::Full);
        }
        transaction.usage(tenant)?.sessions += 1;
    }
    let is_present = before.is_some();
    let taken_over = before.as_ref().filter(|before| before.holder.is_some()).map(|before| before.claim);
    let (number, streams_opened) =
        before.map_or((position, 0), |before| (before.number, before.streams_opened));
    if is_present || claim.expiry_s > 0 {
        let progress = keys::progress(tenant, number);
        let new = DeliveryProgressRow { floor: position, ..DeliveryProgressRow::default() };
        let before = transaction.row::<DeliveryProgressRow>(&progress)?.unwrap_or(new);
        let (groups, activity) = (before.groups.clone(), transaction.activity());
        transaction.put(
            progress,
            &DeliveryProgressRow { claim: position, previous_claim: taken_over, activity, ..before },
        );
        groups::go_online(transaction, tenant, &groups)?;
    }
    index_connection(transaction, &key, &process, position, &claim.fingerprints);
    let session = SessionRow {
        number,
        claim: position,
        holder: Some(process),
        expiry_s: claim.expiry_s,
        expires_at: None,
        due: None,
        fingerprints: claim.fingerprints.clone(),
        will: stored_will(transaction, claim)?,
        streams_opened,
        command,
        offline_since: None,
    };
    transaction.put(key, &session);
    wills::report_pending(transaction, client)?;
    Ok(Outcome::Claimed { session: number, claim: position, is_present })
}

/// Returns the will to store. A will that is denied now may be allowed by the time it fires, so such a will
/// is also stored if [`UpgradeRule::AuthorizeWills`] is enabled.
fn stored_will(
    transaction: &LogEntryTransaction<'_>,
    claim: &ClaimCommand<'_>,
) -> Result<Option<WillRow>, ReadError> {
    let will = match claim.denied_will {
        Some(will) if transaction.is_enabled(UpgradeRule::AuthorizeWills)? => Some(will),
        _ => claim.will,
    };
    Ok(will.map(|will| WillRow {
        message: will.message.to_vec(),
        delay_s: will.delay_s,
        due: None,
        author: None,
    }))
}

/// Indexes a connected session by its process and by its client's credentials.
fn index_connection(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    process: &Process,
    claim: Position,
    fingerprints: &[Fingerprint],
) {
    transaction.put([&keys::held(process), key].concat(), &claim);
    for fingerprint in fingerprints {
        transaction.mark([&keys::credential_sessions(fingerprint), key].concat());
    }
}

/// Whether a credential has become invalid since the client was accepted.
fn is_outdated(transaction: &LogEntryTransaction<'_>, claim: &ClaimCommand<'_>) -> Result<bool, ReadError> {
    for fingerprint in &claim.fingerprints {
        let purged = transaction.row::<PurgedCredentialRow>(&keys::purged(fingerprint))?;
        if purged.is_some_and(|purged| claim.revision < purged.revision) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the session to resume, removed from all indexes. Ends the session if it cannot be resumed.
fn take_over(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    clean_start: bool,
) -> Result<Option<SessionRow>, ReadError> {
    let Some(mut session) = transaction.row::<SessionRow>(key)? else { return Ok(None) };
    if let Some(holder) = session.holder {
        transaction.effects.push(Effect::TakenOver { from: holder, claim: session.claim });
    }
    let time = transaction.time;
    let has_passed = |due: Option<u64>| due.is_some_and(|due| due <= time);
    let has_ended = clean_start || session.expiry_s == 0 || has_passed(session.expires_at);
    if session.holder.is_some() {
        let will = session.will.take_if(|will| will.delay_s == 0 || has_ended);
        will.into_iter().try_for_each(|will| hold_takeover_will(transaction, key, &session, will))?;
    } else if let Some(will) = session.will.take_if(|will| has_passed(will.due)) {
        // The will is due, but no tick has processed it yet.
        wills::fire(transaction, key, &session.fingerprints, &will.message)?;
    }
    if has_ended {
        sessions::end(transaction, key, &session)?;
        return Ok(None);
    }
    // The client reconnected before its will was due, so the will is discarded ([MQTT-3.1.3-9]).
    session.will = None;
    sessions::remove_from_indexes(transaction, key, &session);
    Ok(Some(session))
}

/// Holds back the will of a connection that is taken over. Its client may have just disconnected cleanly, in
/// which case its node will report that.
fn hold_takeover_will(
    transaction: &mut LogEntryTransaction<'_>,
    session_key: &[u8],
    session: &SessionRow,
    will: WillRow,
) -> Result<(), ReadError> {
    let author = wills::author(session_key, &session.fingerprints)?;
    let author = transaction.is_enabled(UpgradeRule::AuthorizeWills)?.then_some(author);
    let key = keys::takeover_will(keys::tenant(session_key)?, session.claim);
    let due = transaction.time.saturating_add(DISCONNECT_GRACE_MS);
    transaction.mark(keys::timer(due, &key));
    transaction.put(key, &WillRow { due: Some(due), author, ..will });
    Ok(())
}

/// Removes and returns the will of a connection that was taken over, if it is still held back.
fn take_takeover_will(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
) -> Result<Option<WillRow>, ReadError> {
    let will = transaction.row::<WillRow>(key)?;
    if let Some(will) = &will {
        transaction.delete(key.to_vec());
        will.due.into_iter().for_each(|due| transaction.delete(keys::timer(due, key)));
    }
    Ok(will)
}

/// Fires the will of a connection that was taken over, because its node did not report how it ended.
pub(super) fn handle_timer(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    let Some(will) = take_takeover_will(transaction, key)? else { return Ok(()) };
    wills::fire_as(transaction, keys::tenant(key)?, will.author, &will.message)
}

/// Returns the outcome of a resent claim, if the claim that the command made when it was first applied is
/// still current.
pub(super) fn recover_outcome(
    transaction: &mut LogEntryTransaction<'_>,
    CommandOrigin { process, number, .. }: CommandOrigin,
    claim: &ClaimCommand<'_>,
) -> Result<Outcome, ReadError> {
    let session = transaction.row::<SessionRow>(&keys::session(&claim.client))?;
    let is_same_claim = |session: &SessionRow| session.holder == Some(process) && session.command == number;
    Ok(match session.filter(is_same_claim) {
        Some(SessionRow { number, claim: position, .. }) => {
            wills::report_pending(transaction, &claim.client)?;
            Outcome::Claimed { session: number, claim: position, is_present: number != position }
        }
        None => Outcome::TakenOver,
    })
}

/// Restores the client ID of a connection, unless another connection has claimed the ID since the process was
/// lost. The will was published at the time of the loss. If the session was one that ends with its
/// connection, it no longer exists and cannot be restored.
pub(super) fn reattach(
    transaction: &mut LogEntryTransaction<'_>,
    process: Process,
    client: &Client<'_>,
    claim: Position,
) -> Result<Outcome, ReadError> {
    let key = keys::session(client);
    let Some(mut session) = transaction.row::<SessionRow>(&key)? else { return Ok(Outcome::Unknown) };
    if session.claim != claim {
        return Ok(Outcome::TakenOver);
    }
    if session.holder.is_none() {
        sessions::remove_from_indexes(transaction, &key, &session);
        (session.holder, session.expires_at, session.due, session.offline_since) =
            (Some(process), None, None, None);
        index_connection(transaction, &key, &process, claim, &session.fingerprints);
        let groups = progress::set_connected(transaction, (client.tenant, session.number), true)?;
        groups::go_online(transaction, client.tenant, &groups)?;
        transaction.put(key, &session);
    }
    Ok(Outcome::Done)
}

/// Handles the end of a connection: the session goes offline, or ends too.
pub(super) fn detach(
    transaction: &mut LogEntryTransaction<'_>,
    detach: &DetachCommand<'_>,
) -> Result<Outcome, ReadError> {
    let (key, tenant) = (keys::session(&detach.client), detach.client.tenant);
    let disposition = will_disposition(transaction, detach)?;
    let session = transaction.row::<SessionRow>(&key)?.filter(|session| session.claim == detach.claim);
    let Some(mut session) = session.filter(|session| session.holder.is_some()) else {
        transaction.effects.push(Effect::Parted(detach.claim));
        match (take_takeover_will(transaction, &keys::takeover_will(tenant, detach.claim))?, disposition) {
            (None, _) | (_, WillDisposition::Void) => {}
            (Some(will), WillDisposition::Authorized) => wills::publish(transaction, tenant, &will.message)?,
            (Some(will), WillDisposition::Undecided) => {
                wills::fire_as(transaction, tenant, will.author, &will.message)?;
            }
        }
        return Ok(Outcome::TakenOver);
    };
    session.expiry_s = detach.expiry_s;
    session.streams_opened = session.streams_opened.max(detach.streams_opened);
    match disposition {
        WillDisposition::Void => session.will = None,
        WillDisposition::Authorized => {
            if let Some(will) = session.will.take_if(|will| will.delay_s == 0 || detach.expiry_s == 0) {
                wills::publish(transaction, tenant, &will.message)?;
            }
        }
        WillDisposition::Undecided => {}
    }
    sessions::go_offline(transaction, &key, session)?;
    Ok(Outcome::Done)
}

/// The treatment of a will when its connection ends.
#[derive(Clone, Copy)]
enum WillDisposition {
    Void,
    /// The will needs no further decision if it fires with this command.
    Authorized,
    Undecided,
}

fn will_disposition(
    transaction: &LogEntryTransaction<'_>,
    detach: &DetachCommand<'_>,
) -> Result<WillDisposition, ReadError> {
    Ok(match detach.will_check {
        Some(check) if transaction.is_enabled(UpgradeRule::AuthorizeWills)? => match check {
            WillAuthorization::AuthorizedUntil(until) if transaction.time < until => {
                WillDisposition::Authorized
            }
            WillAuthorization::AuthorizedUntil(_) | WillAuthorization::Deferred => WillDisposition::Undecided,
        },
        _ if detach.is_will_void => WillDisposition::Void,
        _ => WillDisposition::Undecided,
    })
}
