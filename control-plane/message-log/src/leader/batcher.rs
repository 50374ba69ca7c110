//! Batches commands into log entries.
//!
//! The fixed cost of an entry on the replicas equals the cost of many commands, so entries grow with the load:
//!
//! | queued commands | submitted |
//! |---|---|
//! | a full entry | at once, even while other entries are in flight |
//! | a large batch | when no entry is in flight |
//! | any that a client waits for | as above, after an interval that grows with the size of the previous entry |
//! | only deferrable ones | with the next entry, or after [`DEFERRAL_MAX`] |
//!
//! An entry also has at most [`WORK_MAX`] of [work](LogCommand::work), unless one batch has more. The batches of other nodes
//! pass a batch that does not fit, and those without work get an entry of their own after each full one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use revoq_lease::MonotonicTime;

use crate::command_queue::{FLUSH_BYTES, FLUSH_COMMANDS, LONE_COMMANDS_MAX};
use crate::entry::{CommandBatch, MessageLogEntry, TenantLimits};
use crate::process::Process;
use crate::{LogCommand, Outcome, WORK_MAX};

/// The maximum number of entries in flight.
const IN_FLIGHT_MAX: usize = 4;
/// No further entry is submitted while this many bytes are in flight.
const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of commands per entry. Each may fire a will, which also needs a position.
const COMMANDS_MAX: u64 = 1000;
/// The maximum size of an entry in bytes, unless a single frame is larger.
const ENTRY_BYTES: usize = 512 * 1024;
/// The interval after an entry, for each of its commands that a client waited for.
const INTERVAL_PER_COMMAND: Duration = Duration::from_millis(1);
/// The longest interval between two entries while a client waits.
const INTERVAL_MAX: Duration = Duration::from_millis(5);
/// One in this many entries is followed by [`INTERVAL_MAX`] whatever its size. Evenly spaced commands from many
/// clients look like those of a lone client until an interval lets them accumulate.
const PROBE_PERIOD: u64 = 256;
/// How long deferrable commands wait for an entry that is needed anyway.
const DEFERRAL_MAX: Duration = Duration::from_millis(20);
/// The number of the leader's commands that await their first step. Further ones wait in the driver.
const FIRST_STEPS_MAX: usize = 4;
/// The number of later steps of long commands that are queued at a time.
const LATER_STEPS_MAX: usize = 2;
/// The number of long commands that take turns.
const PAUSED_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct EntryBatcher {
    waiting: VecDeque<QueuedBatch>,
    commands: u64,
    /// The number of queued commands that are not deferrable.
    awaited: u64,
    bytes: usize,
    /// The sizes of the submitted entries whose outcome is not yet known, in order.
    in_flight: VecDeque<usize>,
    /// The earliest time at which an entry below the size thresholds may be submitted.
    next_at: MonotonicTime,
    /// The number of entries submitted.
    entries: u64,
    /// The work of the last entry.
    last_work: u64,
    /// The leader's own unapplied commands, by sequence number. Some take several steps.
    own: BTreeMap<u64, OwnStep>,
    /// The long commands that wait for their next step, in the order of their turns.
    paused: VecDeque<Bytes>,
    last_own: u64,
}

#[derive(Debug)]
struct OwnStep {
    command: Bytes,
    turn: StepTurn,
}

/// What follows a step after which more work remains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepTurn {
    /// The next step, at once. Such a command works for all tenants.
    Continuous,
    /// This is the first step. The command then takes turns with the other long ones.
    First,
    /// This step had such a turn.
    Later,
}

#[derive(Debug)]
struct QueuedBatch {
    from: Option<Process>,
    first: u64,
    count: u64,
    awaited: u64,
    work: u64,
    /// When the batch needs an entry even if no client waits for it.
    deadline: MonotonicTime,
    commands: Bytes,
}

/// Consecutive commands of a broker node.
pub(super) struct ReceivedBatch {
    pub(super) from: Process,
    pub(super) first: u64,
    pub(super) count: u64,
    /// The number of commands that no client waits for.
    pub(super) deferrable: u64,
    pub(super) work: u64,
    pub(super) commands: Bytes,
}

impl EntryBatcher {
    /// Sequence numbers derive from the term, so they cannot collide with those of earlier leaders, whose
    /// commands may still be applied.
    pub(super) fn new(term: u64) -> EntryBatcher {
        EntryBatcher {
            waiting: VecDeque::new(),
            commands: 0,
            awaited: 0,
            bytes: 0,
            in_flight: VecDeque::new(),
            next_at: MonotonicTime::ZERO,
            entries: 0,
            last_work: 0,
            own: BTreeMap::new(),
            paused: VecDeque::new(),
            last_own: term << 32,
        }
    }

    pub(super) fn push(&mut self, now: MonotonicTime, batch: ReceivedBatch) {
        let ReceivedBatch { from, first, count, deferrable, work, commands } = batch;
        let awaited = count.saturating_sub(deferrable);
        self.add(QueuedBatch {
            from: Some(from),
            first,
            count,
            awaited,
            work,
            deadline: now + DEFERRAL_MAX,
            commands,
        });
    }

    /// Enqueues one of the leader's own commands, and returns its sequence number.
    pub(super) fn push_own(&mut self, command: &LogCommand<'_>) -> u64 {
        self.step(revoq_rows::encode(command).into(), StepTurn::Continuous);
        self.last_own
    }

    /// Like [`EntryBatcher::push_own`], for a command that one tenant can make long. It is ignored if the same command
    /// is already taking turns.
    pub(super) fn push_in_turn(&mut self, command: &LogCommand<'_>) {
        let command = Bytes::from(revoq_rows::encode(command));
        let is_running = |step: &OwnStep| step.turn == StepTurn::Later && step.command == command;
        if !self.paused.contains(&command) && !self.own.values().any(is_running) {
            self.step(command, StepTurn::First);
        }
    }

    /// Whether [`EntryBatcher::push_in_turn`] may be called.
    pub(super) fn has_free_turn(&self) -> bool {
        self.steps(StepTurn::First) < FIRST_STEPS_MAX && self.paused.len() < PAUSED_MAX
    }

    fn steps(&self, turn: StepTurn) -> usize {
        self.own.values().filter(|step| step.turn == turn).count()
    }

    fn step(&mut self, commands: Bytes, turn: StepTurn) {
        self.last_own += 1;
        self.own.insert(self.last_own, OwnStep { command: commands.clone(), turn });
        let first = self.last_own;
        let deadline = MonotonicTime::ZERO;
        self.add(QueuedBatch { from: None, first, count: 1, awaited: 1, work: 0, deadline, commands });
    }

    fn add(&mut self, waiting: QueuedBatch) {
        self.commands += waiting.count;
        self.awaited += waiting.awaited;
        self.bytes += waiting.commands.len();
        self.waiting.push_back(waiting);
    }

    /// Handles the outcome of one of the leader's own commands, and resubmits it if more work remains.
    pub(super) fn handle_own_outcome(&mut self, number: u64, outcome: Outcome) {
        match self.own.remove(&number).filter(|_| outcome == Outcome::More) {
            Some(OwnStep { command, turn: turn @ StepTurn::Continuous }) => self.step(command, turn),
            Some(OwnStep { command, .. }) => self.paused.push_back(command),
            None => {}
        }
        while self.steps(StepTurn::Later) < LATER_STEPS_MAX
            && let Some(command) = self.paused.pop_front()
        {
            self.step(command, StepTurn::Later);
        }
    }

    /// Whether the leader's own command with this sequence number awaits its outcome.
    pub(super) fn is_pending(&self, number: u64) -> bool {
        self.own.contains_key(&number)
    }

    /// Whether one of the leader's own commands that await their outcome equals this one.
    pub(super) fn has_own(&self, command: &LogCommand<'_>) -> bool {
        let encoded = revoq_rows::encode(command);
        self.own.values().any(|own| own.command == encoded)
    }

    /// Drops the unsubmitted commands of a process whose stream has ended. The process resends them.
    pub(super) fn drop_commands_of(&mut self, process: &Process) {
        self.waiting.retain(|waiting| waiting.from.as_ref() != Some(process));
        self.commands = self.waiting.iter().map(|waiting| waiting.count).sum();
        self.awaited = self.waiting.iter().map(|waiting| waiting.awaited).sum();
        self.bytes = self.waiting.iter().map(|waiting| waiting.commands.len()).sum();
    }

    /// Records that an in-flight entry has completed.
    pub(super) fn entry_completed(&mut self) {
        self.in_flight.pop_front();
    }

    /// The number of queued commands.
    pub(super) fn commands(&self) -> u64 {
        self.commands
    }

    /// The total size of the queued commands, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of the leader's own commands that are unfinished.
    pub(super) fn own_commands_pending(&self) -> usize {
        self.own.len() + self.paused.len()
    }

    /// When the next entry is due regardless of its size. `None` if no commands are queued, or if an entry is
    /// in flight.
    pub(super) fn next_timeout(&self) -> Option<MonotonicTime> {
        let oldest = self.waiting.front().filter(|_| self.in_flight.is_empty())?;
        Some(if self.awaited > 0 { self.next_at } else { oldest.deadline })
    }

    fn is_due(&self, now: MonotonicTime) -> bool {
        if self.in_flight.is_empty() {
            let is_large = self.commands >= FLUSH_COMMANDS || self.bytes >= FLUSH_BYTES;
            return is_large || self.next_timeout().is_some_and(|due| due <= now);
        }
        (self.commands >= COMMANDS_MAX || self.bytes >= ENTRY_BYTES)
            && self.in_flight.len() < IN_FLIGHT_MAX
            && self.in_flight.iter().sum::<usize>() < IN_FLIGHT_BYTES_MAX
    }

    /// The interval after an entry with this many commands that are not deferrable.
    fn interval(&self, awaited: u64) -> Duration {
        if self.entries.is_multiple_of(PROBE_PERIOD) {
            INTERVAL_MAX
        } else if awaited <= LONE_COMMANDS_MAX {
            Duration::ZERO
        } else {
            INTERVAL_MAX.min(INTERVAL_PER_COMMAND * u32::try_from(awaited).unwrap_or(u32::MAX))
        }
    }

    /// Removes the batches of the next entry. Those with work are left for later, unless `takes_work`.
    fn pack(&mut self, takes_work: bool) -> Vec<QueuedBatch> {
        let mut packed = Vec::new();
        let mut passed = Vec::new();
        let mut passed_senders = BTreeSet::new();
        let mut commands = 0;
        let mut bytes = 0;
        let mut steps = 0;
        let mut work = 0;
        while let Some(next) = self.waiting.front() {
            let has_room =
                next.work == 0 || (takes_work && (work == 0 || work + next.work <= WORK_MAX as u64));
            if !has_room || passed_senders.contains(&next.from) {
                passed_senders.insert(next.from);
                passed.extend(self.waiting.pop_front());
                continue;
            }
            let fits = commands + next.count <= COMMANDS_MAX && bytes + next.commands.len() <= ENTRY_BYTES;
            // One step of a leader command may fire a thousand wills.
            let is_second_step = next.from.is_none() && steps > 0;
            // It may also rely on the earlier commands of any node.
            let would_pass = next.from.is_none() && !passed.is_empty();
            if would_pass || (!packed.is_empty() && (!fits || is_second_step)) {
                break;
            }
            commands += next.count;
            bytes += next.commands.len();
            steps += u64::from(next.from.is_none());
            work += next.work;
            packed.extend(self.waiting.pop_front());
        }
        passed.into_iter().rev().for_each(|batch| self.waiting.push_front(batch));
        packed
    }

    pub(super) fn next_entry(
        &mut self,
        now: MonotonicTime,
        time: u64,
        limits: TenantLimits,
    ) -> Option<Vec<u8>> {
        if !self.is_due(now) {
            return None;
        }
        let mut packed = self.pack(self.last_work < WORK_MAX as u64 / 2);
        if packed.is_empty() {
            packed = self.pack(true);
        }
        let commands: u64 = packed.iter().map(|batch| batch.count).sum();
        let bytes: usize = packed.iter().map(|batch| batch.commands.len()).sum();
        self.last_work = packed.iter().map(|batch| batch.work).sum();
        self.commands -= commands;
        self.bytes -= bytes;
        let awaited: u64 = packed.iter().map(|batch| batch.awaited).sum();
        self.awaited -= awaited;
        debug_assert!(
            !self.waiting.is_empty() || (self.commands, self.awaited, self.bytes) == (0, 0, 0),
            "the totals match the queue"
        );
        debug_assert!(!packed.is_empty(), "an entry is due only if commands wait");
        self.entries += 1;
        self.next_at = now + self.interval(awaited);
        self.in_flight.push_back(bytes);
        debug_assert!(self.in_flight.len() <= IN_FLIGHT_MAX, "the entries in flight are bounded");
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
    const NOW: MonotonicTime = MonotonicTime::ZERO;

    fn batch(first: u64, count: u64, bytes: usize) -> ReceivedBatch {
        ReceivedBatch { from: FROM, first, count, deferrable: 0, work: 0, commands: vec![0; bytes].into() }
    }

    #[test]
    fn entries_in_flight_are_limited_in_bytes() {
        let mut batcher = EntryBatcher::new(1);
        (1..=2).for_each(|first| batcher.push(NOW, batch(first, 1, IN_FLIGHT_BYTES_MAX)));
        assert!(batcher.next_entry(NOW, 0, LIMITS).is_some());
        assert!(batcher.next_entry(NOW, 0, LIMITS).is_none());
        batcher.entry_completed();
        assert!(batcher.next_entry(NOW, 0, LIMITS).is_some());
    }

    #[test]
    fn an_entry_has_bounded_work_and_other_nodes_pass_what_does_not_fit() {
        let mut batcher = EntryBatcher::new(1);
        let push = |batcher: &mut EntryBatcher, node, first, work| {
            batcher.push(NOW, ReceivedBatch { from: Process { node, ..FROM }, work, ..batch(first, 1, 1) });
        };
        let next = |batcher: &mut EntryBatcher| {
            let entry = batcher.next_entry(batcher.next_at, 0, LIMITS).expect("an entry is due");
            batcher.entry_completed();
            let entry = revoq_rows::decode::<MessageLogEntry<'_>>(&entry).expect("a valid entry");
            entry.batches.iter().map(|batch| batch.first).collect::<Vec<_>>()
        };
        for (node, first, work) in
            [(1, 10, 999), (2, 20, 500), (2, 21, 0), (3, 30, 0), (1, 11, 12), (1, 12, 1)]
        {
            push(&mut batcher, node, first, work);
        }
        assert_eq!(next(&mut batcher), [10, 30]);
        push(&mut batcher, 3, 31, 0);
        assert_eq!(next(&mut batcher), [31], "it waits for one entry with work");
        push(&mut batcher, 3, 32, 0);
        assert_eq!(next(&mut batcher), [20, 21, 11, 32]);
        assert_eq!(next(&mut batcher), [12]);
    }

    #[test]
    fn long_commands_take_turns_and_delay_a_new_one_by_few_steps() {
        for count in [10, 100] {
            let mut batcher = EntryBatcher::new(1);
            let run_step = |batcher: &mut EntryBatcher| {
                let step = batcher.waiting.pop_front().expect("a step waits");
                batcher.handle_own_outcome(step.first, Outcome::More);
                step.commands
            };
            let commands = Vec::from_iter((0..count).map(|n| LogCommand::ConfirmWill(crate::Position(n))));
            for command in commands.iter().chain(&commands[..1]) {
                while !batcher.has_free_turn() {
                    run_step(&mut batcher);
                }
                batcher.push_in_turn(command);
                assert!(batcher.waiting.len() <= FIRST_STEPS_MAX + LATER_STEPS_MAX);
            }
            assert_eq!(batcher.own_commands_pending(), commands.len(), "the repetition is ignored");
            let stepped = BTreeSet::from_iter((0..2 * count).map(|_| run_step(&mut batcher)));
            assert_eq!(stepped.len(), commands.len());
        }
    }

    #[test]
    fn only_a_full_entry_joins_those_in_flight() {
        let mut batcher = EntryBatcher::new(1);
        let is_submitted = |batcher: &mut EntryBatcher, count| {
            batcher.push(NOW, batch(1, count, 1));
            batcher.next_entry(NOW, 0, LIMITS).is_some()
        };
        assert!(is_submitted(&mut batcher, 100), "an idle leader submits at once");
        assert!(!is_submitted(&mut batcher, COMMANDS_MAX - 1));
        assert_eq!(batcher.next_timeout(), None, "no timeout while an entry is in flight");
        assert!(is_submitted(&mut batcher, 1));
        (0..2).for_each(|_| batcher.entry_completed());
        assert!(!is_submitted(&mut batcher, FLUSH_COMMANDS - 1));
        assert_eq!(batcher.next_timeout(), Some(INTERVAL_MAX));
        assert!(is_submitted(&mut batcher, 1), "a large batch does not wait for the interval");
    }
}
