//! What administrators see of kept sessions.

use bytes::Bytes;
use revoq_message::SubscriptionTerms;
use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::pages::queue;
use super::retained::received;
use super::{each_below, row};
use crate::command::{Client, Fingerprint};
use crate::keys;
use crate::records::{MessageRow, ProgressRow, SessionRow, SubscriptionRow};
use crate::{Position, Process};

/// Sessions that are looked at together in a search.
const PAGE: usize = 1000;

/// A session that outlives the connections of its client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// Its number.
    pub number: Position,
    /// Who has its client's connection; `None`: the client is away.
    pub holder: Option<Process>,
    /// While the client is away: since when, in ms.
    pub away: Option<u64>,
    /// When it ends while its client is away, in ms; `None`: never, or not before the connection.
    pub ends: Option<u64>,
    /// Of the credentials that the client showed last.
    pub fingerprints: Vec<Fingerprint>,
}

/// What a kept session subscribes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscribed {
    /// The topic filter.
    pub filter: String,
    /// The QoS that was granted.
    pub qos: u8,
    /// The client calls it otherwise.
    pub is_mapped: bool,
}

/// What waits for a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// How many messages, ...
    pub messages: u64,
    /// ... and their bytes.
    pub bytes: u64,
    /// When a broker node received the oldest of them, in ms.
    pub oldest: Option<u64>,
    /// There are more, which were not counted.
    pub has_more: bool,
}

/// The devices of a tenant, in order, that have a session with a client identifier, at most `limit`. That of clients that showed
/// nothing is empty.
///
/// The search begins behind the device `after`, and looks at `looks` sessions or some more, which it takes off. If it does not come to
/// the end, it says behind which device it goes on.
///
/// # Errors
/// A row that cannot be read; so with all that follow.
pub fn devices_with(
    reader: &dyn Reader,
    tenant: &str,
    id: &str,
    after: Option<&str>,
    (limit, looks): (usize, &mut usize),
) -> Result<(Vec<String>, Option<String>), ReadError> {
    let below = keys::sessions(tenant);
    let behind = |device: &str| [&below[..], device.as_bytes(), &[1]].concat();
    let (begin, to) = prefix(below.clone());
    let mut from = after.map_or(begin, behind);
    let mut found = Vec::new();
    loop {
        let rows = reader.scan(&from, &to, PAGE)?;
        *looks = looks.saturating_sub(rows.len());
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
        // The other sessions of this device are passed over.
        if other < id && reader.get(&keys::session(&Client { tenant, device, id }))?.is_some() {
            found.push(device.to_owned());
        }
        if found.len() >= limit || *looks == 0 {
            return Ok((found, Some(device.to_owned())));
        }
        from = behind(device);
    }
}

/// The session of a client, if it is kept.
pub fn kept(reader: &dyn Reader, client: &Client<'_>) -> Result<Option<Kept>, ReadError> {
    let row = row::<SessionRow>(reader, &keys::session(client))?.filter(|row| row.expiry_s > 0);
    Ok(row.map(|SessionRow { number, holder, away, ends, fingerprints, .. }| Kept {
        number,
        holder,
        away,
        ends,
        fingerprints,
    }))
}

/// What a kept session subscribes to.
pub fn subscribed(
    reader: &dyn Reader,
    tenant: &str,
    session: Position,
) -> Result<Vec<Subscribed>, ReadError> {
    let below = keys::subscriptions(tenant, session);
    let (skip, mut subscribed) = (below.len(), Vec::new());
    each_below(reader, below, |key, bytes| {
        let SubscriptionRow { terms, .. } = decode_row(key, bytes)?;
        // A later release may say more in them.
        let terms = SubscriptionTerms::decode(&mut Bytes::from(terms));
        let (qos, is_mapped) = terms.map_or((0, false), |terms| (terms.options.qos as u8, terms.is_mapped));
        let filter = String::from_utf8_lossy(&key[skip..]).into_owned();
        subscribed.push(Subscribed { filter, qos, is_mapped });
        Ok(true)
    })?;
    Ok(subscribed)
}

/// Shows the sessions of clients that are away and used a credential, by tenant and number.
pub fn away_with(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
    mut each: impl FnMut(&str, Position),
) -> Result<(), ReadError> {
    let below = keys::used(fingerprint);
    let skip = below.len();
    each_below(reader, below, |index, _| {
        let key = &index[skip..];
        if let Some(session) = row::<SessionRow>(reader, key)?.filter(|session| session.holder.is_none()) {
            each(keys::tenant(key)?, session.number);
        }
        Ok(true)
    })
}

/// Shows the sessions of a tenant whose clients are away, with their numbers.
pub fn away_in(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(&Client<'_>, Position) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    each_below(reader, keys::sessions(tenant), |key, bytes| {
        let session: SessionRow = decode_row(key, bytes)?;
        if session.holder.is_none() {
            each(&keys::client(key)?, session.number)?;
        }
        Ok(true)
    })
}

/// How many messages wait for a kept session.
pub fn waiting(reader: &dyn Reader, tenant: &str, session: Position) -> Result<u64, ReadError> {
    Ok(positions(reader, (tenant, session), usize::MAX)?.0.len() as u64)
}

/// What waits for a kept session. So many messages are counted, and so many bytes, or a few more.
pub fn backlog(
    reader: &dyn Reader,
    (tenant, session): (&str, Position),
    (messages_max, bytes_max): (usize, u64),
) -> Result<Backlog, ReadError> {
    let (waiting, has_more) = positions(reader, (tenant, session), messages_max)?;
    let mut backlog = Backlog { has_more, ..Backlog::default() };
    for position in waiting {
        if backlog.bytes >= bytes_max {
            backlog.has_more = true;
            break;
        }
        let key = keys::message(tenant, position);
        // Its queues and it go together.
        let Some(row) = reader.get(&key)? else { continue };
        let MessageRow { message, .. } = decode_row(&key, &row)?;
        backlog.messages += 1;
        backlog.bytes += message.len() as u64;
        backlog.oldest.get_or_insert_with(|| received(message));
    }
    Ok(backlog)
}

/// Where the messages stand that wait for a session, in order, and whether there are more. The oldest is always there.
fn positions(
    reader: &dyn Reader,
    (tenant, session): (&str, Position),
    limit: usize,
) -> Result<(Vec<Position>, bool), ReadError> {
    let Some(progress) = row::<ProgressRow>(reader, &keys::progress(tenant, session))? else {
        return Ok((Vec::new(), false));
    };
    let (mut positions, mut has_more) = (Vec::new(), false);
    each_below(reader, keys::subscriptions(tenant, session), |key, bytes| {
        let SubscriptionRow { filter, since, fetched, .. } = decode_row(key, bytes)?;
        for number in filter.into_iter().chain(fetched) {
            let most = limit.saturating_sub(positions.len()).max(1);
            let found = queue(reader, (tenant, number), progress.floor.max(since), most)?;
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
