//! The key-value interface between a replicated state machine and its store.
//!
//! The state machine's logic holds no state of its own. It takes a command and a [`Reader`] of the rows,
//! and returns [`Write`]s, so the same log of commands produces the same rows on every replica. While a
//! command is being applied, [`WriteBuffer`] buffers its changes so that it can read its own writes.

mod cached;
mod codec;
mod entry;
mod memory;
mod pending;

pub use cached::CachedReader;
pub use codec::{decode, decode_row, encode, encode_into, share_if_large};
pub use entry::{Digest, Entry, EntryHasher};
pub use memory::MemoryStore;
pub use pending::{WriteBuffer, scan_with_changes};

/// Key-value pairs in key order.
pub type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Read access to a consistent snapshot of the rows.
pub trait Reader {
    /// Returns the value stored under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError>;

    /// Calls `visit` with the value stored under `key`, if there is one. A store overrides this to avoid the
    /// copy that [`Reader::get`] makes. `visit` must not read from the store.
    fn visit(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        if let Some(value) = self.get(key)? {
            visit(&value);
        }
        Ok(())
    }

    /// Returns up to `limit` rows with `from <= key < to`, in key order.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError>;

    /// Returns up to `limit` rows whose keys start with `start`, in key order.
    fn scan_prefix(&self, start: Vec<u8>, limit: usize) -> Result<Rows, ReadError> {
        let (from, to) = prefix(start);
        self.scan(&from, &to, limit)
    }
}

/// Reads the rows with these keys ahead of time, and visits some or all of those that exist, in any order.
pub type FetchRows<'a> = dyn FnMut(Vec<Vec<u8>>, &mut dyn FnMut(&[u8], &[u8])) + 'a;

/// The store failed, or a row or log entry cannot be decoded. This is never the caller's fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("reading the store: {0}")]
pub struct ReadError(pub String);

impl ReadError {
    /// The error for a log entry that cannot be decoded. It stops the replica, because skipping the entry would lose an
    /// acknowledged change.
    #[must_use]
    pub fn of_log_entry(index: u64, error: &minicbor::decode::Error) -> ReadError {
        ReadError(format!(
            "log entry {index} cannot be decoded ({error}); start the release that wrote it or a later one, or replace this replica"
        ))
    }
}

/// A change to one row.
#[derive(Debug, Clone, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub enum Write {
    /// Sets a key to a value.
    #[n(0)]
    Put(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>, #[cbor(n(1), with = "minicbor::bytes")] Vec<u8>),
    /// Deletes a key.
    #[n(1)]
    Delete(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
    /// Deletes a key that was written exactly once and will never be written again, which is cheaper for the
    /// store. If the key was written more than once, an older value may reappear.
    #[n(2)]
    DeleteOnce(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
}

impl Write {
    fn key(&self) -> &[u8] {
        match self {
            Write::Put(key, _) | Write::Delete(key) | Write::DeleteOnce(key) => key,
        }
    }
}

/// Returns the half-open range `(from, to)` of all keys that start with `prefix`.
#[must_use]
pub fn prefix(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let mut to = prefix.clone();
    while let Some(last) = to.pop() {
        if last < u8::MAX {
            to.push(last + 1);
            break;
        }
    }
    (prefix, to)
}
