//! The size of a queue, and whether it is being consumed.
//!
//! Removing a message does not update its queue's row. Instead, each queue entry records how many messages
//! and bytes were enqueued before it, so reading the oldest entry gives the size of the queue. Messages that
//! were finished out of order count toward the size until all older messages are gone.

use revoq_rows::{ReadError, Reader, decode, decode_row, prefix};

use crate::records::{ConsumerActivity, DeliveryProgressRow, MessageRow, QueueCounters, QueueRow};
use crate::{Position, keys, quota};

/// A connected client is stalled if a message has been queued for this many milliseconds, and the client has
/// finished no message in that time.
pub const STALLED_AFTER_MS: u64 = 10_000;
/// The number of messages sampled to estimate the size of the queued messages that have no byte count.
const SAMPLES: usize = 8;

/// How the subscribers of a queue keep up with it, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerState {
    /// Connected, and acknowledging messages.
    Consuming,
    /// Connected, but not acknowledging messages. See [`STALLED_AFTER_MS`].
    Stalled,
    /// Not connected.
    Offline,
}

impl QueueRow {
    /// Creates an empty queue for one session.
    pub(crate) fn new(number: Position, session: Position) -> QueueRow {
        QueueRow {
            number,
            subscribers: 1,
            only: Some(session),
            count: 0,
            first: number,
            before: 0,
            counters: None,
        }
    }

    /// An upper bound on the number of queued messages.
    pub(crate) fn messages(&self) -> u64 {
        self.count - self.before
    }

    /// An upper bound on the bytes charged for the queued messages, once the row has been
    /// [measured](measure).
    pub(crate) fn bytes(&self) -> u64 {
        self.counters.map_or(0, |counters| {
            counters.bytes - counters.bytes_before
                + counters.uncounted.saturating_sub(self.before) * counters.estimate
        })
    }

    pub(crate) fn counters(&mut self) -> &mut QueueCounters {
        self.counters.get_or_insert(QueueCounters { uncounted: self.count, ..QueueCounters::default() })
    }

    /// Accounts for a new message, and returns the value of its queue entry.
    pub(crate) fn push(&mut self, cost: u64, time: u64) -> (u64, u64, u64) {
        let entry = (self.count, self.counters().bytes, time);
        self.counters().bytes += cost;
        self.count += 1;
        entry
    }

    /// Records that this queue entry is the oldest. Returns when it was enqueued, or 0 if that is unknown.
    pub(crate) fn begin_at(&mut self, key: &[u8], entry: &[u8]) -> Result<u64, ReadError> {
        // Entries from before `UpgradeRule::Quotas` hold only the count.
        let (before, bytes_before, time): (u64, u64, u64) = match decode(entry) {
            Ok(before) => (before, 0, 0),
            Err(_) => decode_row(key, entry)?,
        };
        self.first = keys::last_number(key)?;
        self.before = before;
        self.counters().bytes_before = bytes_before;
        Ok(time)
    }

    /// Records that the queue is empty.
    pub(crate) fn clear(&mut self) {
        self.before = self.count;
        let counters = self.counters();
        counters.bytes_before = counters.bytes;
    }

    /// The range of keys that holds the queue's entries.
    pub(crate) fn range(&self, tenant: &str) -> (Vec<u8>, Vec<u8>) {
        (keys::queued(tenant, self.number, self.first), keys::queued(tenant, self.number, Position(u64::MAX)))
    }
}

/// Brings the size of a queue up to date. Returns when its oldest message was enqueued, or `None` if it is
/// empty.
pub(crate) fn measure(
    reader: &dyn Reader,
    tenant: &str,
    row: &mut QueueRow,
) -> Result<Option<u64>, ReadError> {
    let (from, to) = row.range(tenant);
    let oldest = if row.messages() == 0 { None } else { reader.scan(&from, &to, 1)?.pop() };
    let Some((key, entry)) = oldest else {
        row.clear();
        return Ok(None);
    };
    let time = row.begin_at(&key, &entry)?;
    let QueueCounters { uncounted, estimate, .. } = *row.counters();
    if row.before < uncounted && estimate == 0 {
        let estimate = mean_cost(reader, tenant, &key, &to)?;
        row.counters().estimate = estimate;
    }
    Ok(Some(time))
}

fn mean_cost(reader: &dyn Reader, tenant: &str, from: &[u8], to: &[u8]) -> Result<u64, ReadError> {
    let entries = reader.scan(from, to, SAMPLES)?;
    let mut sum = 0;
    for (entry, _) in &entries {
        let key = keys::message(tenant, keys::last_number(entry)?);
        if let Some(row) = reader.get(&key)? {
            sum += quota::cost(decode_row::<MessageRow<'_>>(&key, &row)?.message.len());
        }
    }
    Ok(sum / entries.len().max(1) as u64)
}

/// Returns the state of up to `limit` subscribers of a queue at `time`. `oldest` is the result of
/// [`measure`].
pub(crate) fn consumers(
    reader: &dyn Reader,
    tenant: &str,
    row: &QueueRow,
    oldest: Option<u64>,
    time: u64,
    limit: usize,
) -> Result<Vec<ConsumerState>, ReadError> {
    let sessions = match row.only {
        _ if row.subscribers == 0 => Vec::new(),
        Some(only) => vec![only],
        None => {
            let (from, to) = prefix(keys::subscribers(tenant, row.number));
            let rows = reader.scan(&from, &to, limit)?;
            rows.iter().map(|(key, _)| keys::last_number(key)).collect::<Result<_, _>>()?
        }
    };
    let is_recent = |then: u64| time.saturating_sub(then) < STALLED_AFTER_MS;
    let state = |session: Position| -> Result<ConsumerState, ReadError> {
        let key = keys::progress(tenant, session);
        let Some(progress) = reader.get(&key)? else { return Ok(ConsumerState::Offline) };
        Ok(match decode_row::<DeliveryProgressRow>(&key, &progress)?.activity {
            Some(ConsumerActivity::Offline) => ConsumerState::Offline,
            Some(ConsumerActivity::At(then)) if is_recent(then) => ConsumerState::Consuming,
            _ if oldest.is_none_or(is_recent) => ConsumerState::Consuming,
            _ => ConsumerState::Stalled,
        })
    };
    sessions.into_iter().map(state).collect()
}
