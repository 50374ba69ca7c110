//! Measures how much the message log writes for one message to many offline sessions.
//!
//! It calls the function that every replica uses to apply an entry, on an in-memory store.

use std::ops::Range;

use anyhow::{Result, ensure};
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_message_log::{
    AppliedEntry, CommandBatch, Effect, LogCommand, MessageLogEntry, Outcome, Position, Process,
    PublishCommand, TenantLimits, apply,
};
use revoq_rows::{MemoryStore, Write};
use serde::Serialize;

use super::{SessionsArguments, commands};
use crate::client;
use crate::report::print_json;
use crate::servers::admin::TENANT;
use crate::system::machine::MachineInfo;

/// The default number of clients.
const SESSIONS: usize = 100_000;
const PROCESS: Process = Process { node: 1, incarnation: [1; 16] };
const FILTER: &str = "news/+";
const TOPIC: &str = "news/all";
/// Clients that connect per log entry.
const CLIENTS_PER_ENTRY: usize = 300;
const LIMITS: TenantLimits = TenantLimits {
    queue_messages: u64::MAX,
    queue_bytes: u64::MAX,
    retained_messages: u64::MAX,
    retained_bytes: u64::MAX,
    sessions: u64::MAX,
};

/// The writes for one message.
#[derive(Debug, Serialize)]
struct FanOutWrites {
    sessions: usize,
    rows: usize,
    /// The total size of keys and values.
    bytes: usize,
}

/// The state of one replica.
#[derive(Default)]
struct InMemoryLog {
    rows: MemoryStore,
    index: u64,
    commands: u64,
}

pub(super) fn run(arguments: &SessionsArguments, machine: &MachineInfo) -> Result<()> {
    let sessions = arguments.sessions.unwrap_or(SESSIONS);
    println!("one QoS 1 message to {sessions} offline persistent sessions, in memory");
    let mut log = InMemoryLog::default();
    log.apply(None, &[LogCommand::RegisterProcess(PROCESS)])?;
    for first in (0..sessions).step_by(CLIENTS_PER_ENTRY) {
        log.create_offline_sessions(first..sessions.min(first + CLIENTS_PER_ENTRY))?;
    }
    let message = message(arguments.payload)?;
    let publish = PublishCommand {
        tenant: TENANT,
        session: None,
        packet_id: 0,
        message: &message,
        groups: Vec::new(),
        claimant: None,
        routed_groups: None,
        must_retain: None,
    };
    let AppliedEntry { writes, effects } = log.apply(Some(PROCESS), &[LogCommand::Publish(publish)])?;
    let is_stored =
        |effect: &Effect| matches!(effect, Effect::Answer { outcome: Outcome::Published(true), .. });
    ensure!(effects.iter().any(is_stored), "the message was not queued for any session: {effects:?}");
    let size = |write: &Write| match write {
        Write::Put(key, value) => key.len() + value.len(),
        Write::Delete(key) | Write::DeleteOnce(key) => key.len(),
    };
    let written = FanOutWrites { sessions, rows: writes.len(), bytes: writes.iter().map(size).sum() };
    println!("  one entry, {} rows, {} bytes in total", written.rows, written.bytes);
    print_json("sessions", machine, arguments, &[("revoq", env!("CARGO_PKG_VERSION"))], &[written])
}

impl InMemoryLog {
    /// Applies an entry with these commands and commits its writes.
    fn apply(&mut self, from: Option<Process>, commands: &[LogCommand<'_>]) -> Result<AppliedEntry> {
        let mut encoded = Vec::new();
        commands.iter().for_each(|command| command.encode(&mut encoded));
        let first = if from.is_some() { self.commands + 1 } else { 1 };
        let batches = vec![CommandBatch { from, first, commands: &encoded }];
        let entry = MessageLogEntry { time: 0, limits: LIMITS, batches }.encode().into();
        self.index += 1;
        self.commands += if from.is_some() { commands.len() as u64 } else { 0 };
        let applied = apply(&self.rows, self.index, &entry)?;
        self.rows.commit(&applied.writes);
        Ok(applied)
    }

    /// Connects, subscribes and disconnects each of `clients`.
    fn create_offline_sessions(&mut self, clients: Range<usize>) -> Result<()> {
        let names: Vec<String> = clients.map(|client| format!("client-{client}")).collect();
        let claims: Vec<_> = names.iter().map(|name| commands::claim(name)).collect();
        let claimed = self.apply(Some(PROCESS), &claims)?.effects;
        let claimed: Vec<(Position, Position)> = claimed.iter().filter_map(claimed_by).collect();
        ensure!(claimed.len() == names.len(), "some claims were rejected");
        let terms = commands::terms();
        let rest = names.iter().zip(&claimed).flat_map(|(name, &(number, claim))| {
            [commands::subscribe(number, claim, FILTER, &terms), commands::detach(name, claim)]
        });
        self.apply(Some(PROCESS), &rest.collect::<Vec<_>>())?;
        Ok(())
    }
}

/// Returns the positions at which a session was created and claimed.
fn claimed_by(effect: &Effect) -> Option<(Position, Position)> {
    match effect {
        Effect::Answer { outcome: Outcome::Claimed { session, claim, .. }, .. } => Some((*session, *claim)),
        _ => None,
    }
}

/// Encodes a message as the log stores it.
fn message(payload: usize) -> Result<Vec<u8>> {
    let packet = client::message(TOPIC.parse()?, vec![b'x'; payload]);
    let mut bytes = Vec::new();
    Message::new(packet, MonotonicMillis(0)).encode(ClockEpoch(0), &mut bytes);
    Ok(bytes)
}
