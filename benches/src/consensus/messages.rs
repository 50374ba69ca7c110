//! A state machine that stores messages in rows, as a replicated queue does.

use anyhow::{Context as _, Result};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use revoq_consensus::{Applied, Machine};
use revoq_rows::{ReadError, Reader, Write};

/// The size of a message.
pub(super) const MESSAGE_BYTES: usize = 100;
/// A placeholder for publisher, expiry and reader count, as large as the metadata of a real message.
const METADATA: [u8; 12] = [1; 12];
/// Positions reserved for the messages of one entry.
const POSITIONS_PER_ENTRY: u64 = 4096;

/// A log entry: new messages, and messages that their sessions have finished.
#[derive(Default)]
pub(super) struct WorkloadEntry {
    /// The recipient session of each new message.
    pub(super) stored: Vec<u32>,
    /// The positions of finished messages, by session.
    pub(super) finished: Vec<(u32, Vec<u64>)>,
}

impl WorkloadEntry {
    /// Encodes the entry as a command. `noise` fills the messages, so that they are incompressible.
    pub(super) fn encode(&self, mut noise: impl FnMut(&mut [u8])) -> Bytes {
        let mut command = BytesMut::new();
        command.put_u32(count(&self.stored));
        for session in &self.stored {
            let mut message = [0; MESSAGE_BYTES];
            noise(&mut message);
            command.put_u32(*session);
            command.put_slice(&message);
        }
        command.put_u32(count(&self.finished));
        for (session, positions) in &self.finished {
            command.put_u32(*session);
            command.put_u32(count(positions));
            positions.iter().for_each(|position| command.put_u64(*position));
        }
        command.freeze()
    }
}

fn count<T>(list: &[T]) -> u32 {
    u32::try_from(list.len()).expect("an entry has fewer than 2^32 items")
}

/// Returns the global position of the message at `place` in entry `index`.
pub(super) fn position(index: u64, place: u64) -> u64 {
    index * POSITIONS_PER_ENTRY + place
}

/// Stores messages by position and indexes them by session. Each row is put once and deleted once.
pub(super) struct QueueStateMachine {
    /// Whether to read the rows that a real state machine would need.
    pub(super) reads: bool,
}

impl QueueStateMachine {
    fn store(&self, reader: &dyn Reader, index: u64, command: &mut Bytes) -> Result<Vec<Write>, ReadError> {
        let mut writes = Vec::new();
        for place in 0..command.get_u32() {
            let session = command.get_u32();
            let message = command.split_to(MESSAGE_BYTES);
            let position = position(index, place.into());
            if self.reads {
                reader.get(&key(b'F', session, 0))?;
            }
            writes.push(Write::Put(key(b'M', 0, position), [&METADATA, &message[..]].concat()));
            writes.push(Write::Put(key(b'Q', session, position), Vec::new()));
        }
        Ok(writes)
    }

    fn finish(&self, reader: &dyn Reader, command: &mut Bytes) -> Result<Vec<Write>, ReadError> {
        let mut writes = Vec::new();
        for _ in 0..command.get_u32() {
            let session = command.get_u32();
            let count = command.get_u32();
            let floor = key(b'P', session, 0);
            if self.reads {
                reader.get(&floor)?;
            }
            let mut last = 0;
            for _ in 0..count {
                last = command.get_u64();
                let message = key(b'M', 0, last);
                if self.reads && reader.get(&message)?.is_none() {
                    return Err(ReadError(format!("message {last} is missing")));
                }
                writes.push(Write::DeleteOnce(message));
                writes.push(Write::DeleteOnce(key(b'Q', session, last)));
            }
            writes.push(Write::Put(floor, last.to_be_bytes().to_vec()));
        }
        Ok(writes)
    }
}

impl Machine for QueueStateMachine {
    type Event = ();

    fn apply(&self, reader: &dyn Reader, index: u64, command: &Bytes) -> Result<Applied<()>, ReadError> {
        let mut command = command.clone();
        let mut writes = self.store(reader, index, &mut command)?;
        writes.extend(self.finish(reader, &mut command)?);
        Ok(Applied { writes, change: None, response: Vec::new(), event: None })
    }

    fn publish(&self, _: u64, _: Vec<(u64, ())>) {}

    fn restored(&self, _: u64, _: &dyn Reader) -> Result<(), ReadError> {
        Ok(())
    }
}

/// Builds a key as long as the key of a tenant's row.
fn key(kind: u8, session: u32, position: u64) -> Vec<u8> {
    let mut key = vec![0, 0, 0, 1, kind];
    if kind != b'M' {
        key.put_u32(session);
    }
    if position > 0 {
        key.put_u64(position);
    }
    key
}

/// Counts the messages that remain in `reader`.
pub(super) fn count_remaining(reader: &dyn Reader) -> Result<usize> {
    let from = key(b'M', 0, 0);
    let to = key(b'N', 0, 0);
    Ok(reader.scan(&from, &to, usize::MAX).context("reading the remaining messages")?.len())
}

#[cfg(test)]
mod tests {
    use revoq_rows::MemoryStore;

    use super::*;

    #[test]
    fn finished_messages_are_deleted() -> Result<()> {
        let machine = QueueStateMachine { reads: true };
        let mut rows = MemoryStore::new();
        let mut apply = |index, entry: WorkloadEntry| {
            let applied = machine.apply(&rows, index, &entry.encode(|_| {}))?;
            rows.commit(&applied.writes);
            count_remaining(&rows)
        };
        assert_eq!(apply(1, WorkloadEntry { stored: vec![7, 8, 7], finished: Vec::new() })?, 3);
        let finished = vec![(7, vec![position(1, 0), position(1, 2)])];
        assert_eq!(apply(2, WorkloadEntry { stored: vec![8], finished: finished.clone() })?, 2);
        assert!(
            apply(3, WorkloadEntry { stored: Vec::new(), finished }).is_err(),
            "a message cannot be finished twice"
        );
        Ok(())
    }
}
