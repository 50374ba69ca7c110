//! Reads over the rows, at any replica. All are of one consistent state: that of the reader.

mod kept;
mod pages;
mod retained;
mod upkeep;
mod wills;

use revoq_mqtt::TopicFilter;
use revoq_rows::{ReadError, Reader, decode_row, prefix};

use crate::command::{Client, Exchange};
use crate::keys;
pub use crate::records::{Author, Sums};
use crate::records::{FilterRow, GroupRow, ProgressRow, SessionRow, SubscriptionRow};
use crate::{Position, Process};
pub use kept::{
    Backlog, Kept, Subscribed, away_in, away_with, backlog, devices_with, kept, subscribed, waiting,
};
pub use pages::{Page, Waiting, message, page};
pub use retained::{Content, Retained, retained};
pub use upkeep::{Unspoken, claims, credentials, is_due, is_enabled, lingering, processes, unspoken};
pub use wills::{PendingWill, pending_wills};

/// A session as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Its number.
    pub number: Position,
    /// Where it was claimed last.
    pub claim: Position,
    /// Who has its client's connection; `None`: the client is away.
    pub holder: Option<Process>,
    /// When it ends while its client is away, in ms; `None`: never, or not before the connection.
    pub ends: Option<u64>,
    /// Data streams that it ever had.
    pub streams_opened: u32,
}

/// What a kept session needs to go on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resumed {
    /// Its subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Identifiers of QoS 2 under which the client has published, and for which PUBREL did not come.
    pub received: Vec<u16>,
    /// Messages on their way to its client.
    pub exchanges: Vec<Exchange>,
    /// Everything up to here is done with.
    pub floor: Position,
}

/// A subscription of a kept session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The topic filter.
    pub filter: String,
    /// The number of its queue, if it has one.
    pub number: Option<Position>,
    /// Options and identifier, in the wire form of `revoq-message`.
    pub terms: Vec<u8>,
    /// Retained messages behind this topic are still to be read for it; empty: all of them.
    pub reads_after: Option<String>,
}

fn row<T: for<'b> minicbor::Decode<'b, ()>>(reader: &dyn Reader, key: &[u8]) -> Result<Option<T>, ReadError> {
    reader.get(key)?.map(|bytes| decode_row(key, &bytes)).transpose()
}

/// The rows below a prefix, a page at a time, until `each` says no.
fn each_below(
    reader: &dyn Reader,
    below: Vec<u8>,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    const PAGE: usize = 1000;
    let (mut from, to) = prefix(below);
    loop {
        let rows = reader.scan(&from, &to, PAGE)?;
        for (key, bytes) in &rows {
            if !each(key, bytes)? {
                return Ok(());
            }
        }
        match rows.into_iter().nth(PAGE - 1) {
            Some((last, _)) => from = [&last[..], &[0]].concat(),
            None => return Ok(()),
        }
    }
}

/// The session of a client.
///
/// # Errors
/// A row that cannot be read; so with all that follow.
pub fn session(reader: &dyn Reader, client: &Client<'_>) -> Result<Option<Stored>, ReadError> {
    let row = row::<SessionRow>(reader, &keys::session(client))?;
    Ok(row.map(|SessionRow { number, claim, holder, ends, streams_opened, .. }| Stored {
        number,
        claim,
        holder,
        ends,
        streams_opened,
    }))
}

/// What a session needs to go on where it is claimed.
pub fn resumed(reader: &dyn Reader, tenant: &str, session: Position) -> Result<Resumed, ReadError> {
    let mut resumed = Resumed::default();
    let below = keys::subscriptions(tenant, session);
    let skip = below.len();
    each_below(reader, below, |key, bytes| {
        let SubscriptionRow { terms, filter: number, reads_after, .. } = decode_row(key, bytes)?;
        let filter = String::from_utf8_lossy(&key[skip..]).into_owned();
        resumed.subscriptions.push(Subscription { filter, number, terms, reads_after });
        Ok(true)
    })?;
    each_below(reader, keys::all_received(tenant, session), |key, _| {
        resumed.received.extend(key.last_chunk().map(|bytes| u16::from_be_bytes(*bytes)));
        Ok(true)
    })?;
    let progress = row::<ProgressRow>(reader, &keys::progress(tenant, session))?;
    if let Some(progress) = progress {
        (resumed.exchanges, resumed.floor) = (progress.exchanges, progress.floor);
    }
    Ok(resumed)
}

/// What a tenant has.
pub fn sums(reader: &dyn Reader, tenant: &str) -> Result<Sums, ReadError> {
    Ok(row(reader, &keys::sums(tenant))?.unwrap_or_default())
}

/// Shows every filter to which kept sessions of a tenant subscribe, until `each` says no.
pub fn filters(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(&TopicFilter) -> bool,
) -> Result<(), ReadError> {
    let below = keys::filters(tenant);
    let skip = below.len();
    each_below(reader, below, |key, bytes| {
        let _: FilterRow = decode_row(key, bytes)?;
        let filter = TopicFilter::try_from(bytes::Bytes::copy_from_slice(&key[skip..]));
        Ok(filter.map_or(true, |filter| each(&filter)))
    })
}

/// A shared subscription with members whose sessions are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedSubscription {
    /// The whole topic filter.
    pub filter: String,
    /// Its members, ...
    pub members: u32,
    /// ... and how many of them are connected.
    pub present: u32,
}

/// Shows every shared subscription of a tenant with members whose sessions are kept, until `each` says no.
pub fn shared_subscriptions(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(SharedSubscription) -> bool,
) -> Result<(), ReadError> {
    each_below(reader, keys::groups(tenant), |key, bytes| {
        let GroupRow { filter, members, present, .. } = decode_row(key, bytes)?;
        Ok(members == 0 || each(SharedSubscription { filter, members, present }))
    })
}

/// Every tenant that has anything.
pub fn tenants(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let mut tenants = Vec::new();
    // Behind the rows that belong to no tenant.
    let mut from = vec![1];
    while let Some((key, _)) = reader.scan(&from, &[u8::MAX], 1)?.first() {
        let tenant = keys::tenant(key)?;
        from = [tenant.as_bytes(), &[1]].concat();
        tenants.push(tenant.to_owned());
    }
    Ok(tenants)
}
