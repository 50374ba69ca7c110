//! Batches commands into log entries.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_lease::Moment;

use crate::entry::{Batch, Entry, Limits, Process};
use crate::{Command, Outcome};

/// The maximum number of entries in flight.
const FLYING_MAX: usize = 4;
/// No further entry is submitted while this many bytes are in flight.
const FLYING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of commands per entry. Each may fire a will, which also needs a position.
const COMMANDS_MAX: u64 = 1000;
/// The maximum size of an entry in bytes, unless a single frame is larger.
const ENTRY_BYTES: usize = 512 * 1024;
/// The minimum interval between entries. An entry also waits for those in flight to complete. Many small
/// entries cost more than they save.
const GAP: Duration = Duration::from_millis(5);
/// An entry with this many commands is submitted without waiting.
const FULL_ENOUGH: u64 = 256;
/// An entry with this many bytes is submitted without waiting.
const FULL_ENOUGH_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct Inbox {
    waiting: VecDeque<Waiting>,
    commands: u64,
    bytes: usize,
    /// The sizes of the submitted entries whose outcome is not yet known, in order.
    flying: VecDeque<usize>,
    /// The earliest time at which an entry below the size thresholds may be submitted.
    next_at: Moment,
    /// The leader's own unapplied commands, by sequence number. Some take several steps.
    own: BTreeMap<u64, Vec<u8>>,
    last_own: u64,
}

#[derive(Debug)]
struct Waiting {
    from: Option<Process>,
    first: u64,
    count: u64,
    commands: Vec<u8>,
}

impl Inbox {
    /// Sequence numbers derive from the term, so they cannot collide with those of earlier leaders, whose
    /// commands may still be applied.
    pub(super) fn new(term: u64) -> Inbox {
        Inbox {
            waiting: VecDeque::new(),
            commands: 0,
            bytes: 0,
            flying: VecDeque::new(),
            next_at: Moment::ZERO,
            own: BTreeMap::new(),
            last_own: term << 32,
        }
    }

    pub(super) fn push(&mut self, from: Process, first: u64, count: u64, commands: &[u8]) {
        self.add(Waiting { from: Some(from), first, count, commands: commands.to_vec() });
    }

    pub(super) fn push_own(&mut self, command: &Command<'_>) {
        let mut commands = Vec::new();
        command.encode(&mut commands);
        self.step(commands);
    }

    fn step(&mut self, commands: Vec<u8>) {
        self.last_own += 1;
        self.own.insert(self.last_own, commands.clone());
        self.add(Waiting { from: None, first: self.last_own, count: 1, commands });
    }

    fn add(&mut self, waiting: Waiting) {
        self.commands += waiting.count;
        self.bytes += waiting.commands.len();
        self.waiting.push_back(waiting);
    }

    /// Handles the outcome of one of the leader's own commands, and resubmits it if more work remains.
    pub(super) fn settle(&mut self, number: u64, outcome: Outcome) {
        if let Some(command) = self.own.remove(&number)
            && outcome == Outcome::More
        {
            self.step(command);
        }
    }

    /// Drops the unsubmitted commands of a process whose stream has ended. The process resends them.
    pub(super) fn forget(&mut self, process: &Process) {
        self.waiting.retain(|waiting| waiting.from.as_ref() != Some(process));
        self.commands = self.waiting.iter().map(|waiting| waiting.count).sum();
        self.bytes = self.waiting.iter().map(|waiting| waiting.commands.len()).sum();
    }

    /// Records that an in-flight entry has completed.
    pub(super) fn landed(&mut self) {
        self.flying.pop_front();
    }

    /// The total size of the queued commands, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of the leader's own commands that are unfinished.
    pub(super) fn chores(&self) -> usize {
        self.own.len()
    }

    /// When the next entry is due regardless of its size. `None` if no commands are queued, or if an entry is
    /// in flight.
    pub(super) fn next_timeout(&self) -> Option<Moment> {
        (self.flying.is_empty() && !self.waiting.is_empty()).then_some(self.next_at)
    }

    pub(super) fn next_entry(&mut self, now: Moment, time: u64, limits: Limits) -> Option<Vec<u8>> {
        let is_full_enough = self.commands >= FULL_ENOUGH || self.bytes >= FULL_ENOUGH_BYTES;
        let has_time = !self.flying.is_empty() || now < self.next_at;
        let is_saturated =
            self.flying.len() >= FLYING_MAX || self.flying.iter().sum::<usize>() >= FLYING_BYTES_MAX;
        if self.waiting.is_empty() || is_saturated || (has_time && !is_full_enough) {
            return None;
        }
        self.next_at = now + GAP;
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
        self.flying.push_back(bytes);
        let batches = packed.iter().map(|Waiting { from, first, commands, .. }| Batch {
            from: *from,
            first: *first,
            commands,
        });
        Some(Entry { time, limits, batches: batches.collect() }.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits =
        Limits { queue_messages: 1, queue_bytes: 1, retained_messages: 1, retained_bytes: 1, sessions: 1 };
    const FROM: Process = Process { node: 1, incarnation: [1; 16] };

    #[test]
    fn entries_in_flight_are_limited_in_bytes() {
        let mut inbox = Inbox::new(1);
        (1..=2).for_each(|first| inbox.push(FROM, first, 1, &vec![0; FLYING_BYTES_MAX]));
        assert!(inbox.next_entry(GAP, 0, LIMITS).is_some());
        assert!(inbox.next_entry(GAP, 0, LIMITS).is_none());
        inbox.landed();
        assert!(inbox.next_entry(GAP, 0, LIMITS).is_some());
    }

    #[test]
    fn small_entries_are_spaced_by_the_minimum_interval() {
        let (mut inbox, begun) = (Inbox::new(1), Duration::from_secs(1));
        let is_begun = |inbox: &mut Inbox, now| inbox.next_entry(now, 0, LIMITS).is_some();
        inbox.push(FROM, 1, 1, &[0]);
        assert!(is_begun(&mut inbox, begun), "an idle leader submits at once");
        inbox.push(FROM, 2, 1, &[0]);
        assert!(!is_begun(&mut inbox, begun + GAP), "the previous entry is in flight");
        assert_eq!(inbox.next_timeout(), None, "no timeout while an entry is in flight");
        inbox.landed();
        assert!(!is_begun(&mut inbox, begun), "the minimum interval has not passed");
        assert_eq!(inbox.next_timeout(), Some(begun + GAP));
        inbox.push(FROM, 3, FULL_ENOUGH, &[0]);
        assert!(is_begun(&mut inbox, begun), "a large batch is submitted at once");
        inbox.landed();
        assert_eq!(inbox.next_timeout(), None, "no commands are queued");
        inbox.push(FROM, 3 + FULL_ENOUGH, 1, &[0]);
        assert!(is_begun(&mut inbox, begun + GAP));
    }
}
