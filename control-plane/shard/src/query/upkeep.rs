//! What the leader looks after.

use revoq_rows::{ReadError, Reader, prefix};

use super::{each_below, row};
use crate::keys;
use crate::records::{FilterRow, ProgressRow, SpokenRow};
use crate::{Fingerprint, Position, Process, Rule};

/// Every process that holds a connection.
///
/// # Errors
/// A row that cannot be read.
pub fn processes(reader: &dyn Reader) -> Result<Vec<Process>, ReadError> {
    let (mut from, to) = prefix(keys::all_held());
    let mut processes = Vec::new();
    while let Some(process) = reader.scan(&from, &to, 1)?.first().and_then(|(key, _)| keys::holder(key)) {
        from = prefix(keys::held(&process)).1;
        processes.push(process);
    }
    Ok(processes)
}

/// Shows where each connection was claimed that a process has, until `each` says no.
///
/// # Errors
/// A row that cannot be read.
pub fn claims(
    reader: &dyn Reader,
    process: &Process,
    mut each: impl FnMut(Position) -> bool,
) -> Result<(), ReadError> {
    each_below(reader, keys::held(process), |key, claim| Ok(each(revoq_rows::decode_row(key, claim)?)))
}

/// A will that clients without a kept session have not got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unspoken {
    /// The name of the tenant.
    pub tenant: String,
    /// Where it stands.
    pub position: Position,
    /// In the wire form of `revoq-message`.
    pub message: Vec<u8>,
    /// Since when, ms.
    pub since: u64,
}

/// The first wills that no broker node says to have published.
///
/// # Errors
/// A row that cannot be read.
pub fn unspoken(reader: &dyn Reader, limit: usize) -> Result<Vec<Unspoken>, ReadError> {
    let (from, to) = prefix(keys::all_spoken());
    let unspoken = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let SpokenRow { tenant, message, since } = revoq_rows::decode_row(key, row)?;
        let (tenant, message) = (tenant.to_owned(), message.to_vec());
        Ok(Unspoken { tenant, position: keys::last_number(key)?, message, since })
    };
    reader.scan(&from, &to, limit)?.iter().map(unspoken).collect()
}

/// Whether [`Command::Tick`](crate::Command::Tick) has something to do at a time, in ms.
///
/// # Errors
/// A row that cannot be read.
pub fn is_due(reader: &dyn Reader, time: u64) -> Result<bool, ReadError> {
    let (from, to) = keys::due_before(time.saturating_add(1));
    Ok(!reader.scan(&from, &to, 1)?.is_empty())
}

/// Whether a rule is enabled.
///
/// # Errors
/// A row that cannot be read.
pub fn is_enabled(reader: &dyn Reader, rule: Rule) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::enabled(rule))?.is_some())
}

/// Shows every credential that sessions use, with the tenant of each such session, until `each` says no.
///
/// # Errors
/// A row that cannot be read.
pub fn credentials(
    reader: &dyn Reader,
    mut each: impl FnMut(Fingerprint, &str) -> bool,
) -> Result<(), ReadError> {
    let below = keys::all_used();
    let skip = below.len();
    each_below(reader, below, |key, _| {
        let Some((fingerprint, session)) = key[skip..].split_first_chunk() else { return Ok(true) };
        Ok(each(Fingerprint(*fingerprint), keys::tenant(session)?))
    })
}

/// Queues of a tenant in which messages linger that nobody needs: the numbers of their filters, and up to which message. A session
/// that was the only subscriber when a message came takes it out itself.
///
/// # Errors
/// A row that cannot be read.
pub fn lingering(reader: &dyn Reader, tenant: &str) -> Result<Vec<(Position, Position)>, ReadError> {
    let mut lingering = Vec::new();
    each_below(reader, keys::all_abandoned(tenant), |key, _| {
        lingering.push((keys::last_number(key)?, Position(u64::MAX - 1)));
        Ok(true)
    })?;
    each_below(reader, keys::filters(tenant), |key, bytes| {
        let filter: FilterRow = revoq_rows::decode_row(key, bytes)?;
        let has_any = |until: Position| {
            let queued = |position| keys::queued(tenant, filter.number, position);
            let rows = reader.scan(&queued(filter.first), &queued(Position(until.0.saturating_add(1))), 1)?;
            Ok::<bool, ReadError>(!rows.is_empty())
        };
        if filter.count == filter.before || !has_any(Position(u64::MAX))? {
            return Ok(true);
        }
        let mut slowest = None;
        each_below(reader, keys::subscribers(tenant, filter.number), |key, _| {
            let session = keys::last_number(key)?;
            let floor = row::<ProgressRow>(reader, &keys::progress(tenant, session))?;
            let floor = floor.map_or(Position::START, |progress| progress.floor);
            slowest = Some(slowest.map_or(floor, |slowest: Position| slowest.min(floor)));
            Ok(true)
        })?;
        let until = slowest.unwrap_or_default();
        if has_any(until)? {
            lingering.push((filter.number, until));
        }
        Ok(true)
    })?;
    Ok(lingering)
}
