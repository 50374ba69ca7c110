//! The journal: the row changes of the most recent entries, for archiving.
//!
//! It is local to a replica, and never synced. `apply` only copies an entry into a queue, which is written to
//! the files in the background. After a crash, replaying the Raft log usually supplies the lost tail.
//!
//! The journal always holds consecutive entries. An entry that does not continue them, as after a snapshot,
//! replaces them. Damage and write errors therefore cost readers a gap, and never stop the replica.

mod files;
mod record;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use revoq_rows::{Entry, Write};

use crate::Error;
use crate::digest::Digest;
use files::JournalFiles;
pub(crate) use record::RecordHeader;

/// Applying waits for the files once this many bytes are queued.
const QUEUED_BYTES_MAX: usize = 1024 * 1024;
/// A larger entry leaves a gap, which bounds the memory of the journal and of its readers.
const ENTRY_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Consecutive entries from the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalPage {
    /// The digest of the state before the first entry.
    pub before: Digest,
    /// The digest of the state after the last entry.
    pub after: Digest,
    /// The entries, including those that changed nothing.
    pub entries: Vec<Entry>,
}

/// The journal of one group.
pub(crate) struct Journal {
    /// Encoded records. This lock is never held during I/O.
    queued: Mutex<Vec<u8>>,
    files: Mutex<JournalFiles>,
    file_bytes: AtomicU64,
    bytes_max: u64,
}

impl Journal {
    pub(crate) fn open(directory: PathBuf, bytes_max: u64) -> Self {
        let files = JournalFiles::open(directory, bytes_max);
        let file_bytes = AtomicU64::new(files.bytes());
        Self { queued: Mutex::default(), files: Mutex::new(files), file_bytes, bytes_max }
    }

    /// Queues an applied entry.
    pub(crate) fn push(&self, header: &RecordHeader, writes: &[Write], change: Option<&[u8]>) {
        if record::size(writes, change) <= self.bytes_max.min(ENTRY_BYTES_MAX) {
            record::encode(&mut self.queued.lock(), header, writes, change);
        }
    }

    pub(crate) fn is_queue_full(&self) -> bool {
        self.queued.lock().len() > QUEUED_BYTES_MAX
    }

    /// Writes the queue to the files. Blocks.
    pub(crate) fn flush(&self) {
        let mut files = self.files.lock();
        let queued = std::mem::take(&mut *self.queued.lock());
        if let Err(error) = files.append(&queued) {
            tracing::warn!(%error, "cannot write the journal; an archive may need a new base backup");
        }
        self.file_bytes.store(files.bytes(), Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    /// Returns the entries from `after + 1` to `applied`, and stops once it has `bytes_max`. Blocks.
    pub(crate) fn read(&self, after: u64, applied: u64, bytes_max: usize) -> Result<JournalPage, Error> {
        self.flush();
        let files = self.files.lock();
        let mut page = JournalPage::default();
        let mut next = after + 1;
        let mut bytes = 0;
        'files: for path in files.paths_from(after + 1) {
            let Ok(content) = std::fs::read(path) else { break };
            for record in record::split(&content).skip_while(|record| record.header.index <= after) {
                let RecordHeader { index, before, .. } = record.header;
                if page.entries.is_empty() {
                    page.before = before;
                    page.after = before;
                }
                let is_next = index == next && before == page.after;
                let Some(entry) = record.verify().filter(|_| is_next) else { break 'files };
                page.entries.push(entry);
                page.after = record.header.after;
                next += 1;
                bytes += record.bytes.len();
                if next > applied || bytes >= bytes_max {
                    break 'files;
                }
            }
        }
        if page.entries.is_empty() {
            let oldest = files.first_index().filter(|first| *first > next).unwrap_or(applied + 1);
            return Err(Error::Compacted { oldest });
        }
        Ok(page)
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.flush();
    }
}
