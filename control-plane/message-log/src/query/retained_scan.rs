//! Reads a page of the retained messages of several filters, a bounded number of steps at a time.
//!
//! A `+` makes a filter visit rows that it does not match. Filters that differ only in their literal levels after
//! that wildcard, such as `devices/+/a` and `devices/+/b`, therefore share one *pass* over those rows.

use std::collections::{BTreeMap, VecDeque};

use revoq_mqtt::{Level, Topic, TopicFilter};
use revoq_rows::{ReadError, Reader, decode_row};

use super::retained::{PAGE_BYTES, ROWS_PER_SCAN, SMALL_BYTES, range, topic};
use crate::records::RetainedRow;
use crate::topics::shape;
use crate::{Position, keys};

/// Some of the retained messages that match a filter, in topic order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedPage {
    /// The position of each message, and the message in the `revoq-message` wire format.
    pub messages: Vec<(Position, Vec<u8>)>,
    /// The topic after which the next page starts, or `None` if this is the filter's last page.
    pub next: Option<Topic>,
}

/// A read of the first retained messages of a list of filters, ordered by filter and then by topic.
///
/// # Contract
///
/// Call [`RetainedScan::run`] at least once, and then [`RetainedScan::take_pages`], always with the same state.
#[derive(Debug)]
pub struct RetainedScan {
    /// The number of bytes that precede the topic in a key.
    prefix_len: usize,
    filters: usize,
    messages_max: usize,
    /// The unfinished passes, in the order of their first filters.
    passes: VecDeque<Pass>,
    /// The first matches so far, by the index of their filter and their key.
    found: BTreeMap<(usize, Vec<u8>), Found>,
    found_bytes: usize,
}

#[derive(Debug)]
struct Pass {
    /// The lowest index of its filters.
    first: usize,
    /// Sorted. All have the same shape.
    filters: Vec<IndexedFilter>,
    /// The remaining range of keys.
    from: Vec<u8>,
    to: Vec<u8>,
    /// The key of the last row that was matched against the filters.
    visited: Option<Vec<u8>>,
    rows_per_scan: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct IndexedFilter {
    /// Separated by zero bytes, as in keys.
    levels: Vec<u8>,
    index: usize,
}

#[derive(Debug)]
struct Found {
    position: Position,
    len: usize,
    /// Dropped while the scan waits, and read again at its end.
    message: Option<Vec<u8>>,
}

enum Lookup<'a> {
    /// These filters, which are equal, match the topic.
    Match(&'a [IndexedFilter]),
    /// No filter matches a topic from this one until these levels.
    Skip(Vec<u8>),
}

impl RetainedScan {
    /// Starts a read of up to `messages_max` messages, which is also limited in bytes. The first filter continues
    /// after the topic `after`.
    #[must_use]
    pub fn new(
        tenant: &str,
        filters: &[TopicFilter],
        after: Option<&Topic>,
        messages_max: usize,
    ) -> RetainedScan {
        let prefix_len = keys::all_retained(tenant).len();
        let mut passes = VecDeque::<Pass>::new();
        let mut shared = BTreeMap::new();
        for (index, filter) in filters.iter().enumerate() {
            let (mut from, to) = range(tenant, filter);
            let mut number = passes.len();
            if let Some(after) = after.filter(|_| index == 0) {
                from = from.max([&keys::retained(tenant, after.as_bytes())[..], &[0]].concat());
            } else if filter.levels().any(|level| level == Level::Single) {
                number = *shared.entry((from.clone(), shape(filter.as_str()))).or_insert(number);
            }
            if number == passes.len() {
                let filters = Vec::new();
                passes.push_back(Pass { first: index, filters, from, to, visited: None, rows_per_scan: 1 });
            }
            let levels = keys::retained(tenant, filter.as_bytes()).split_off(prefix_len);
            passes[number].filters.push(IndexedFilter { levels, index });
        }
        passes.iter_mut().for_each(|pass| pass.filters.sort_unstable());
        RetainedScan {
            prefix_len,
            filters: filters.len(),
            messages_max: messages_max.max(1),
            passes,
            found: BTreeMap::new(),
            found_bytes: 0,
        }
    }

    /// Continues until the read is complete, which it returns, or `steps` is used up. A step is a seek, a row, or
    /// 4 KiB of a row.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn run(&mut self, reader: &dyn Reader, steps: &mut usize) -> Result<bool, ReadError> {
        while *steps > 0
            && let Some(mut pass) = self.passes.pop_front()
        {
            if self.advance(reader, &mut pass, steps)? {
                self.passes.push_front(pass);
            }
            if self.passes.front().is_some_and(|next| self.is_full_by(next.first)) {
                self.passes.clear();
            }
        }
        Ok(self.passes.is_empty())
    }

    /// Frees the memory of the messages that were found, before the scan waits for its next turn.
    pub fn pause(&mut self) {
        self.found.values_mut().for_each(|found| found.message = None);
    }

    /// Returns a page for each of the first filters. Only the last can have a [`RetainedPage::next`]. This may be
    /// called before the read is complete, and repeatedly.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn take_pages(&mut self, reader: &dyn Reader) -> Result<Vec<RetainedPage>, ReadError> {
        let (count, next) = match (self.passes.front(), self.last_if_full()) {
            (Some(Pass { first, visited: Some(key), .. }), _) | (None, Some((first, key))) => {
                (first + 1, Some(topic(&key[self.prefix_len..])?))
            }
            (Some(Pass { first, .. }), _) => (*first, None),
            (None, None) => (self.filters, None),
        };
        let mut pages = vec![RetainedPage::default(); count];
        if let Some(last) = pages.last_mut() {
            last.next = next;
        }
        for ((index, key), found) in self.found.iter_mut().take_while(|((index, _), _)| *index < count) {
            let message = found.message.take().map_or_else(|| read_again(reader, key), Ok)?;
            pages[*index].messages.push((found.position, message));
        }
        Ok(pages)
    }

    /// Seeks once. Returns whether the pass has rows left.
    fn advance(
        &mut self,
        reader: &dyn Reader,
        pass: &mut Pass,
        steps: &mut usize,
    ) -> Result<bool, ReadError> {
        if pass.from >= pass.to {
            return Ok(false);
        }
        let rows = reader.scan(&pass.from, &pass.to, pass.rows_per_scan)?;
        let is_last = rows.len() < pass.rows_per_scan;
        let large: usize = rows.iter().map(|(key, row)| (key.len() + row.len()) / SMALL_BYTES).sum();
        *steps = steps.saturating_sub(1 + rows.len() + large);
        let mut used = 0;
        for (key, row) in rows {
            if key < pass.from {
                continue;
            }
            let (prefix, levels) = key.split_at(self.prefix_len);
            pass.from = match lookup(&pass.filters, levels) {
                Lookup::Match(filters) => {
                    let copies = self.add(filters, &key, &row)?;
                    *steps = steps.saturating_sub(copies.saturating_sub(1));
                    [&key[..], &[0]].concat()
                }
                Lookup::Skip(next) => [prefix, &next].concat(),
            };
            pass.visited = Some(key);
            used += 1;
        }
        // A row may hold megabytes, and the next one that is needed may be far away.
        pass.rows_per_scan = if large > 0 { 1 } else { ROWS_PER_SCAN.min(2 * used) };
        Ok(!is_last && pass.from < pass.to)
    }

    /// Adds a message for each of these filters, unless the page ends before it. Returns for how many.
    fn add(&mut self, filters: &[IndexedFilter], key: &[u8], row: &[u8]) -> Result<usize, ReadError> {
        let RetainedRow { position, message, .. } = decode_row(key, row)?;
        for (added, filter) in filters.iter().enumerate() {
            if self.is_full_by(filter.index) {
                return Ok(added);
            }
            let len = message.len();
            let found = Found { position, len, message: Some(message.to_vec()) };
            self.found.insert((filter.index, key.to_vec()), found);
            self.found_bytes += len;
            self.drop_excess();
        }
        Ok(filters.len())
    }

    /// Drops the last matches for as long as the page is full without them.
    fn drop_excess(&mut self) {
        while let Some((_, last)) = self.found.last_key_value()
            && (self.found.len() > self.messages_max || self.found_bytes - last.len >= PAGE_BYTES)
        {
            self.found_bytes -= last.len;
            self.found.pop_last();
        }
    }

    /// Whether the page is full with the matches of the filters up to this index.
    fn is_full_by(&self, index: usize) -> bool {
        self.last_if_full().is_some_and(|(last, _)| *last <= index)
    }

    fn last_if_full(&self) -> Option<&(usize, Vec<u8>)> {
        let is_full = self.found.len() >= self.messages_max || self.found_bytes >= PAGE_BYTES;
        self.found.last_key_value().filter(|_| is_full).map(|(last, _)| last)
    }
}

impl IndexedFilter {
    fn level_at(&self, start: usize) -> &[u8] {
        level_at(&self.levels, start).unwrap_or_default()
    }
}

fn read_again(reader: &dyn Reader, key: &[u8]) -> Result<Vec<u8>, ReadError> {
    let row = reader.get(key)?.ok_or_else(|| ReadError("the state changed during a read".to_owned()))?;
    Ok(decode_row::<RetainedRow<'_>>(key, &row)?.message.to_vec())
}

/// Matches a topic against sorted filters of one shape, with two binary searches per literal level.
fn lookup<'a>(mut filters: &'a [IndexedFilter], topic: &[u8]) -> Lookup<'a> {
    // Where the current level starts in the topic, and in the filters that remain.
    let mut start = 0;
    let mut offset = 0;
    let skip_parent =
        |start| Lookup::Skip(if start == 0 { vec![u8::MAX] } else { [&topic[..start - 1], &[1]].concat() });
    while let Some(wanted) = filters.first().and_then(|filter| level_at(&filter.levels, offset)) {
        let is_wildcard = matches!(wanted, b"+" | b"#");
        if is_wildcard && start == 0 && topic.starts_with(b"$") {
            // Such topics are hidden from a leading wildcard ([MQTT-4.7.2-1]).
            return Lookup::Skip(vec![b'$' + 1]);
        }
        if wanted == b"#" {
            return Lookup::Match(filters);
        }
        let Some(name) = level_at(topic, start) else { return Lookup::Skip([topic, &[0]].concat()) };
        if !is_wildcard {
            filters = &filters[filters.partition_point(|filter| filter.level_at(offset) < name)..];
            match filters.first().map(|filter| filter.level_at(offset)) {
                None => return skip_parent(start),
                Some(next) if next > name => return Lookup::Skip([&topic[..start], next].concat()),
                Some(_) => {
                    filters = &filters[..filters.partition_point(|filter| filter.level_at(offset) == name)];
                }
            }
        }
        offset += if is_wildcard { 2 } else { name.len() + 1 };
        start += name.len() + 1;
    }
    if start > topic.len() { Lookup::Match(filters) } else { skip_parent(start) }
}

/// Returns the level that starts at this byte, or `None` after the last level.
fn level_at(levels: &[u8], start: usize) -> Option<&[u8]> {
    levels.get(start..)?.split(|byte| *byte == 0).next()
}
