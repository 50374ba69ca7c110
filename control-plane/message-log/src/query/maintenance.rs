//! Queries for the leader's maintenance tasks.

use std::collections::BTreeSet;

use revoq_rows::{ReadError, Reader, prefix};

use super::pages::scan_page;
use super::{each_with_prefix, row};
use crate::keys;
use crate::records::{SessionRow, UnconfirmedWillRow};
use crate::{Fingerprint, Position, Process, PurgeCursor, UpgradeRule, WILLS_MAX};

/// Returns every process that holds a connection.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn processes(reader: &dyn Reader) -> Result<Vec<Process>, ReadError> {
    let (mut from, to) = prefix(keys::all_held());
    let mut processes = Vec::new();
    while let Some(process) = reader.scan(&from, &to, 1)?.first().and_then(|(key, _)| keys::holder(key)) {
        from = prefix(keys::held(&process)).1;
        processes.push(process);
    }
    Ok(processes)
}

/// Calls `each` with the claim position of every connection that a process holds, until it returns `false`.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn claims(
    reader: &dyn Reader,
    process: &Process,
    mut each: impl FnMut(Position) -> bool,
) -> Result<(), ReadError> {
    each_with_prefix(reader, keys::held(process), |key, claim| Ok(each(revoq_rows::decode_row(key, claim)?)))
}

/// A will that has not yet reached the clients without a persistent session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnconfirmedWill {
    /// The name of the tenant.
    pub tenant: String,
    /// The position of the will in the log.
    pub position: Position,
    /// The message, in the `revoq-message` wire format.
    pub message: Vec<u8>,
    /// When the will was published to the log, in ms.
    pub since: u64,
}

/// Returns the first wills that no broker node has confirmed publishing: at most `limit`, and about 1 MiB.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn unconfirmed_wills(reader: &dyn Reader, limit: usize) -> Result<Vec<UnconfirmedWill>, ReadError> {
    unconfirmed_wills_after(reader, Position::START, limit)
}

/// Like [`unconfirmed_wills`], but continues while they were published before the log time `before`, up to
/// about 8 MiB.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn overdue_wills(reader: &dyn Reader, before: u64) -> Result<Vec<UnconfirmedWill>, ReadError> {
    const BYTES_MAX: usize = 8 * 1024 * 1024;
    let mut wills = Vec::new();
    let mut after = Some(Position::START);
    let mut bytes = 0;
    while let Some(position) = after.filter(|_| bytes < BYTES_MAX) {
        let page = unconfirmed_wills_after(reader, position, WILLS_MAX)?;
        after = page.last().filter(|will| will.since < before).map(|will| will.position);
        bytes +=
            page.iter().map(|will| size_of_val(will) + will.tenant.len() + will.message.len()).sum::<usize>();
        wills.extend(page);
    }
    Ok(wills)
}

fn unconfirmed_wills_after(
    reader: &dyn Reader,
    after: Position,
    limit: usize,
) -> Result<Vec<UnconfirmedWill>, ReadError> {
    let from = keys::unconfirmed_will(Position(after.0 + 1));
    let to = prefix(keys::all_unconfirmed_wills()).1;
    let decode_will = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let UnconfirmedWillRow { tenant, message, since, .. } = revoq_rows::decode_row(key, row)?;
        let tenant = tenant.to_owned();
        let message = message.to_vec();
        Ok(UnconfirmedWill { tenant, position: keys::last_number(key)?, message, since })
    };
    scan_page(reader, &from, &to, limit)?.iter().map(decode_will).collect()
}

/// Whether [`crate::LogCommand::Tick`] has work to do at `time`, in ms.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn is_due(reader: &dyn Reader, time: u64) -> Result<bool, ReadError> {
    let (from, to) = keys::timers_before(time.saturating_add(1));
    Ok(!reader.scan(&from, &to, 1)?.is_empty())
}

/// Whether a rule is enabled.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn is_enabled(reader: &dyn Reader, rule: UpgradeRule) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::enabled(rule))?.is_some())
}

/// Calls `each` with the credential and tenant of every use of a credential by a session, until it returns
/// `false`.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn credentials(
    reader: &dyn Reader,
    mut each: impl FnMut(Fingerprint, &str) -> bool,
) -> Result<(), ReadError> {
    let below = keys::all_credential_sessions();
    let skip = below.len();
    each_with_prefix(reader, below, |key, _| {
        let Some((fingerprint, session)) = key[skip..].split_first_chunk() else { return Ok(true) };
        Ok(each(Fingerprint(*fingerprint), keys::tenant(session)?))
    })
}

/// Whether any session has used a credential.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn has_sessions(reader: &dyn Reader, credential: &Fingerprint) -> Result<bool, ReadError> {
    Ok(!reader.scan_prefix(keys::credential_sessions(credential), 1)?.is_empty())
}

/// Returns the distinct credentials that the sessions of a tenant have used.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn credentials_in_tenant(reader: &dyn Reader, tenant: &str) -> Result<Vec<Fingerprint>, ReadError> {
    let mut found = BTreeSet::new();
    each_with_prefix(reader, keys::sessions(tenant), |key, bytes| {
        let session: SessionRow = revoq_rows::decode_row(key, bytes)?;
        found.extend(session.fingerprints.iter().map(|fingerprint| fingerprint.0));
        Ok(true)
    })?;
    Ok(found.into_iter().map(Fingerprint).collect())
}

/// Returns the cursor of the last [`crate::LogCommand::SetPurgeCursor`].
///
/// # Errors
/// Fails if a row cannot be read.
pub fn purge_cursor(reader: &dyn Reader) -> Result<Option<PurgeCursor>, ReadError> {
    row(reader, &keys::purge_cursor())
}
