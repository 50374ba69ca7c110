//! Reads the queued messages of a persistent session in order.

use std::collections::{BTreeMap, BTreeSet};

use revoq_rows::{ReadError, Reader, Rows, decode_row};

use super::{each_with_prefix, row};
use crate::keys;
use crate::records::{DeliveryProgressRow, MessageRow, SubscriptionRow};
use crate::{Position, QueueRef, SessionRef};

/// The size in bytes at which [`scan_page`] stops.
const SCAN_BYTES: usize = 1024 * 1024;
/// The number of rows to read at a time, if they may be large.
pub(super) const ROWS_PER_SCAN: usize = 8;

/// A limit on the number and total size of messages.
#[derive(Debug, Clone, Copy)]
pub struct MessageLimits {
    /// The number of messages.
    pub messages_max: usize,
    /// Their total size, in bytes.
    pub bytes_max: usize,
}

/// A page of queued messages for a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessagePage {
    /// The messages, ordered by position.
    pub messages: Vec<QueuedMessage>,
    /// All of the session's messages up to this position are in this page or precede it.
    pub until: Position,
}

/// A message queued for a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueuedMessage {
    /// The position of the message in the log.
    pub position: Position,
    /// The persistent session that published it, or [`Position::START`].
    pub publisher: Position,
    /// The filters of this session that match it.
    pub filters: Vec<Position>,
    /// The message, in the `revoq-message` wire format.
    pub message: Vec<u8>,
    /// Whether it is a retained message that was queued when the session subscribed.
    pub is_retained: bool,
}

/// Returns a session's next messages after a position, within `messages_max` and `bytes_max`. The limits
/// always allow one message. `applied` is the reader's applied index.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn page(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    after: Position,
    applied: u64,
    MessageLimits { messages_max, bytes_max }: MessageLimits,
) -> Result<MessagePage, ReadError> {
    let Some(progress) = row::<DeliveryProgressRow>(reader, &keys::progress(session.tenant, session.number))?
    else {
        return Ok(MessagePage { messages: Vec::new(), until: Position::end_of(applied) });
    };
    let after = after.max(progress.floor);
    let messages_max = messages_max.max(1);
    let (found, mut until) = merged(reader, session, after, applied, messages_max)?;
    let mut messages = Vec::new();
    let mut bytes = 0;
    for (position, filters) in found {
        if progress.finished.binary_search(&position).is_ok() {
            continue;
        }
        let key = keys::message(session.tenant, position);
        // A message is deleted together with its queue entries.
        let Some(row) = reader.get(&key)? else { continue };
        let MessageRow { publisher, message, retained_for, .. } = decode_row(&key, &row)?;
        bytes += message.len();
        if messages.len() == messages_max || (bytes > bytes_max && !messages.is_empty()) {
            until = Position(position.0 - 1);
            break;
        }
        let message = message.to_vec();
        let is_retained = retained_for.is_some();
        messages.push(QueuedMessage { position, publisher, filters, message, is_retained });
    }
    Ok(MessagePage { messages, until })
}

/// Returns the queued message at a position with all filters that match it, or `None` if no session needs it
/// any more.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn message(
    reader: &dyn Reader,
    tenant: &str,
    position: Position,
) -> Result<Option<QueuedMessage>, ReadError> {
    let key = keys::message(tenant, position);
    let Some(row) = reader.get(&key)? else { return Ok(None) };
    let MessageRow { publisher, filters, message, retained_for, .. } = decode_row(&key, &row)?;
    let filters = match retained_for {
        Some(filter) => vec![filter],
        None => filters.iter().map(|queued| queued.filter).collect(),
    };
    let message = message.to_vec();
    let is_retained = retained_for.is_some();
    Ok(Some(QueuedMessage { position, publisher, filters, message, is_retained }))
}

/// Returns up to `limit` positions from a filter's queue, starting after `after`.
pub(super) fn queue(
    reader: &dyn Reader,
    QueueRef { tenant, number }: QueueRef<'_>,
    after: Position,
    limit: usize,
) -> Result<Vec<Position>, ReadError> {
    let from = keys::queued(tenant, number, Position(after.0.saturating_add(1)));
    let rows = reader.scan(&from, &keys::queued(tenant, number, Position(u64::MAX)), limit)?;
    rows.iter().map(|(key, _)| keys::last_number(key)).collect()
}

/// Like [`Reader::scan`], for rows that may be large: stops after the row that brings the result to
/// [`SCAN_BYTES`].
pub(super) fn scan_page(
    reader: &dyn Reader,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> Result<Rows, ReadError> {
    let mut from = from.to_vec();
    let mut rows = Rows::new();
    let mut bytes = 0;
    loop {
        let found = reader.scan(&from, to, ROWS_PER_SCAN)?;
        let is_last = found.len() < ROWS_PER_SCAN;
        for (key, row) in found {
            if rows.len() == limit || bytes >= SCAN_BYTES {
                return Ok(rows);
            }
            bytes += key.len() + row.len();
            rows.push((key, row));
        }
        match rows.last() {
            Some((key, _)) if !is_last => from = [&key[..], &[0]].concat(),
            _ => return Ok(rows),
        }
    }
}

type MergedQueues = BTreeMap<Position, Vec<Position>>;

/// A queue from which a session reads.
struct QueueCursor {
    number: Position,
    /// The number of the filter for which the queue holds messages.
    filter: Position,
    /// The position after which rows have yet to be read.
    after: Position,
    /// Doubles with each scan.
    rows_per_scan: usize,
}

/// Returns the first `messages_max` messages in the queues of a session's filters, and the position up to which they are
/// complete. Reads about one row for each queue and two for each result.
fn merged(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    after: Position,
    applied: u64,
    messages_max: usize,
) -> Result<(MergedQueues, Position), ReadError> {
    let mut cursors = cursors(reader, session, after)?;
    let share = messages_max.div_ceil(cursors.len().max(1));
    cursors.iter_mut().for_each(|cursor| cursor.rows_per_scan = share);
    // The queues that may have more rows, starting with the one that is furthest behind.
    let mut behind: BTreeSet<_> = cursors.iter().map(|cursor| cursor.after).zip(0..).collect();
    let mut found = BTreeMap::<Position, Vec<usize>>::new();
    let mut until = Position::end_of(applied);
    while let Some((_, index)) = behind.pop_first().filter(|(after, _)| *after < until) {
        let cursor: &mut QueueCursor = &mut cursors[index];
        let source = QueueRef { tenant: session.tenant, number: cursor.number };
        let positions = queue(reader, source, cursor.after, cursor.rows_per_scan)?;
        if let Some(last) = positions.get(cursor.rows_per_scan - 1) {
            cursor.after = *last;
            cursor.rows_per_scan = messages_max.min(2 * cursor.rows_per_scan);
            behind.insert((*last, index));
        }
        positions.into_iter().for_each(|position| found.entry(position).or_default().push(index));
        while found.len() > messages_max {
            found.pop_last();
        }
        if let Some((last, _)) = found.last_key_value().filter(|_| found.len() == messages_max) {
            until = until.min(*last);
        }
    }
    let with_filters =
        found.into_iter().filter(|(position, _)| *position <= until).map(|(position, mut indexes)| {
            indexes.sort_unstable();
            (position, indexes.into_iter().map(|index| cursors[index].filter).collect())
        });
    Ok((with_filters.collect(), until))
}

fn cursors(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    after: Position,
) -> Result<Vec<QueueCursor>, ReadError> {
    let mut cursors = Vec::new();
    each_with_prefix(reader, keys::subscriptions(session.tenant, session.number), |key, bytes| {
        if let SubscriptionRow { filter: Some(filter), since, fetched, .. } = decode_row(key, bytes)? {
            let cursor = |number| QueueCursor { number, filter, after: after.max(since), rows_per_scan: 1 };
            cursors.extend([filter].into_iter().chain(fetched).map(cursor));
        }
        Ok(true)
    })?;
    Ok(cursors)
}
