//! Applied log entries, and the state digest: a hash chain over all of them.

use aws_lc_rs::digest::{Context, SHA256};
use minicbor::{Decode, Encode};

use crate::Write;

const STAGED_BYTES_MAX: usize = 4096;
/// The size of a field's kind and length.
const HEADER_BYTES: usize = 9;

/// Replicas with the same digest at the same index have the same state.
pub type Digest = [u8; 32];

/// The effect of one log entry on the store.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// The log index.
    #[n(0)]
    pub index: u64,
    /// The writes, in order.
    #[n(1)]
    pub writes: Vec<Write>,
    /// The change row, from which watchers catch up.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub change: Option<Vec<u8>>,
}

impl Entry {
    /// Returns the digest after this entry.
    #[must_use]
    pub fn digest(&self, previous: &Digest) -> Digest {
        EntryHasher::new(previous, self.index).finish_with(&self.writes, self.change.as_deref())
    }
}

/// Computes the digest after an entry, from its writes in order and then its change row.
pub struct EntryHasher {
    context: Context,
    /// Small fields that `context` has not seen yet, because SHA-256 is faster on many blocks at a time. There
    /// is always room for another header.
    staged: Vec<u8>,
}

impl EntryHasher {
    /// Begins the entry at `index`.
    #[must_use]
    pub fn new(previous: &Digest, index: u64) -> EntryHasher {
        let mut staged = Vec::with_capacity(STAGED_BYTES_MAX);
        staged.extend_from_slice(previous);
        staged.extend_from_slice(&index.to_be_bytes());
        EntryHasher { context: Context::new(&SHA256), staged }
    }

    /// Adds a write.
    pub fn write(&mut self, write: &Write) {
        match write {
            Write::Put(key, value) => {
                self.field(b'p', key);
                self.field(b'v', value);
            }
            Write::Delete(key) | Write::DeleteOnce(key) => self.field(b'd', key),
        }
    }

    /// Adds the change row.
    pub fn change(&mut self, change: &[u8]) {
        self.field(b'c', change);
    }

    /// Adds the writes and the change row, and returns the digest.
    #[must_use]
    pub fn finish_with(mut self, writes: &[Write], change: Option<&[u8]>) -> Digest {
        for write in writes {
            self.write(write);
        }
        if let Some(change) = change {
            self.change(change);
        }
        self.finish()
    }

    /// Returns the digest.
    #[must_use]
    pub fn finish(mut self) -> Digest {
        self.context.update(&self.staged);
        self.context.finish().as_ref().try_into().expect("a SHA-256 digest has 32 bytes")
    }

    fn field(&mut self, kind: u8, bytes: &[u8]) {
        self.staged.push(kind);
        self.staged.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
        if self.staged.len() + bytes.len() + HEADER_BYTES <= STAGED_BYTES_MAX {
            self.staged.extend_from_slice(bytes);
        } else {
            self.context.update(&self.staged);
            self.context.update(bytes);
            self.staged.clear();
        }
    }
}
