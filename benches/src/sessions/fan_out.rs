//! Measures how much the message log writes for one message to many offline sessions.
//!
//! It calls the function that every replica uses to apply an entry, on an in-memory store.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_message::{Epoch, Message, Tick};
use revoq_message_log::{
    Applied, Batch, Command, Effect, Entry, Limits, Outcome, Position, Process, Publish, apply,
};
use revoq_mqtt::{Publish as Packet, PublishProperties, QoS};
use revoq_rows::{MemoryStore, Write};
use serde::Serialize;

use super::{Arguments, print_line, visit};
use crate::machine::Machine;
use crate::replica::TENANT;

/// The default number of clients.
const SESSIONS: usize = 100_000;
const PROCESS: Process = Process { node: 1, incarnation: [1; 16] };
const FILTER: &str = "news/+";
const TOPIC: &str = "news/all";
/// Clients that connect per log entry.
const TOGETHER: usize = 300;
const LIMITS: Limits = Limits {
    queue_messages: u64::MAX,
    queue_bytes: u64::MAX,
    retained_messages: u64::MAX,
    retained_bytes: u64::MAX,
    sessions: u64::MAX,
};

/// The writes for one message.
#[derive(Debug, Serialize)]
struct Written {
    sessions: usize,
    rows: usize,
    /// The total size of keys and values.
    bytes: usize,
}

/// The state of one replica.
#[derive(Default)]
struct Log {
    rows: MemoryStore,
    index: u64,
    commands: u64,
}

pub(super) fn run(arguments: &Arguments, machine: &Machine) -> Result<()> {
    let sessions = arguments.sessions.unwrap_or(SESSIONS);
    println!("one QoS 1 message to {sessions} offline persistent sessions, in memory");
    let mut log = Log::default();
    log.apply(None, &[Command::Greet(PROCESS)])?;
    for first in (0..sessions).step_by(TOGETHER) {
        log.come_and_leave(first..sessions.min(first + TOGETHER))?;
    }
    let message = message(arguments.payload)?;
    let publish =
        Publish { tenant: TENANT, session: None, packet_id: 0, message: &message, groups: Vec::new() };
    let Applied { writes, effects } = log.apply(Some(PROCESS), &[Command::Publish(publish)])?;
    let is_stored =
        |effect: &Effect| matches!(effect, Effect::Answer { outcome: Outcome::Published(true), .. });
    ensure!(effects.iter().any(is_stored), "the message was not queued for any session: {effects:?}");
    let size = |write: &Write| match write {
        Write::Put(key, value) => key.len() + value.len(),
        Write::Delete(key) | Write::DeleteOnce(key) => key.len(),
    };
    let written = Written { sessions, rows: writes.len(), bytes: writes.iter().map(size).sum() };
    println!("  one entry, {} rows, {} bytes in total", written.rows, written.bytes);
    print_line("sessions", machine, arguments, &[("revoq", env!("CARGO_PKG_VERSION"))], &[written])
}

impl Log {
    /// Applies an entry with these commands and commits its writes.
    fn apply(&mut self, from: Option<Process>, commands: &[Command<'_>]) -> Result<Applied> {
        let mut encoded = Vec::new();
        commands.iter().for_each(|command| command.encode(&mut encoded));
        let first = if from.is_some() { self.commands + 1 } else { 1 };
        let batches = vec![Batch { from, first, commands: &encoded }];
        let entry = Entry { time: 0, limits: LIMITS, batches }.encode().into();
        self.index += 1;
        self.commands += if from.is_some() { commands.len() as u64 } else { 0 };
        let applied = apply(&self.rows, self.index, &entry)?;
        self.rows.commit(&applied.writes);
        Ok(applied)
    }

    /// Connects, subscribes and disconnects each of `clients`.
    fn come_and_leave(&mut self, clients: Range<usize>) -> Result<()> {
        let names: Vec<String> = clients.map(|client| format!("client-{client}")).collect();
        let claims: Vec<_> = names.iter().map(|name| visit::claim(name)).collect();
        let claimed = self.apply(Some(PROCESS), &claims)?.effects;
        let claimed: Vec<(Position, Position)> = claimed.iter().filter_map(claimed_by).collect();
        ensure!(claimed.len() == names.len(), "some claims were rejected");
        let terms = visit::terms();
        let rest = names.iter().zip(&claimed).flat_map(|(name, session)| {
            [visit::subscribe(*session, FILTER, &terms), visit::detach(name, session.1)]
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
    let packet = Packet {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: TOPIC.parse()?,
        packet_id: None,
        properties: PublishProperties::default(),
        payload: Bytes::from(vec![b'x'; payload]),
    };
    let mut bytes = Vec::new();
    Message::new(packet, Tick(0)).encode(Epoch(0), &mut bytes);
    Ok(bytes)
}
