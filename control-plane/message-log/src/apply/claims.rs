//! Client ID ownership.

use revoq_rows::{ReadError, Reader as _, decode_row};

use super::{
    CommandOrigin, disconnects, events, formats, groups, handovers, progress, session_space, sessions, wills,
};
use crate::command::{
    ClaimCommand, Client, DetachCommand, Fingerprint, ReplaceCredentialsCommand, Session, WillAuthorization,
};
use crate::records::{DeliveryProgressRow, PurgedCredentialRow, SessionRow, WillRow};
use crate::transaction::LogEntryTransaction;
use crate::{Effect, Outcome, Position, Process, SessionRef, TAKEOVERS_MAX, Takeover};
use crate::{keys, query, session_work};

/// The longest that a takeover lasts, in milliseconds. The leader normally ends it sooner.
const DISCONNECT_GRACE_MS: u64 = 1000;
/// The most sessions of a device that a claim examines for `limit connections`. The census counts the others.
const COUNTED_SESSIONS_MAX: usize = 128; // limit: diagnostics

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
    if is_outdated(transaction, &claim.fingerprints, claim.revision)? {
        return Ok(Outcome::JudgeAgain);
    }
    let tenant = claim.client.tenant;
    let key = keys::session(&claim.client);
    let stored = transaction.row::<SessionRow>(&key)?;
    let connected = stored.as_ref().filter(|stored| stored.holder.is_some()).map(|stored| stored.claim);
    if claim.yields_after.is_some_and(|known| connected > Some(known))
        && !formats::lacks_handovers(transaction)?
    {
        return Ok(Outcome::Contested);
    }
    if connected.is_none() && is_device_at_limit(transaction, claim)? {
        return Ok(Outcome::TooManyConnections);
    }
    if session_space::adds_large_will(&key, claim, stored.as_ref())
        && session_space::is_used_up(transaction, tenant)?
    {
        return Ok(Outcome::Full);
    }
    if let Some(stored) = &stored
        && let Some(deferred) = defer(transaction, tenant, stored)?
    {
        return Ok(deferred);
    }
    let before =
        stored.map(|stored| take_over(transaction, &key, stored, claim.clean_start)).transpose()?.flatten();
    if before.is_none() {
        if lacks_room_for_session(transaction, claim)? {
            return Ok(Outcome::Full);
        }
        transaction.usage(tenant)?.sessions += 1;
    }
    let is_present = before.is_some();
    session_space::release(transaction, tenant, before.as_ref().and_then(|before| before.charge))?;
    let indexed = before.as_ref().map_or(&[][..], |before| &before.fingerprints);
    sessions::index_credentials(transaction, &key, indexed, &claim.fingerprints)?;
    let taken_over = connected.filter(|_| is_present);
    let (number, streams_opened, disconnect) = before
        .map_or((position, 0, None), |before| (before.number, before.streams_opened, before.disconnect));
    if is_present || claim.expiry_s > 0 {
        let groups = progress::claim(transaction, &Session { tenant, number, claim: position }, taken_over)?;
        groups::go_online(transaction, tenant, &groups)?;
    }
    index_connection(transaction, &key, &process, position);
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
        origin: events::origin(transaction, claim)?,
        disconnect,
        charge: session_space::charge(transaction, tenant, session_space::of_session(&key, claim))?,
    };
    events::connected(transaction, &key, &session, if is_present { "resumed" } else { "new_session" })?;
    transaction.put(key, &session);
    handovers::report(transaction, client, connected.is_some())?;
    Ok(Outcome::Claimed { session: number, claim: position, is_present })
}

/// Charges the entry for a session's shared subscriptions, or defers the command if the entry has no room. A broker node
/// cannot weigh a claim, because it does not know the session yet.
fn defer(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    session: &SessionRow,
) -> Result<Option<Outcome>, ReadError> {
    if formats::has_unbounded_steps(transaction)? {
        return Ok(None);
    }
    let progress = transaction.row::<DeliveryProgressRow>(&keys::progress(tenant, session.number))?;
    let work = session_work(progress.map_or(0, |progress| progress.groups.len()));
    if work > 0 && transaction.claim_room == 0 {
        return Ok(Some(Outcome::Deferred(u32::try_from(work).unwrap_or(u32::MAX))));
    }
    transaction.claim_room = transaction.claim_room.saturating_sub(work);
    Ok(None)
}

/// Whether the tenant's quota or the disk prevents a new session.
fn lacks_room_for_session(
    transaction: &mut LogEntryTransaction<'_>,
    claim: &ClaimCommand<'_>,
) -> Result<bool, ReadError> {
    let tenant = claim.client.tenant;
    let limit = transaction.quota(tenant)?.map_or(transaction.limits.sessions, |quota| quota.sessions);
    let lacks_disk = claim.expiry_s > 0
        && (!transaction.fits_on_disk(1, 0) || session_space::is_used_up(transaction, tenant)?);
    Ok(transaction.usage(tenant)?.sessions >= limit || lacks_disk)
}

/// Whether the device already has as many connections as the claim allows. Without a limit, this reads no row.
fn is_device_at_limit(
    transaction: &LogEntryTransaction<'_>,
    claim: &ClaimCommand<'_>,
) -> Result<bool, ReadError> {
    let Some(limit) = claim.connections_max else { return Ok(false) };
    let is_countable = !claim.client.device.is_empty() && limit as usize <= COUNTED_SESSIONS_MAX;
    if !is_countable || formats::ignores_connection_limits(transaction)? {
        return Ok(false);
    }
    let of_device = keys::session(&Client { id: "", ..claim.client });
    let mut connected = 0;
    for (key, row) in transaction.scan_prefix(of_device, COUNTED_SESSIONS_MAX)? {
        connected += u32::from(decode_row::<SessionRow>(&key, &row)?.holder.is_some());
    }
    Ok(connected >= limit)
}

/// Returns the will to store. A will that is denied now may be allowed by the time it fires, so such a will
/// is also stored.
fn stored_will(
    transaction: &LogEntryTransaction<'_>,
    claim: &ClaimCommand<'_>,
) -> Result<Option<WillRow>, ReadError> {
    let will = match claim.denied_will {
        Some(will) if !formats::skips_will_authorization(transaction)? => Some(will),
        _ => claim.will,
    };
    Ok(will.map(|will| WillRow {
        received: None,
        message: will.message.to_vec(),
        delay_s: will.delay_s,
        due: None,
        author: None,
    }))
}

/// Indexes a connected session by its process.
fn index_connection(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    process: &Process,
    claim: Position,
) {
    transaction.put([&keys::held(process), key].concat(), &claim);
}

/// Whether a credential has become invalid since the client was accepted.
fn is_outdated(
    transaction: &LogEntryTransaction<'_>,
    fingerprints: &[Fingerprint],
    revision: u64,
) -> Result<bool, ReadError> {
    for fingerprint in fingerprints {
        let purged = transaction.row::<PurgedCredentialRow>(&keys::purged(fingerprint))?;
        if purged.is_some_and(|purged| revision < purged.revision) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the session to resume, without its process and timer. Ends the session if it cannot be resumed.
fn take_over(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    mut session: SessionRow,
    clean_start: bool,
) -> Result<Option<SessionRow>, ReadError> {
    if let Some(holder) = session.holder {
        transaction.effects.push(Effect::TakenOver { from: holder, claim: session.claim });
        disconnects::record(transaction, key, &mut session, "taken_over", None)?;
    }
    let time = transaction.time;
    let has_passed = |due: Option<u64>| due.is_some_and(|due| due <= time);
    let has_ended = clean_start || session.expiry_s == 0 || has_passed(session.expires_at);
    if session.holder.is_some() {
        let will = session.will.take_if(|will| will.delay_s == 0 || has_ended);
        begin_takeover(transaction, key, &session, will, has_ended)?;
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

/// Records a takeover, and holds back the connection's will. Its client may have just disconnected cleanly,
/// in which case its node will report that.
fn begin_takeover(
    transaction: &mut LogEntryTransaction<'_>,
    session_key: &[u8],
    session: &SessionRow,
    will: Option<WillRow>,
    has_ended: bool,
) -> Result<(), ReadError> {
    let tenant = keys::tenant(session_key)?;
    let has_will = will.is_some();
    let author = Some(wills::author(session_key, &session.fingerprints)?);
    let due = transaction.time.saturating_add(DISCONNECT_GRACE_MS);
    let (message, delay_s) = will.map_or_default(|will| (will.message, will.delay_s));
    let received = || query::in_flight(transaction, tenant, session.number).map(|state| state.received);
    let received = has_ended.then(received).transpose()?;
    let row = WillRow { message, delay_s, due: Some(due), author, received };
    let Some(row) = formats::wills::takeover_row(transaction, row, has_will)? else { return Ok(()) };
    let key = keys::takeover_will(tenant, session.claim);
    transaction.mark(keys::timer(due, &key));
    transaction.put(key, &row);
    handovers::begin_step(transaction, session_key, session.claim)
}

/// Ends the takeover of the connection with this claim, and handles its will.
fn end_takeover(
    transaction: &mut LogEntryTransaction<'_>,
    session_key: &[u8],
    claim: Position,
    disposition: WillDisposition,
) -> Result<(), ReadError> {
    let tenant = keys::tenant(session_key)?;
    let key = keys::takeover_will(tenant, claim);
    transaction.effects.push(Effect::Parted(claim));
    if !matches!(disposition, WillDisposition::Held)
        && let Some(WillRow { message, due, author, .. }) = transaction.row(&key)?
    {
        due.into_iter().for_each(|due| transaction.delete(keys::timer(due, &key)));
        transaction.delete(key);
        match disposition {
            WillDisposition::Void | WillDisposition::Held => {}
            WillDisposition::Authorized => wills::publish(transaction, tenant, Some(session_key), &message)?,
            WillDisposition::Undecided => wills::fire_as(transaction, tenant, author, &message)?,
        }
    }
    handovers::end_step(transaction, session_key, claim)
}

/// Ends the takeovers whose previous nodes have not reported in time.
pub(super) fn end_takeovers(
    transaction: &mut LogEntryTransaction<'_>,
    takeovers: &[Takeover],
) -> Result<Outcome, ReadError> {
    if takeovers.len() > TAKEOVERS_MAX {
        return Ok(Outcome::Unknown);
    }
    let is_ordered = !formats::lacks_handovers(transaction)?;
    let disposition = if is_ordered { WillDisposition::Undecided } else { WillDisposition::Held };
    for Takeover { client, claim } in takeovers {
        if keys::client(&client.0).is_ok() {
            end_takeover(transaction, &client.0, *claim, disposition)?;
        }
    }
    Ok(Outcome::Done)
}

/// Ends a takeover that has lasted for [`DISCONNECT_GRACE_MS`].
pub(super) fn handle_timer(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    let Some(will) = transaction.row::<WillRow>(key)? else { return Ok(()) };
    let tenant = keys::tenant(key)?;
    if let Some(author) = &will.author {
        let session_key = wills::session_key(tenant, author);
        return end_takeover(transaction, &session_key, keys::last_number(key)?, WillDisposition::Undecided);
    }
    transaction.delete(key.to_vec());
    wills::fire_as(transaction, tenant, None, &will.message)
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
            handovers::report(transaction, &claim.client, false)?;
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
        if let Some(deferred) = defer(transaction, client.tenant, &session)? {
            return Ok(deferred);
        }
        sessions::remove_from_indexes(transaction, &key, &session);
        session.holder = Some(process);
        session.expires_at = None;
        session.due = None;
        session.offline_since = None;
        // The connection that was reported as lost has not ended.
        session.disconnect = None;
        index_connection(transaction, &key, &process, claim);
        sessions::index_credentials(transaction, &key, &session.fingerprints, &session.fingerprints)?;
        let of = SessionRef { tenant: client.tenant, number: session.number };
        let groups = progress::set_connected(transaction, of, true)?;
        groups::go_online(transaction, client.tenant, &groups)?;
        events::connected(transaction, &key, &session, "node_recovered")?;
        transaction.put(key, &session);
    }
    Ok(Outcome::Done)
}

/// Binds a session to new credentials, unless its connection has ended.
pub(super) fn replace_credentials(
    transaction: &mut LogEntryTransaction<'_>,
    replace: &ReplaceCredentialsCommand<'_>,
) -> Result<Outcome, ReadError> {
    let key = keys::session(&replace.client);
    let session = transaction.row::<SessionRow>(&key)?.filter(|session| session.claim == replace.claim);
    let Some(mut session) = session.filter(|session| session.holder.is_some()) else {
        return Ok(Outcome::TakenOver);
    };
    if is_outdated(transaction, &replace.fingerprints, replace.revision)? {
        return Ok(Outcome::JudgeAgain);
    }
    sessions::index_credentials(transaction, &key, &session.fingerprints, &replace.fingerprints)?;
    session.fingerprints.clone_from(&replace.fingerprints);
    transaction.put(key, &session);
    Ok(Outcome::Done)
}

/// Returns the outcome of a resent replacement. A connection waits for it before it submits another one.
pub(super) fn recover_replacement(
    transaction: &LogEntryTransaction<'_>,
    replace: &ReplaceCredentialsCommand<'_>,
) -> Result<Outcome, ReadError> {
    Ok(match transaction.row::<SessionRow>(&keys::session(&replace.client))? {
        Some(session) if session.claim == replace.claim && session.fingerprints == replace.fingerprints => {
            Outcome::Done
        }
        _ => Outcome::TakenOver,
    })
}

/// Handles the end of a connection: the session goes offline, or ends too.
pub(super) fn detach(
    transaction: &mut LogEntryTransaction<'_>,
    detach: &DetachCommand<'_>,
) -> Result<Outcome, ReadError> {
    let key = keys::session(&detach.client);
    let tenant = detach.client.tenant;
    let disposition = will_disposition(transaction, detach)?;
    let session = transaction.row::<SessionRow>(&key)?.filter(|session| session.claim == detach.claim);
    let Some(mut session) = session.filter(|session| session.holder.is_some()) else {
        if let Some(reason) = detach.reason {
            events::correct_reason(transaction, &key, detach.claim, reason)?;
        }
        end_takeover(transaction, &key, detach.claim, disposition)?;
        return Ok(Outcome::TakenOver);
    };
    disconnects::record(transaction, &key, &mut session, detach.reason.unwrap_or("aborted"), Some(detach))?;
    session.expiry_s = detach.expiry_s;
    session.streams_opened = session.streams_opened.max(detach.streams_opened);
    match disposition {
        WillDisposition::Void => session.will = None,
        WillDisposition::Authorized => {
            if let Some(will) = session.will.take_if(|will| will.delay_s == 0 || detach.expiry_s == 0) {
                wills::publish(transaction, tenant, Some(&key), &will.message)?;
            }
        }
        WillDisposition::Undecided | WillDisposition::Held => {}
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
    /// The will stays held back until the connection's node reports, or the takeover's timer fires.
    Held,
}

fn will_disposition(
    transaction: &LogEntryTransaction<'_>,
    detach: &DetachCommand<'_>,
) -> Result<WillDisposition, ReadError> {
    Ok(match detach.will_check {
        Some(check) if !formats::skips_will_authorization(transaction)? => match check {
            WillAuthorization::AuthorizedUntil(until) if transaction.time < until => {
                WillDisposition::Authorized
            }
            WillAuthorization::AuthorizedUntil(_) | WillAuthorization::Deferred => WillDisposition::Undecided,
        },
        _ if detach.is_will_void => WillDisposition::Void,
        _ => WillDisposition::Undecided,
    })
}
