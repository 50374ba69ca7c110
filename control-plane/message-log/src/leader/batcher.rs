//! Batches commands into log entries.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_lease::MonotonicTime;

use crate::entry::{CommandBatch, MessageLogEntry, TenantLimits};
use crate::process::Process;
use crate::{LogCommand, Outcome};

/// The maximum number of entries in flight.
const IN_FLIGHT_MAX: usize = 4;
/// No further entry is submitted while this many bytes are in flight.
const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of commands per entry. Each may fire a will, which also needs a position.
const COMMANDS_MAX: u64 = 1000;
/// The maximum size of an entry in bytes, unless a single frame is larger.
const ENTRY_BYTES: usize = 512 * 1024;
/// The minimum interval between entries. An entry also waits until the entries in flight have completed. Many
/// small entries cost more than they save.
const ENTRY_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// An entry with this many commands is submitted without waiting.
const FLUSH_COMMANDS: u64 = 256;
/// An entry with this many bytes is submitted without waiting.
const FLUSH_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct EntryBatcher {
    waiting: VecDeque<QueuedBatch>,
    commands: u64,
    bytes: usize,
    /// The sizes of the submitted entries whose outcome is not yet known, in order.
    in_flight: VecDeque<usize>,
    /// The earliest time at which an entry below the size thresholds may be submitted.
    next_at: MonotonicTime,
    /// The leader's own unapplied commands, by sequence number. Some take several steps.
    own: BTreeMap<u64, Vec<u8>>,
    last_own: u64,
}

#[derive(Debug)]
struct QueuedBatch {
    from: Option<Process>,
    first: u64,
    count: u64,
    commands: Vec<u8>,
}

impl EntryBatcher {
    /// Sequence numbers derive from the term, so they cannot collide with those of earlier leaders, whose
    /// commands may still be applied.
    pub(super) fn new(term: u64) -> EntryBatcher {
        EntryBatcher {
            waiting: VecDeque::new(),
            commands: 0,
            bytes: 0,
            in_flight: VecDeque::new(),
            next_at: MonotonicTime::ZERO,
            own: BTreeMap::new(),
            last_own: term << 32,
        }
    }

    pub(super) fn push(&mut self, from: Process, first: u64, count: u64, commands: &[u8]) {
        self.add(QueuedBatch { from: Some(from), first, count, commands: commands.to_vec() });
    }

    /// Enqueues one of the leader's own commands, and returns its sequence number.
    pub(super) fn push_own(&mut self, command: &LogCommand<'_>) -> u64 {
        let mut commands = Vec::new();
        command.encode(&mut commands);
        self.step(commands);
        self.last_own
    }

    fn step(&mut self, commands: Vec<u8>) {
        self.last_own += 1;
        self.own.insert(self.last_own, commands.clone());
        self.add(QueuedBatch { from: None, first: self.last_own, count: 1, commands });
    }

    fn add(&mut self, waiting: QueuedBatch) {
        self.commands += waiting.count;
        self.bytes += waiting.commands.len();
        self.waiting.push_back(waiting);
    }

    /// Handles the outcome of one of the leader's own commands, and resubmits it if more work remains.
    pub(super) fn handle_own_outcome(&mut self, number: u64, outcome: Outcome) {
        if let Some(command) = self.own.remove(&number)
            && outcome == Outcome::More
        {
            self.step(command);
        }
    }

    /// Whether the leader's own command with this sequence number awaits its outcome.
    pub(super) fn is_pending(&self, number: u64) -> bool {
        self.own.contains_key(&number)
    }

    /// Drops the unsubmitted commands of a process whose stream has ended. The process resends them.
    pub(super) fn drop_commands_of(&mut self, process: &Process) {
        self.waiting.retain(|waiting| waiting.from.as_ref() != Some(process));
        self.commands = self.waiting.iter().map(|waiting| waiting.count).sum();
        self.bytes = self.waiting.iter().map(|waiting| waiting.commands.len()).sum();
    }

    /// Records that an in-flight entry has completed.
    pub(super) fn entry_completed(&mut self) {
        self.in_flight.pop_front();
    }

    /// The total size of the queued commands, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of the leader's own commands that are unfinished.
    pub(super) fn own_commands_pending(&self) -> usize {
        self.own.len()
    }

    /// When the next entry is due regardless of its size. `None` if no commands are queued, or if an entry is
    /// in flight.
    pub(super) fn next_timeout(&self) -> Option<MonotonicTime> {
        (self.in_flight.is_empty() && !self.waiting.is_empty()).then_some(self.next_at)
    }

    pub(super) fn next_entry(
        &mut self,
        now: MonotonicTime,
        time: u64,
        limits: TenantLimits,
    ) -> Option<Vec<u8>> {
        let is_full_enough = self.commands >= FLUSH_COMMANDS || self.bytes >= FLUSH_BYTES;
        let may_wait = !self.in_flight.is_empty() || now < self.next_at;
        let is_saturated = self.in_flight.len() >= IN_FLIGHT_MAX
            || self.in_flight.iter().sum::<usize>() >= IN_FLIGHT_BYTES_MAX;
        if self.waiting.is_empty() || is_saturated || (may_wait && !is_full_enough) {
            return None;
        }
        self.next_at = now + ENTRY_INTERVAL_MIN;
        let (mut packed, mut commands, mut bytes, mut steps) = (Vec::new(), 0, 0, 0);
        while let Some(next) = self.waiting.front() {
            let fits = commands + next.count <= COMMANDS_MAX && bytes + next.commands.len() <= ENTRY_BYTES;
            // One step of a leader command may fire a thousand wills.
            let is_second_step = next.from.is_none() && steps > 0;
            if !packed.is_empty() && (!fits || is_second_step) {
                break;
            }
            (commands, bytes) = (commands + next.count, bytes + next.commands.len());
            steps += u64::from(next.from.is_none());
            packed.extend(self.waiting.pop_front());
        }
        (self.commands, self.bytes) = (self.commands - commands, self.bytes - bytes);
        self.in_flight.push_back(bytes);
        let batches = packed.iter().map(|QueuedBatch { from, first, commands, .. }| CommandBatch {
            from: *from,
            first: *first,
            commands,
        });
        Some(MessageLogEntry { time, limits, batches: batches.collect() }.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: TenantLimits = TenantLimits {
        queue_messages: 1,
        queue_bytes: 1,
        retained_messages: 1,
        retained_bytes: 1,
        sessions: 1,
    };
    const FROM: Process = Process { node: 1, incarnation: [1; 16] };

    #[test]
    fn entries_in_flight_are_limited_in_bytes() {
        let mut batcher = EntryBatcher::new(1);
        (1..=2).for_each(|first| batcher.push(FROM, first, 1, &vec![0; IN_FLIGHT_BYTES_MAX]));
        assert!(batcher.next_entry(ENTRY_INTERVAL_MIN, 0, LIMITS).is_some());
        assert!(batcher.next_entry(ENTRY_INTERVAL_MIN, 0, LIMITS).is_none());
        batcher.entry_completed();
        assert!(batcher.next_entry(ENTRY_INTERVAL_MIN, 0, LIMITS).is_some());
    }

    #[test]
    fn small_entries_are_spaced_by_the_minimum_interval() {
        let (mut batcher, start) = (EntryBatcher::new(1), Duration::from_secs(1));
        let is_submitted = |batcher: &mut EntryBatcher, now| batcher.next_entry(now, 0, LIMITS).is_some();
        batcher.push(FROM, 1, 1, &[0]);
        assert!(is_submitted(&mut batcher, start), "an idle leader submits at once");
        batcher.push(FROM, 2, 1, &[0]);
        assert!(!is_submitted(&mut batcher, start + ENTRY_INTERVAL_MIN), "the previous entry is in flight");
        assert_eq!(batcher.next_timeout(), None, "no timeout while an entry is in flight");
        batcher.entry_completed();
        assert!(!is_submitted(&mut batcher, start), "the minimum interval has not passed");
        assert_eq!(batcher.next_timeout(), Some(start + ENTRY_INTERVAL_MIN));
        batcher.push(FROM, 3, FLUSH_COMMANDS, &[0]);
        assert!(is_submitted(&mut batcher, start), "a large batch is submitted at once");
        batcher.entry_completed();
        assert_eq!(batcher.next_timeout(), None, "no commands are queued");
        batcher.push(FROM, 3 + FLUSH_COMMANDS, 1, &[0]);
        assert!(is_submitted(&mut batcher, start + ENTRY_INTERVAL_MIN));
    }
}
