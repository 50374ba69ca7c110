//! Administrative queries on persistent sessions.

use bytes::Bytes;
use revoq_message::SubscriptionParameters;
use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::pages::queue;
use super::retained::received;
use super::{each_with_prefix, row};
use crate::command::{Client, Fingerprint};
use crate::keys;
use crate::records::{DeliveryProgressRow, MessageRow, SessionRow, SubscriptionRow};
use crate::{Position, Process, QueueRef, SessionRef};

/// The number of sessions that a search reads at a time.
const PAGE: usize = 1000;

/// A persistent session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistentSession {
    /// The session number.
    pub number: Position,
    /// The process that holds the connection, or `None` if the client is offline.
    pub holder: Option<Process>,
    /// When the client went offline, in ms.
    pub offline_since: Option<u64>,
    /// When the offline session expires, in ms. `None` if it never expires or the client is connected.
    pub expires_at: Option<u64>,
    /// The credentials with which the client last authenticated.
    pub fingerprints: Vec<Fingerprint>,
}

/// A subscription of a persistent session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionInfo {
    /// The topic filter.
    pub filter: String,
    /// The QoS that was granted.
    pub qos: u8,
    /// Whether the client subscribed with a different filter, which a topic map translated to this filter.
    pub is_mapped: bool,
}

impl SubscriptionInfo {
    pub(super) fn new(filter: String, stored: SubscriptionRow) -> SubscriptionInfo {
        // A later release may extend the terms.
        let terms = SubscriptionParameters::decode(&mut Bytes::from(stored.terms));
        let (qos, is_mapped) = terms.map_or((0, false), |terms| (terms.options.qos as u8, terms.is_mapped));
        SubscriptionInfo { filter, qos, is_mapped }
    }
}

/// A summary of the messages queued for a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionBacklog {
    /// The number of messages.
    pub messages: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
    /// When a broker node received the oldest queued message, in ms.
    pub oldest: Option<u64>,
    /// Whether there are more messages than were counted.
    pub has_more: bool,
}

/// Returns, in order, up to `limit` devices of a tenant that have a session with the client ID `id`.
/// Anonymous clients have an empty device name.
///
/// The search starts after the device `after`. It examines `scan_budget` sessions or slightly more, and
/// subtracts that number from `scan_budget`. If it stops early, it also returns the device after which to
/// continue.
///
/// # Errors
/// Fails if a row cannot be read, as do the functions below.
pub fn devices_with_client_id(
    reader: &dyn Reader,
    tenant: &str,
    id: &str,
    after: Option<&str>,
    limit: usize,
    scan_budget: &mut usize,
) -> Result<(Vec<String>, Option<String>), ReadError> {
    let below = keys::sessions(tenant);
    let key_after = |device: &str| [&below[..], device.as_bytes(), &[1]].concat();
    let (begin, to) = prefix(below.clone());
    let mut from = after.map_or(begin, key_after);
    let mut found = Vec::new();
    loop {
        let rows = reader.scan(&from, &to, PAGE)?;
        *scan_budget = scan_budget.saturating_sub(rows.len());
        let mut last = None;
        for (key, _) in &rows {
            let Client { device, id: other, .. } = keys::client(key)?;
            if other == id {
                found.push(device.to_owned());
                if found.len() >= limit {
                    return Ok((found, Some(device.to_owned())));
                }
            }
            last = Some((device, other));
        }
        let Some((device, other)) = last.filter(|_| rows.len() == PAGE) else { return Ok((found, None)) };
        // Skip the remaining sessions of this device.
        if other < id && reader.get(&keys::session(&Client { tenant, device, id }))?.is_some() {
            found.push(device.to_owned());
        }
        if found.len() >= limit || *scan_budget == 0 {
            return Ok((found, Some(device.to_owned())));
        }
        from = key_after(device);
    }
}

/// Returns a client's session, if it is persistent.
pub fn persistent_session(
    reader: &dyn Reader,
    client: &Client<'_>,
) -> Result<Option<PersistentSession>, ReadError> {
    let row = row::<SessionRow>(reader, &keys::session(client))?.filter(|row| row.expiry_s > 0);
    Ok(row.map(
        |SessionRow { number, holder, offline_since: away, expires_at: ends, fingerprints, .. }| {
            PersistentSession { number, holder, offline_since: away, expires_at: ends, fingerprints }
        },
    ))
}

/// Returns the subscriptions of a persistent session.
pub fn subscription_infos(
    reader: &dyn Reader,
    tenant: &str,
    session: Position,
) -> Result<Vec<SubscriptionInfo>, ReadError> {
    let below = keys::subscriptions(tenant, session);
    let skip = below.len();
    let mut subscribed = Vec::new();
    each_with_prefix(reader, below, |key, bytes| {
        let filter = String::from_utf8_lossy(&key[skip..]).into_owned();
        subscribed.push(SubscriptionInfo::new(filter, decode_row(key, bytes)?));
        Ok(true)
    })?;
    Ok(subscribed)
}

/// Calls `each` with the tenant and number of every offline session that used a credential.
pub fn offline_with_credential(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
    mut each: impl FnMut(&str, Position),
) -> Result<(), ReadError> {
    let below = keys::credential_sessions(fingerprint);
    let skip = below.len();
    each_with_prefix(reader, below, |index, _| {
        let key = &index[skip..];
        if let Some(session) = row::<SessionRow>(reader, key)?.filter(|session| session.holder.is_none()) {
            each(keys::tenant(key)?, session.number);
        }
        Ok(true)
    })
}

/// Calls `each` with the client and number of every offline session of a tenant.
pub fn offline_in_tenant(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(&Client<'_>, Position) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    each_with_prefix(reader, keys::sessions(tenant), |key, bytes| {
        let session: SessionRow = decode_row(key, bytes)?;
        if session.holder.is_none() {
            each(&keys::client(key)?, session.number)?;
        }
        Ok(true)
    })
}

/// A page of a tenant's offline sessions. Each client is a device name and a client ID.
#[derive(Debug, Default)]
pub struct OfflinePage {
    /// The clients, ordered by device and then by ID.
    pub clients: Vec<(String, String)>,
    /// The client after which the list continues, unless this is the last page.
    pub next: Option<(String, String)>,
}

/// Returns up to `limit` offline sessions of a tenant that follow `after`. Examines about `scan_budget` sessions.
pub fn offline_page(
    reader: &dyn Reader,
    tenant: &str,
    after: Option<&Client<'_>>,
    limit: usize,
    mut scan_budget: usize,
) -> Result<OfflinePage, ReadError> {
    let (begin, to) = prefix(keys::sessions(tenant));
    let mut from = after.map_or(begin, |after| [&keys::session(after)[..], &[0]].concat());
    let mut page = OfflinePage::default();
    loop {
        let rows = reader.scan(&from, &to, PAGE)?;
        for (key, bytes) in &rows {
            if decode_row::<SessionRow>(key, bytes)?.holder.is_some() {
                continue;
            }
            if page.clients.len() == limit {
                return Ok(OfflinePage { next: page.clients.last().cloned(), ..page });
            }
            let Client { device, id, .. } = keys::client(key)?;
            page.clients.push((device.to_owned(), id.to_owned()));
        }
        let Some((last, _)) = rows.last().filter(|_| rows.len() == PAGE) else { return Ok(page) };
        scan_budget = scan_budget.saturating_sub(PAGE);
        if scan_budget == 0 {
            let Client { device, id, .. } = keys::client(last)?;
            return Ok(OfflinePage { next: Some((device.to_owned(), id.to_owned())), ..page });
        }
        from = [&last[..], &[0]].concat();
    }
}

/// Returns the number of messages queued for a persistent session.
pub fn queued_count(reader: &dyn Reader, tenant: &str, session: Position) -> Result<u64, ReadError> {
    Ok(positions(reader, SessionRef { tenant, number: session }, usize::MAX)?.0.len() as u64)
}

/// Summarizes the messages queued for a persistent session. Counting stops at, or slightly beyond,
/// `messages_max` or `bytes_max`.
pub fn backlog(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    messages_max: usize,
    bytes_max: u64,
) -> Result<SessionBacklog, ReadError> {
    let (queued, has_more) = positions(reader, session, messages_max)?;
    let mut backlog = SessionBacklog { has_more, ..SessionBacklog::default() };
    for position in queued {
        if backlog.bytes >= bytes_max {
            backlog.has_more = true;
            break;
        }
        let key = keys::message(session.tenant, position);
        // A message is deleted together with its queue entries.
        let Some(row) = reader.get(&key)? else { continue };
        let MessageRow { message, .. } = decode_row(&key, &row)?;
        backlog.messages += 1;
        backlog.bytes += message.len() as u64;
        backlog.oldest.get_or_insert_with(|| received(message));
    }
    Ok(backlog)
}

/// Returns the positions of a session's queued messages in order, and whether there are more. The oldest is
/// always included.
pub(crate) fn positions(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    limit: usize,
) -> Result<(Vec<Position>, bool), ReadError> {
    let Some(progress) = row::<DeliveryProgressRow>(reader, &keys::progress(session.tenant, session.number))?
    else {
        return Ok((Vec::new(), false));
    };
    let mut positions = Vec::new();
    let mut has_more = false;
    each_with_prefix(reader, keys::subscriptions(session.tenant, session.number), |key, bytes| {
        let SubscriptionRow { filter, since, fetched, .. } = decode_row(key, bytes)?;
        for number in filter.into_iter().chain(fetched) {
            let most = limit.saturating_sub(positions.len()).max(1);
            let source = QueueRef { tenant: session.tenant, number };
            let found = queue(reader, source, progress.floor.max(since), most)?;
            has_more |= found.len() == most;
            positions.extend(found);
        }
        Ok(true)
    })?;
    positions.sort_unstable();
    positions.dedup();
    positions.retain(|position| progress.finished.binary_search(position).is_err());
    Ok((positions, has_more))
}
