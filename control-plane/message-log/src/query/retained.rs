//! Finds the retained messages that match a filter.

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, Publisher};
use revoq_mqtt::{Level, Topic, TopicFilter, matches};
use revoq_rows::{ReadError, Reader, decode_row, prefix};

use crate::Position;
use crate::keys;
use crate::records::RetainedRow;

/// A page ends early once the number of rows scanned reaches this factor times the page's message limit.
const SCAN_FACTOR: usize = 16;
/// A page ends with the message that brings it to this size, in bytes.
pub(super) const PAGE_BYTES: usize = 512 * 1024;

/// The number of rows to read at a time while small messages match.
pub(super) const ROWS_PER_SCAN: usize = 16;
/// The size of a small message, in bytes.
pub(super) const SMALL_BYTES: usize = 4096;

/// The retained message of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRetainedMessage {
    /// The position of the message in the log.
    pub position: Position,
    /// Its topic.
    pub topic: Topic,
    /// The message, in the `revoq-message` wire format.
    pub message: Vec<u8>,
}

/// The contents of a message, apart from its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageContent {
    /// When a broker node received it from its publisher, in ms.
    pub received: u64,
    /// The QoS with which it was published.
    pub qos: u8,
    /// The application message.
    pub payload: Bytes,
    /// Its publisher, if one was recorded.
    pub publisher: Option<Publisher>,
}

impl StoredRetainedMessage {
    /// Decodes the contents of the message.
    ///
    /// # Errors
    /// Fails if this release does not know the message's wire format.
    pub fn content(&self) -> Result<MessageContent, ReadError> {
        let message = Message::decode(&mut Bytes::copy_from_slice(&self.message), ClockEpoch(0));
        let message = message.map_err(|error| ReadError(format!("invalid retained message: {error}")))?;
        let payload = message.payload().clone();
        let publisher = Publisher::of(&message);
        Ok(MessageContent { received: received(&self.message), qos: message.qos() as u8, payload, publisher })
    }
}

/// Returns when a broker node received a message, in ms. In the wire format, this time follows the version
/// and the flags.
pub(super) fn received(message: &[u8]) -> u64 {
    let time = message.get(2..).and_then(|rest| rest.first_chunk());
    time.map_or(0, |time| u64::from_be_bytes(*time))
}

/// Returns up to `limit` retained messages that match a filter, starting after the topic `after`. The page is
/// also limited in bytes, and may be empty. Also returns the topic after which the next page starts, or
/// `None` if this is the last page.
///
/// `apply` depends on the result for a `limit` of 1, which therefore must not change.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn retained(
    reader: &dyn Reader,
    tenant: &str,
    filter: &TopicFilter,
    after: Option<&Topic>,
    limit: usize,
) -> Result<(Vec<StoredRetainedMessage>, Option<Topic>), ReadError> {
    retained_matching(reader, tenant, Some(filter), after, limit)
}

/// Like [`retained`]. Without a filter, it returns all topics, including those that `#` does not match.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn retained_matching(
    reader: &dyn Reader,
    tenant: &str,
    filter: Option<&TopicFilter>,
    after: Option<&Topic>,
    limit: usize,
) -> Result<(Vec<StoredRetainedMessage>, Option<Topic>), ReadError> {
    let limit = limit.max(1);
    let skip = keys::retained(tenant, b"").len();
    let (mut from, to) =
        filter.map_or_else(|| prefix(keys::all_retained(tenant)), |filter| range(tenant, filter));
    if let Some(after) = after {
        from = from.max([&keys::retained(tenant, after.as_bytes())[..], &[0]].concat());
    }
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    // At first one row at a time, because each may hold megabytes, and the next match may be far away.
    let mut rows = Vec::new().into_iter();
    let mut rows_per_scan = 1;
    for _ in 0..limit.saturating_mul(SCAN_FACTOR) {
        let mut row = rows.find(|(key, _)| *key >= from);
        if row.is_none() && from < to {
            rows = reader.scan(&from, &to, rows_per_scan)?.into_iter();
            row = rows.next();
        }
        let Some((key, row)) = row else { return Ok((found, None)) };
        let topic = topic(&key[skip..])?;
        rows_per_scan = 1;
        if let Some(filter) = filter.filter(|filter| !matches(filter, &topic)) {
            from = [&key[..skip], &next(filter, &key[skip..])].concat();
        } else {
            let RetainedRow { position, message, .. } = decode_row(&key, &row)?;
            bytes += message.len();
            if bytes <= SMALL_BYTES * (found.len() + 1) {
                rows_per_scan = (found.len() + 1).min(ROWS_PER_SCAN);
            }
            found.push(StoredRetainedMessage { position, topic: topic.clone(), message: message.to_vec() });
            from = [&key[..], &[0]].concat();
        }
        last = Some(topic);
        if found.len() == limit || bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok((found, last))
}

/// Returns a key range that contains every topic that the filter matches.
pub(super) fn range(tenant: &str, filter: &TopicFilter) -> (Vec<u8>, Vec<u8>) {
    let names = keys::retained(tenant, &names(filter));
    if filter.has_wildcard() {
        return prefix(names);
    }
    let to = [&names[..], &[0]].concat();
    (names, to)
}

/// Returns the next key that could match the filter, after a topic that does not match it. Levels are
/// separated by zero bytes.
fn next(filter: &TopicFilter, topic: &[u8]) -> Vec<u8> {
    // The first key after all subtopics of `levels`, which has no trailing zero byte.
    let key_after = |levels: &[u8]| [levels, &[1]].concat();
    let mut start = 0;
    for level in filter.levels() {
        let Some(rest) = topic.get(start..) else { break };
        let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
        match level {
            Level::Name(wanted) if name < wanted => return [&topic[..start], wanted].concat(),
            Level::Name(wanted) if name > wanted => {
                return if start == 0 { vec![u8::MAX] } else { key_after(&topic[..start - 1]) };
            }
            // Topics that start with `$` are hidden from a leading wildcard.
            Level::Single | Level::Multi if start == 0 && name.starts_with(b"$") => return vec![b'$' + 1],
            _ => start += name.len() + 1,
        }
    }
    match topic.get(..start.saturating_sub(1)) {
        Some(levels) if start <= topic.len() => key_after(levels),
        // The topic has fewer levels than the filter.
        _ => [topic, &[0]].concat(),
    }
}

/// Returns the levels before the first wildcard, which are a prefix of every matching topic.
fn names(filter: &TopicFilter) -> Vec<u8> {
    let mut names = Vec::new();
    let mut levels = filter.levels().peekable();
    while let Some(Level::Name(name)) = levels.next() {
        names.extend_from_slice(name);
        // `a/#` matches `a` too.
        if levels.peek().is_some_and(|next| *next != Level::Multi) {
            names.push(b'/');
        }
    }
    names
}

pub(super) fn topic(levels: &[u8]) -> Result<Topic, ReadError> {
    let topic: Vec<u8> = levels.iter().map(|byte| if *byte == 0 { b'/' } else { *byte }).collect();
    let name = |_| ReadError(format!("invalid retained topic {}", levels.escape_ascii()));
    Topic::try_from(Bytes::from(topic)).map_err(name)
}
