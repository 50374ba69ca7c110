//! Limits the memory of committed entries that wait to be applied.
//!
//! openraft reads all newly committed entries into memory before it applies any of them, and a backlog can span
//! the whole log. Beyond a limit, it gets entries without their commands, which are read again when they are due.
use std::io;
use std::sync::atomic::Ordering::Relaxed;

use openraft::EntryPayload;

use super::LogStore;
use crate::config::BATCH_BYTES_MAX;
use crate::types::{LogEntry, OpaquePayload, command_bytes};

impl LogStore {
    /// Counts the command of an entry that will be applied, or removes it if a full batch is already waiting.
    pub(super) fn hold_until_applied(&self, mut entry: LogEntry) -> LogEntry {
        if let EntryPayload::Normal(command) = &mut entry.payload {
            if self.held_bytes.load(Relaxed) < BATCH_BYTES_MAX {
                self.held_bytes.fetch_add(command.0.len(), Relaxed);
            } else {
                *command = OpaquePayload::default();
            }
        }
        entry
    }

    /// Returns an entry that is applied next, with its command.
    pub(crate) fn release_to_apply(&self, entry: LogEntry) -> io::Result<LogEntry> {
        if !matches!(&entry.payload, EntryPayload::Normal(command) if command.0.is_empty()) {
            // Entries that openraft applies at startup were not counted.
            self.held_bytes.update(Relaxed, Relaxed, |held| held.saturating_sub(command_bytes(&entry)));
            return Ok(entry);
        }
        let index = entry.log_id.index;
        let stored = self.read(index, index + 1, usize::MAX)?.pop();
        let missing = || io::Error::other(format!("committed entry {index} is missing from the log"));
        stored.filter(|stored| stored.log_id == entry.log_id).ok_or_else(missing)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::TryStreamExt as _;
    use openraft::RaftLogReader as _;

    use super::*;
    use crate::store::Store;
    use crate::types::LogId;

    #[tokio::test]
    async fn a_backlog_holds_one_batch_of_commands() -> anyhow::Result<()> {
        let dir = crate::storage_suite::temp_dir();
        let store = Store::open(dir.path())?;
        let mut log = LogStore::open(Arc::new(store.group(1)?))?;
        let entry = |index: u8| LogEntry {
            log_id: LogId::new_term_index(1, index.into()),
            payload: EntryPayload::Normal(OpaquePayload(vec![index; BATCH_BYTES_MAX / 2].into())),
        };
        log.add((0..4).map(entry))?;
        let mut held: Vec<_> = log.entries_stream(0..3).await.try_collect().await?;
        held.extend(log.entries_stream(3..4).await.try_collect::<Vec<_>>().await?);
        assert_eq!(held.iter().map(command_bytes).sum::<usize>(), BATCH_BYTES_MAX);
        let released = held.into_iter().map(|held| log.release_to_apply(held));
        assert_eq!(released.collect::<io::Result<Vec<_>>>()?, Vec::from_iter((0..4).map(entry)));
        assert_eq!(log.held_bytes.load(Relaxed), 0);
        drop(log);
        store.close().await;
        Ok(())
    }
}
