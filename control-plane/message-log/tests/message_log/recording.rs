//! A log for large entries, which records the accesses and results of `apply` and checks no invariants.

use std::cell::RefCell;

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{
    AppliedEntry, ClaimCommand, Effect, LogCommand, Outcome, Position, Process, PublishCommand, Session,
    SubscribeCommand, UpgradeRule, apply,
};
use revoq_mqtt::QoS;
use revoq_rows::{ReadError, Reader, Rows, Write};

use crate::harness::*;
use crate::quotas::quotas;

#[derive(Debug, Default)]
pub(crate) struct RowAccesses {
    pub(crate) reads: usize,
    pub(crate) scans: usize,
    pub(crate) scanned_rows: usize,
    /// The bytes of the values that were copied out of the store.
    pub(crate) copied_bytes: usize,
    pub(crate) writes: usize,
    pub(crate) entry_writes_max: usize,
    /// The most accesses of all kinds by one entry.
    pub(crate) entry_total_max: usize,
}

impl RowAccesses {
    pub(crate) fn total(&self) -> usize {
        self.reads + self.scans + self.scanned_rows + self.writes
    }
}

pub(crate) struct RecordingLog {
    pub(crate) log: TestLog,
    pub(crate) accesses: RefCell<RowAccesses>,
    /// The FNV-1a hash of all writes and responses.
    pub(crate) hash: u64,
    /// The queue and position of each message that was stored.
    pub(crate) stored: Vec<(Position, Position)>,
    pub(crate) next_number: u64,
}

impl RecordingLog {
    /// Creates a log with quotas, will authorization and ordering in force.
    pub(crate) fn new(overflow: QueueOverflowPolicy, queue_bytes: u64) -> RecordingLog {
        let mut log = TestLog::new();
        for rule in [
            UpgradeRule::AuthorizeWills,
            UpgradeRule::SearchAllMembers,
            UpgradeRule::Quotas,
            UpgradeRule::Ordering,
        ] {
            log.apply_as_leader(LogCommand::Enable(rule));
        }
        let mut limits = quotas(overflow, queue_bytes);
        limits.defaults.sessions = u64::MAX;
        log.apply_as_leader(LogCommand::SetQuotas(limits));
        RecordingLog {
            log,
            accesses: RefCell::default(),
            hash: 0xcbf2_9ce4_8422_2325,
            stored: Vec::new(),
            next_number: 1,
        }
    }

    /// Applies commands of process `A`, in entries of up to 1,000.
    pub(crate) fn send(&mut self, commands: &[LogCommand<'_>]) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for commands in commands.chunks(1000) {
            outcomes.extend(self.apply(Some(A), commands));
            self.next_number += commands.len() as u64;
        }
        assert_eq!(outcomes.len(), commands.len(), "every command is answered");
        outcomes
    }

    /// Repeats a leader command until it is done.
    pub(crate) fn complete(&mut self, command: &LogCommand<'_>) {
        while self.apply(None, std::slice::from_ref(command)) == [Outcome::More] {}
    }

    /// Connects persistent clients that have wills.
    pub(crate) fn connect(&mut self, ids: &[String]) -> Vec<Session<'static>> {
        let message = message("wills", QoS::AtLeastOnce, false, "offline");
        let claims =
            ids.iter().map(|id| LogCommand::Claim(ClaimCommand { will: will(&message, 0), ..claim(id) }));
        let session = |outcome| match outcome {
            Outcome::Claimed { session: number, claim, .. } => Session { tenant: "t", number, claim },
            other => panic!("the claim failed: {other:?}"),
        };
        self.send(&claims.collect::<Vec<_>>()).into_iter().map(session).collect()
    }

    /// Subscribes the sessions to the filters in turn, and returns their queues.
    pub(crate) fn subscribe(
        &mut self,
        sessions: &[Session<'_>],
        filters: &[String],
        group: Option<u64>,
    ) -> Vec<Position> {
        let terms = terms(QoS::AtLeastOnce);
        let commands = sessions.iter().zip(filters.iter().cycle()).map(|(&session, filter)| {
            LogCommand::Subscribe(SubscribeCommand { session, filter, terms: &terms, group })
        });
        let queue = |outcome| match outcome {
            Outcome::Subscribed { filter: Some(queue), .. } => queue,
            other => panic!("the subscription failed: {other:?}"),
        };
        self.send(&commands.collect::<Vec<_>>()).into_iter().map(queue).collect()
    }

    /// Builds the report that finishes the messages stored in a queue since the last report.
    pub(crate) fn progress<'b>(&mut self, session: Session<'b>, queue: Position) -> LogCommand<'b> {
        let finished = self.stored.extract_if(.., |(of, _)| *of == queue).map(|(_, at)| at).collect();
        LogCommand::Progress {
            session,
            floor: Position::end_of(self.log.index),
            finished,
            completed: Vec::new(),
        }
    }

    fn apply(&mut self, from: Option<Process>, commands: &[LogCommand<'_>]) -> Vec<Outcome> {
        let entry = self.log.entry(&[(from, self.next_number, &encoded(commands))]);
        self.log.index += 1;
        let before = self.accesses.get_mut().total();
        let AppliedEntry { writes, effects } =
            apply(&*self, self.log.index, &entry).expect("the read succeeds");
        self.log.store.commit(&writes);
        let accesses = self.accesses.get_mut();
        accesses.writes += writes.len();
        accesses.entry_writes_max = accesses.entry_writes_max.max(writes.len());
        accesses.entry_total_max = accesses.entry_total_max.max(accesses.total() - before);
        for write in &writes {
            match write {
                Write::Put(key, value) => self.add_to_hash(&[b"p", key, value]),
                Write::Delete(key) | Write::DeleteOnce(key) => self.add_to_hash(&[b"d", key]),
            }
        }
        let mut outcomes = Vec::new();
        for effect in effects {
            match effect {
                Effect::Answer { outcome, .. } => outcomes.push(outcome),
                Effect::Stored { position, filters, .. } => {
                    self.stored.extend(filters.into_iter().map(|queue| (queue, position)));
                }
                _ => {}
            }
        }
        self.add_to_hash(&[&revoq_rows::encode(&outcomes)]);
        outcomes
    }

    fn add_to_hash(&mut self, parts: &[&[u8]]) {
        for byte in parts.iter().copied().flatten() {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
}

impl Reader for RecordingLog {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let value = self.log.store.get(key)?;
        let mut accesses = self.accesses.borrow_mut();
        accesses.reads += 1;
        accesses.copied_bytes += value.as_ref().map_or(0, Vec::len);
        Ok(value)
    }

    fn visit(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        self.accesses.borrow_mut().reads += 1;
        self.log.store.visit(key, visit)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rows = self.log.store.scan(from, to, limit)?;
        let mut accesses = self.accesses.borrow_mut();
        accesses.scans += 1;
        accesses.scanned_rows += rows.len();
        accesses.copied_bytes += rows.iter().map(|(_, value)| value.len()).sum::<usize>();
        Ok(rows)
    }
}

/// Returns names that are valid as client IDs, topics and filters.
pub(crate) fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}/{number}")).collect()
}

pub(crate) fn publish<'b>(session: Session<'b>, message: &'b [u8], group: Option<u64>) -> LogCommand<'b> {
    let session = Some(session);
    let groups = Vec::from_iter(group);
    LogCommand::Publish(PublishCommand { session, groups, ..plain_publish(message) })
}
