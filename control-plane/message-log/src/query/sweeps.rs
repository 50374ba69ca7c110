//! Finds the queued messages that no session needs.
//!
//! A session that was the sole subscriber when a message arrived removes that message itself. Other messages
//! are swept once every subscriber has finished them. `apply` indexes their queues as *candidates*.

use std::collections::BTreeMap;

use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::pages::scan_page;
use super::{each_with_prefix, formats, occupied, row, tenants};
use crate::records::{DeliveryProgressRow, QueueRow};
use crate::{Position, SweepQueueCommand, keys};

/// The number of filters that each search examines in addition to the candidates.
const FILTERS_PER_SEARCH: usize = 1000;

/// An owned form of a [`SweepQueueCommand`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SweepableQueue {
    /// The name of the tenant.
    pub tenant: String,
    /// The number of the filter.
    pub filter: Position,
    /// The position of the last message to remove.
    pub until: Position,
}

impl SweepableQueue {
    /// Creates the value from an item of [`sweepable_queues`].
    #[must_use]
    pub fn new(tenant: &str, filter: Position, until: Position) -> SweepableQueue {
        SweepableQueue { tenant: tenant.to_owned(), filter, until }
    }

    /// Returns the command that sweeps the queue.
    #[must_use]
    pub fn command(&self) -> SweepQueueCommand<'_> {
        SweepQueueCommand { tenant: &self.tenant, filter: self.filter, until: self.until }
    }
}

/// The state of a leader's periodic search for queues to sweep. Under
/// [`crate::UpgradeRule::IncrementalMaintenance`], the cost of a search does not depend on the number of filters.
#[derive(Debug, Default)]
pub struct SweepFinder {
    /// Whether the previous search ran before candidates were indexed.
    was_unindexed: bool,
    /// The key at which the round of all filters continues. The round finds messages that were finished before
    /// the index existed, and those that a session passed without reporting them.
    next_filter: Vec<u8>,
    /// For each candidate, a subscriber that still needed its oldest message. It saves reading all others.
    blockers: BTreeMap<Position, Position>,
}

/// The result of examining a queue.
enum SweepVerdict {
    Empty,
    /// This session needs the oldest message.
    NeededBy(Position),
    Until(Position),
    /// The queue is abandoned, which has its own index.
    NoSubscribers,
}

impl SweepFinder {
    /// Returns the queues to sweep now.
    ///
    /// # Errors
    /// Fails if a row cannot be read.
    pub fn find(&mut self, reader: &dyn Reader) -> Result<Vec<SweepableQueue>, ReadError> {
        let is_unindexed = !formats::has_incremental_maintenance(reader)?;
        let scans_all = std::mem::replace(&mut self.was_unindexed, is_unindexed) || is_unindexed;
        let tenants = tenants(reader)?;
        let mut found = self.candidates(reader)?;
        for tenant in &tenants {
            let queues =
                if scans_all { sweepable_queues(reader, tenant)? } else { abandoned(reader, tenant)? };
            found
                .extend(queues.into_iter().map(|(filter, until)| SweepableQueue::new(tenant, filter, until)));
        }
        found.extend(self.continue_round(reader, &tenants)?);
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    fn candidates(&mut self, reader: &dyn Reader) -> Result<Vec<SweepableQueue>, ReadError> {
        let below = keys::all_sweep_candidates();
        let blockers = std::mem::take(&mut self.blockers);
        let skip = below.len();
        let mut found = Vec::new();
        each_with_prefix(reader, below, |key, _| {
            let tenant = keys::tenant(&key[skip..])?;
            let filter = keys::last_number(key)?;
            match examine(reader, tenant, filter, Position::START, blockers.get(&filter).copied())? {
                // This sweep only removes the queue from the index.
                SweepVerdict::Empty => found.push(SweepableQueue::new(tenant, filter, Position::START)),
                SweepVerdict::Until(until) => found.push(SweepableQueue::new(tenant, filter, until)),
                SweepVerdict::NeededBy(session) => _ = self.blockers.insert(filter, session),
                SweepVerdict::NoSubscribers => {}
            }
            Ok(true)
        })?;
        Ok(found)
    }

    fn continue_round(
        &mut self,
        reader: &dyn Reader,
        tenants: &[String],
    ) -> Result<Vec<SweepableQueue>, ReadError> {
        let mut room = FILTERS_PER_SEARCH;
        let mut found = Vec::new();
        for tenant in tenants {
            let (from, to) = prefix(keys::filters(tenant));
            if self.next_filter < from {
                self.next_filter = from;
            }
            while self.next_filter < to
                && let rows = scan_page(reader, &self.next_filter, &to, room)?
                && let Some((last, _)) = rows.last()
            {
                for (key, bytes) in &rows {
                    let queue: QueueRow = decode_row(key, bytes)?;
                    if !self.blockers.contains_key(&queue.number) {
                        found.extend(
                            sweepable(reader, tenant, &queue)?
                                .map(|(filter, until)| SweepableQueue::new(tenant, filter, until)),
                        );
                    }
                }
                self.next_filter = [&last[..], &[0]].concat();
                room -= rows.len();
                if room == 0 {
                    return Ok(found);
                }
            }
        }
        self.next_filter.clear();
        Ok(found)
    }
}

/// Returns a tenant's queues that hold messages that no session needs, without using the index. Each queue
/// is given as its filter number and the position up to which to sweep.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn sweepable_queues(reader: &dyn Reader, tenant: &str) -> Result<Vec<(Position, Position)>, ReadError> {
    let mut found = abandoned(reader, tenant)?;
    occupied::each_filter(reader, tenant, |_, queue| {
        found.extend(sweepable(reader, tenant, &queue)?);
        Ok(())
    })?;
    Ok(found)
}

fn abandoned(reader: &dyn Reader, tenant: &str) -> Result<Vec<(Position, Position)>, ReadError> {
    let mut found = Vec::new();
    each_with_prefix(reader, keys::all_abandoned(tenant), |key, _| {
        found.push((keys::last_number(key)?, Position(u64::MAX - 1)));
        Ok(true)
    })?;
    Ok(found)
}

fn sweepable(
    reader: &dyn Reader,
    tenant: &str,
    queue: &QueueRow,
) -> Result<Option<(Position, Position)>, ReadError> {
    if queue.messages() > 0
        && let SweepVerdict::Until(until) = examine(reader, tenant, queue.number, queue.first, None)?
    {
        return Ok(Some((queue.number, until)));
    }
    Ok(None)
}

/// Examines the queue of `filter`, which has no message before `first`. The session `suspect` is checked first.
fn examine(
    reader: &dyn Reader,
    tenant: &str,
    filter: Position,
    first: Position,
    suspect: Option<Position>,
) -> Result<SweepVerdict, ReadError> {
    let [from, to] = [first, Position(u64::MAX)].map(|position| keys::queued(tenant, filter, position));
    let Some((oldest, _)) = reader.scan(&from, &to, 1)?.pop() else { return Ok(SweepVerdict::Empty) };
    let oldest = keys::last_number(&oldest)?;
    let floor_of = |session| {
        let progress = row::<DeliveryProgressRow>(reader, &keys::progress(tenant, session))?;
        Ok::<_, ReadError>(progress.map_or(Position::START, |progress| progress.floor))
    };
    if let Some(session) = suspect
        && floor_of(session)? < oldest
        && reader.get(&keys::subscriber(tenant, filter, session))?.is_some()
    {
        return Ok(SweepVerdict::NeededBy(session));
    }
    let mut verdict = SweepVerdict::NoSubscribers;
    each_with_prefix(reader, keys::subscribers(tenant, filter), |key, _| {
        let session = keys::last_number(key)?;
        let floor = floor_of(session)?;
        verdict = match verdict {
            _ if floor < oldest => SweepVerdict::NeededBy(session),
            SweepVerdict::Until(until) => SweepVerdict::Until(until.min(floor)),
            _ => SweepVerdict::Until(floor),
        };
        Ok(floor >= oldest)
    })?;
    Ok(verdict)
}
