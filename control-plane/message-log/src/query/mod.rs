//! Read-only queries, which any replica can serve. Each sees the reader's single consistent state.

mod events;
mod findings;
pub mod formats;
mod groups;
mod maintenance;
mod occupied;
mod offline;
mod pages;
mod persistent;
mod presence;
mod quotas;
mod resume;
mod retained;
mod retained_scan;
mod rewind;
mod subscribers;
mod sweeps;
pub mod webhooks;
mod wills;

use revoq_mqtt::TopicFilter;
use revoq_rows::{ReadError, Reader, decode_row, prefix};

pub use crate::backlog::{ConsumerState, STALLED_AFTER_MS};
use crate::command::{Client, InFlightMessage};
use crate::keys;
pub use crate::quota::{OfflineSessionCounts, TenantUsage};
pub use crate::records::{ExpiredSession, WillAuthor};
use crate::records::{QueueRow, SessionRow, SharedSubscriptionRow};
use crate::{Position, Process};
pub use events::{audit_cursor, event_settings, has_events};
pub use findings::{displaced_findings, finding, findings};
pub(crate) use groups::in_flight_qos2;
pub use groups::offline_member_messages;
pub use maintenance::{
    UnconfirmedWill, claims, credentials, credentials_in_tenant, has_sessions, is_due, is_enabled,
    overdue_wills, processes, purge_cursor, unconfirmed_wills,
};
pub use offline::{are_sessions_counted, offline};
pub use pages::{MessageLimits, MessagePage, QueuedMessage, message, page};
pub(crate) use persistent::positions;
pub use persistent::{
    OfflinePage, PersistentSession, SessionBacklog, SubscriptionInfo, backlog, devices_with_client_id,
    offline_in_tenant, offline_page, offline_with_credential, persistent_session, queued_count,
    subscription_infos,
};
pub use presence::{DevicePresence, LastDisconnect, device_presence, expired_session};
pub use quotas::{
    DropCounts, QueueInfo, drops, evictions, largest_queues, needs_eviction, quota, quota_settings, quotas,
    trimmed_by,
};
pub use resume::{are_drained, in_flight, in_flight_copy, queues_of, resume_state, subscriptions};
pub use retained::{MessageContent, StoredRetainedMessage, retained, retained_matching};
pub use retained_scan::{RetainedPage, RetainedScan};
pub use rewind::rewind_audit_cursor;
pub use subscribers::{OfflineSubscriber, offline_subscribers};
pub use sweeps::{SweepFinder, SweepableQueue, sweepable_queues};
pub use wills::{PendingWill, pending_wills};

/// A stored session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSession {
    /// The session number.
    pub number: Position,
    /// The position of the latest claim.
    pub claim: Position,
    /// The process that holds the connection, or `None` if the client is offline.
    pub holder: Option<Process>,
    /// When the offline session expires, in ms. `None` if it never expires or the client is connected.
    pub expires_at: Option<u64>,
    /// The total number of data streams that the session has opened.
    pub streams_opened: u32,
}

/// The state needed to resume a persistent session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SessionResumeState {
    /// The session's subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// The packet identifiers of the client's QoS 2 publishes that await PUBREL.
    pub received: Vec<u16>,
    /// Messages in flight to the client.
    pub exchanges: Vec<InFlightMessage>,
    /// All messages up to this position are finished.
    pub floor: Position,
}

/// A subscription of a persistent session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The topic filter.
    pub filter: String,
    /// The number of its queue, if it has one.
    pub number: Option<Position>,
    /// The subscription options and identifier, in the `revoq-message` wire format.
    pub terms: Vec<u8>,
    /// Retained messages after this topic have yet to be read for the subscription. Empty means all of them.
    pub reads_after: Option<String>,
    /// The number of the queue of its retained messages, if it has one.
    pub fetched: Option<Position>,
}

fn row<T: for<'b> minicbor::Decode<'b, ()>>(reader: &dyn Reader, key: &[u8]) -> Result<Option<T>, ReadError> {
    reader.get(key)?.map(|bytes| decode_row(key, &bytes)).transpose()
}

/// Calls `each` for the rows with a prefix, reading a page at a time, until it returns `false`.
fn each_with_prefix(
    reader: &dyn Reader,
    below: Vec<u8>,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    // A row may hold a filter of 64 KiB, or a will of 128 KiB.
    const PAGE: usize = 64;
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

/// Returns the session of a client.
///
/// # Errors
/// Fails if a row cannot be read, as do the functions below.
pub fn session(reader: &dyn Reader, client: &Client<'_>) -> Result<Option<StoredSession>, ReadError> {
    let row = row::<SessionRow>(reader, &keys::session(client))?;
    Ok(row.map(|SessionRow { number, claim, holder, expires_at: ends, streams_opened, .. }| StoredSession {
        number,
        claim,
        holder,
        expires_at: ends,
        streams_opened,
    }))
}

/// Returns the usage counters of a tenant.
pub fn tenant_usage(reader: &dyn Reader, tenant: &str) -> Result<TenantUsage, ReadError> {
    Ok(row(reader, &keys::tenant_usage(tenant))?.unwrap_or_default())
}

/// Calls `each` for every filter that a tenant's persistent sessions subscribe to, until it returns `false`.
pub fn filters(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(&TopicFilter) -> bool,
) -> Result<(), ReadError> {
    let below = keys::filters(tenant);
    let skip = below.len();
    each_with_prefix(reader, below, |key, bytes| {
        let _: QueueRow = decode_row(key, bytes)?;
        let filter = TopicFilter::try_from(bytes::Bytes::copy_from_slice(&key[skip..]));
        Ok(filter.map_or(true, |filter| each(&filter)))
    })
}

/// A shared subscription with persistent members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedSubscription {
    /// The whole topic filter.
    pub filter: String,
    /// The number of persistent members.
    pub members: u32,
    /// The number of those members that are connected.
    pub present: u32,
}

/// Calls `each` for every shared subscription of a tenant that has persistent members, until it returns
/// `false`.
pub fn shared_subscriptions(
    reader: &dyn Reader,
    tenant: &str,
    mut each: impl FnMut(SharedSubscription) -> bool,
) -> Result<(), ReadError> {
    each_with_prefix(reader, keys::groups(tenant), |key, bytes| {
        let SharedSubscriptionRow { filter, members, present, .. } = decode_row(key, bytes)?;
        Ok(members == 0 || each(SharedSubscription { filter, members, present }))
    })
}

/// Returns every tenant that has stored rows.
pub fn tenants(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let mut tenants = Vec::new();
    // Start after the rows that belong to no tenant.
    let mut from = vec![1];
    while let Some((key, _)) = reader.scan(&from, keys::END, 1)?.first() {
        let tenant = keys::tenant(key)?;
        from = [tenant.as_bytes(), &[1]].concat();
        tenants.push(tenant.to_owned());
    }
    Ok(tenants)
}
