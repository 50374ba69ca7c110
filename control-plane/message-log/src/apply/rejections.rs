//! Remembers rejected publishes, so that a rejected publish that is resent after a lost response is not
//! acknowledged.

use revoq_rows::ReadError;

use crate::records::RejectedPublishesRow;
use crate::transaction::LogEntryTransaction;
use crate::{Process, keys};

/// The number of runs of consecutive rejections that are remembered per broker node.
const RUNS_MAX: usize = 4096;

/// Returns the rejected publishes of a process.
pub(super) fn of(
    transaction: &LogEntryTransaction<'_>,
    process: Process,
) -> Result<RejectedPublishesRow, ReadError> {
    let row = transaction.row::<RejectedPublishesRow>(&keys::rejections(process.node))?;
    let empty = RejectedPublishesRow { process, runs: Vec::new(), forgotten: 0 };
    Ok(row.filter(|row| row.process == process).unwrap_or(empty))
}

/// Records the sequence numbers of rejected publishes, which must be ascending.
pub(super) fn record(
    transaction: &mut LogEntryTransaction<'_>,
    process: Process,
    numbers: &[u64],
) -> Result<(), ReadError> {
    if numbers.is_empty() || !transaction.has_quotas() {
        return Ok(());
    }
    let mut row = of(transaction, process)?;
    for &number in numbers {
        match row.runs.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => row.runs.push((number, number)),
        }
    }
    let excess = row.runs.len().saturating_sub(RUNS_MAX);
    row.forgotten = row.runs.drain(..excess).next_back().map_or(row.forgotten, |(_, last)| last);
    transaction.put(keys::rejections(process.node), &row);
    Ok(())
}

impl RejectedPublishesRow {
    /// Whether a publish may have been rejected. A false rejection causes a duplicate, but a false
    /// acknowledgement would lose the message.
    pub(super) fn may_contain(&self, number: u64) -> bool {
        number <= self.forgotten || self.runs.iter().any(|(first, last)| (*first..=*last).contains(&number))
    }
}
