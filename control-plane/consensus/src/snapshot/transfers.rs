//! Bookkeeping of a group's snapshot transfers.
use std::collections::HashMap;

use parking_lot::Mutex;

/// Counts of a replica's snapshot transfers since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferCounts {
    /// Snapshots that a follower accepted from this replica.
    pub sent: u64,
    /// Snapshots that this replica received completely.
    pub received: u64,
    /// Transfers in either direction that started but did not complete.
    pub failed: u64,
    /// Snapshots that this replica refused for lack of disk space.
    pub refused: u64,
    /// Bytes sent, including those of incomplete transfers.
    pub sent_bytes: u64,
    /// Bytes received, including those of incomplete transfers.
    pub received_bytes: u64,
}

/// The snapshot transfers of one group.
#[derive(Default)]
pub(crate) struct SnapshotTransfers {
    counts: Mutex<TransferCounts>,
    /// The index of the snapshot that each follower is receiving, or last received.
    indexes: Mutex<HashMap<u64, u64>>,
}

impl SnapshotTransfers {
    pub(crate) fn counts(&self) -> TransferCounts {
        *self.counts.lock()
    }

    pub(crate) fn count(&self, update: impl FnOnce(&mut TransferCounts)) {
        update(&mut self.counts.lock());
    }

    /// Returns the index of the snapshot that `node` is receiving, or last received.
    pub(crate) fn index_sent_to(&self, node: u64) -> Option<u64> {
        self.indexes.lock().get(&node).copied()
    }

    /// Records the start of a transfer. It counts as failed unless [`OutgoingTransfer::complete`] is called.
    pub(crate) fn start(&self, node: u64, index: u64) -> OutgoingTransfer<'_> {
        self.indexes.lock().insert(node, index);
        OutgoingTransfer { transfers: self, node, index, is_complete: false }
    }
}

/// A snapshot that is being sent.
pub(crate) struct OutgoingTransfer<'a> {
    transfers: &'a SnapshotTransfers,
    node: u64,
    index: u64,
    is_complete: bool,
}

impl OutgoingTransfer<'_> {
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for OutgoingTransfer<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            self.transfers.count(|counts| counts.sent += 1);
        } else {
            self.transfers.count(|counts| counts.failed += 1);
            // A later transfer to the same follower may have started already.
            self.transfers.indexes.lock().retain(|node, index| (*node, *index) != (self.node, self.index));
        }
    }
}
