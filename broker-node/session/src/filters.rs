//! The topic filters of a session, and the limits on them.

use std::collections::{BTreeMap, BTreeSet};

use revoq_mqtt::{Level, PacketType, TopicFilter, Version};

use crate::{Config, Error};

/// The maximum number of shared subscriptions per session. Further ones are rejected with 0x97, and count as
/// `filters`.
///
/// A client gets a copy of a message for each of them.
const SHARED_MAX: usize = 100; // limit: client-input
/// The maximum number of shapes among a session's filters with wildcards. A filter with a further shape is rejected
/// with 0x97, and counts as `filters`.
///
/// A topic matches at most one filter of each shape, so this bounds the cost of matching it for one client.
const SHAPES_MAX: usize = 256; // limit: client-input
/// The number of filters by which one SUBSCRIBE or UNSUBSCRIBE may exceed `subscriptions_max`. A packet with more
/// ends the session (0x97), and counts as `filters`.
const EXCESS_FILTERS_MAX: usize = 10_000; // limit: client-input
/// The smallest encoding of a filter: its length and one character.
const FILTER_BYTES_MIN: usize = 3;

/// The filters that a client subscribes to. A resumed session may exceed the limits.
#[derive(Debug, Default)]
pub(crate) struct SessionFilters {
    all: BTreeSet<TopicFilter>,
    /// Present once there are enough filters to reach a limit, so that most sessions need no memory for it.
    counts: Option<Box<FilterCounts>>,
}

#[derive(Debug, Default)]
struct FilterCounts {
    shared: usize,
    /// The number of filters with each shape. No value is zero.
    shapes: BTreeMap<Shape, usize>,
}

/// The levels of a filter with wildcards, without their names.
type Shape = Vec<u8>;

impl SessionFilters {
    /// Adds a filter, and returns whether it is new. Returns `None` if a limit leaves no room for it.
    pub(crate) fn try_insert(&mut self, filter: &TopicFilter, config: &Config) -> Option<bool> {
        if self.all.contains(filter) {
            return Some(false);
        }
        if self.all.len() >= config.subscriptions_max {
            return None;
        }
        if self.counts.is_none() && self.all.len() >= SHARED_MAX.min(SHAPES_MAX) {
            let counts = self.counts.insert(Box::default());
            self.all.iter().for_each(|filter| counts.add(filter, shape_of(filter)));
        }
        if let Some(counts) = &mut self.counts {
            let shape = shape_of(filter);
            if !counts.has_room(filter, shape.as_ref()) {
                return None;
            }
            counts.add(filter, shape);
        }
        Some(self.all.insert(filter.clone()))
    }

    pub(crate) fn remove(&mut self, filter: &TopicFilter) {
        if self.all.remove(filter)
            && let Some(counts) = &mut self.counts
        {
            counts.remove(filter);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        self.all.iter()
    }
}

impl From<BTreeSet<TopicFilter>> for SessionFilters {
    fn from(all: BTreeSet<TopicFilter>) -> SessionFilters {
        SessionFilters { all, counts: None }
    }
}

impl From<SessionFilters> for BTreeSet<TopicFilter> {
    fn from(filters: SessionFilters) -> BTreeSet<TopicFilter> {
        filters.all
    }
}

impl FilterCounts {
    fn has_room(&self, filter: &TopicFilter, shape: Option<&Shape>) -> bool {
        (!filter.is_shared() || self.shared < SHARED_MAX)
            && shape.is_none_or(|shape| self.shapes.len() < SHAPES_MAX || self.shapes.contains_key(shape))
    }

    fn add(&mut self, filter: &TopicFilter, shape: Option<Shape>) {
        self.shared += usize::from(filter.is_shared());
        if let Some(shape) = shape {
            *self.shapes.entry(shape).or_default() += 1;
        }
    }

    fn remove(&mut self, filter: &TopicFilter) {
        self.shared -= usize::from(filter.is_shared());
        if let Some(shape) = shape_of(filter)
            && let Some(count) = self.shapes.get_mut(&shape)
        {
            *count -= 1;
            if *count == 0 {
                self.shapes.remove(&shape);
            }
        }
    }
}

fn shape_of(filter: &TopicFilter) -> Option<Shape> {
    let symbol = |level: Level<'_>| match level {
        Level::Name(_) => b'.',
        Level::Single => b'+',
        Level::Multi => b'#',
    };
    filter.has_wildcard().then(|| filter.inner().as_ref().unwrap_or(filter).levels().map(symbol).collect())
}

/// Rejects a SUBSCRIBE or UNSUBSCRIBE with too many filters. It takes the frame, because decoding such a packet
/// would already delay other clients.
#[inline]
pub(crate) fn check_filter_count(frame: &[u8], version: Version, config: &Config) -> Result<(), Error> {
    let maximum = config.subscriptions_max.saturating_add(EXCESS_FILTERS_MAX);
    if frame.len() / FILTER_BYTES_MIN > maximum && skip_filters(frame, version, maximum + 1).is_some() {
        return Err(Error::TooManyFilters(maximum));
    }
    Ok(())
}

/// Returns the rest of a frame after `count` filters, or `None` if it has fewer (sections 3.8.3 and 3.10.3).
fn skip_filters(frame: &[u8], version: Version, count: usize) -> Option<&[u8]> {
    let (first, rest) = frame.split_first()?;
    let options_bytes = match PacketType::of(*first)? {
        PacketType::Subscribe => 1,
        PacketType::Unsubscribe => 0,
        _ => return None,
    };
    let (_, body) = split_variable_byte_integer(rest)?;
    let (_packet_id, mut rest) = body.split_first_chunk::<2>()?;
    if version.is_v5() {
        let (length, properties) = split_variable_byte_integer(rest)?;
        rest = properties.get(length..)?;
    }
    (0..count).try_fold(rest, |rest, _| {
        let (length, filter) = rest.split_first_chunk()?;
        filter.get(usize::from(u16::from_be_bytes(*length)) + options_bytes..)
    })
}

fn split_variable_byte_integer(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let last = bytes.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let (digits, rest) = bytes.split_at(last + 1);
    Some((digits.iter().rfold(0, |value, digit| value << 7 | usize::from(digit & 0x7f)), rest))
}
