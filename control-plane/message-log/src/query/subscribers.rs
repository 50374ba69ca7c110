//! Finds the offline sessions that subscribe to a topic.

use std::collections::BTreeMap;

use revoq_mqtt::{Topic, TopicFilter, matches};
use revoq_rows::{ReadError, Reader, decode_row};

use super::{SubscriptionInfo, each_with_prefix, row};
use crate::records::{FilterShapesRow, QueueRow, SessionRow, SharedSubscriptionRow};
use crate::topics::TopicLevels;
use crate::{Client, Position, keys};

/// The maximum number of index rows, and of sessions, that a search for offline subscribers reads.
const SUBSCRIBER_ROWS_MAX: usize = 300_000; // limit: diagnostics

/// An offline persistent session that subscribes to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfflineSubscriber {
    /// The name of the device; empty for an anonymous client.
    pub device: String,
    /// The client identifier.
    pub client_id: String,
    /// The subscriptions that match the topic.
    pub subscriptions: Vec<SubscriptionInfo>,
}

/// Returns up to `limit` offline subscribers of a topic, ordered by device and client ID, and whether the list
/// may be incomplete. Subscriptions with QoS 0 are omitted, because nothing is queued for them.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn offline_subscribers(
    reader: &dyn Reader,
    tenant: &str,
    topic: &Topic,
    limit: usize,
) -> Result<(Vec<OfflineSubscriber>, bool), ReadError> {
    let mut matching = MatchingSubscriptions::default();
    matching.add_unshared(reader, tenant, topic)?;
    matching.add_shared(reader, tenant, topic)?;
    let mut found = Vec::new();
    let mut is_cut = !matching.has_budget();
    let mut scanned = 0;
    // No index leads from a session's number to its client.
    each_with_prefix(reader, keys::sessions(tenant), |key, bytes| {
        let SessionRow { number, holder, .. } = decode_row(key, bytes)?;
        let filters = matching.sessions.remove(&number).filter(|_| holder.is_none());
        scanned += 1;
        if scanned > SUBSCRIBER_ROWS_MAX || (filters.is_some() && found.len() == limit) {
            is_cut = true;
            return Ok(false);
        }
        if let Some(filters) = filters {
            let mut subscriptions = Vec::new();
            for filter in filters.into_iter().map(|index| &matching.filters[index]) {
                let stored = row(reader, &keys::subscription(tenant, number, filter))?;
                subscriptions.extend(stored.map(|stored| SubscriptionInfo::new(filter.clone(), stored)));
            }
            let Client { device, id, .. } = keys::client(key)?;
            found.push(OfflineSubscriber {
                device: device.to_owned(),
                client_id: id.to_owned(),
                subscriptions,
            });
        }
        Ok(!matching.sessions.is_empty())
    })?;
    Ok((found, is_cut))
}

/// The subscriptions that match a topic, whether or not their clients are connected.
#[derive(Default)]
struct MatchingSubscriptions {
    filters: Vec<String>,
    /// Indexes into `filters`, by session number.
    sessions: BTreeMap<Position, Vec<usize>>,
    rows_read: usize,
}

impl MatchingSubscriptions {
    fn has_budget(&self) -> bool {
        self.rows_read <= SUBSCRIBER_ROWS_MAX
    }

    fn add_unshared(&mut self, reader: &dyn Reader, tenant: &str, topic: &Topic) -> Result<(), ReadError> {
        let shapes = row::<FilterShapesRow>(reader, &keys::shapes(tenant))?.unwrap_or_default().shapes;
        let levels = TopicLevels::of(topic);
        // The shapes of webhooks and bridges begin with `$share`.
        for (shape, _) in shapes.iter().filter(|(shape, _)| !shape.starts_with('$') && levels.fit(shape)) {
            let mut filter = Vec::new();
            levels.put_filter(shape, &mut filter);
            let filter = String::from_utf8_lossy(&filter).into_owned();
            if let Some(queue) = row::<QueueRow>(reader, &keys::filter(tenant, &filter))? {
                let below = keys::subscribers(tenant, queue.number);
                self.add_filter(reader, filter, below, |key, _| keys::last_number(key).map(Some))?;
            }
        }
        Ok(())
    }

    fn add_shared(&mut self, reader: &dyn Reader, tenant: &str, topic: &Topic) -> Result<(), ReadError> {
        each_with_prefix(reader, keys::groups(tenant), |key, bytes| {
            let SharedSubscriptionRow { filter, members, present, .. } = decode_row(key, bytes)?;
            let inner = filter.parse::<TopicFilter>().ok().and_then(|whole| whole.inner());
            if present < members && inner.is_some_and(|inner| matches(&inner, topic)) {
                let below = keys::members(tenant, keys::last_number(key)?.0);
                self.add_filter(reader, filter, below, |key, bytes| {
                    Ok(decode_row::<QueueRow>(key, bytes)?.member())
                })?;
            }
            self.rows_read += 1;
            Ok(self.has_budget())
        })
    }

    /// Adds a filter, and the sessions that the rows with the prefix `below` refer to.
    fn add_filter(
        &mut self,
        reader: &dyn Reader,
        filter: String,
        below: Vec<u8>,
        session_of: impl Fn(&[u8], &[u8]) -> Result<Option<Position>, ReadError>,
    ) -> Result<(), ReadError> {
        let index = self.filters.len();
        self.filters.push(filter);
        each_with_prefix(reader, below, |key, bytes| {
            if let Some(session) = session_of(key, bytes)? {
                self.sessions.entry(session).or_default().push(index);
            }
            self.rows_read += 1;
            Ok(self.has_budget())
        })
    }
}
