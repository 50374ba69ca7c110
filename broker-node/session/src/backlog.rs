//! The memory used by the outbound queues of all connected clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use crate::Message;

/// The memory that a message needs in addition to its topic, properties and payload, in bytes.
const MESSAGE_OVERHEAD: usize = size_of::<Message>() + 64;
/// The memory that one queue slot needs, in bytes, including spare capacity.
const SLOT_SIZE: usize = 64;

/// Counts the memory of the messages that are queued for connected clients. A message that is queued for
/// several clients counts once. Clones share the count.
///
/// Sessions only update the count. The driver decides which clients to disconnect when the limit is exceeded.
#[derive(Clone, Debug)]
pub struct QueuedMemoryTracker(Arc<QueuedMemoryCounter>);

#[derive(Debug)]
struct QueuedMemoryCounter {
    /// Signed, because one thread may release a message before another has finished charging it.
    bytes: AtomicIsize,
    bytes_max: usize,
}

impl QueuedMemoryTracker {
    /// Creates an empty backlog with a limit in bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> QueuedMemoryTracker {
        QueuedMemoryTracker(Arc::new(QueuedMemoryCounter { bytes: AtomicIsize::new(0), bytes_max }))
    }

    /// The memory in use, in bytes.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        usize::try_from(self.0.bytes.load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// The limit, in bytes.
    #[must_use]
    #[inline]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// Whether stored messages may be read ahead. They may use only half of the memory limit, because they
    /// can wait in the log instead.
    pub(crate) fn has_room_for_stored(&self) -> bool {
        self.bytes() < self.bytes_max() / 2
    }

    /// Counts a message that enters a queue.
    #[inline]
    pub fn charge(&self, message: &Message) {
        self.0.bytes.fetch_add(cost(message, message.enter_queue()), Ordering::Relaxed);
    }

    /// Reverts one [`charge`](QueuedMemoryTracker::charge).
    #[inline]
    pub fn release(&self, message: &Message) {
        self.0.bytes.fetch_sub(cost(message, message.leave_queue()), Ordering::Relaxed);
    }

    /// The memory of a queue of `messages` with a total size of `bytes`, if no other queue holds them.
    #[must_use]
    #[inline]
    pub fn unshared_cost(messages: usize, bytes: usize) -> usize {
        bytes + messages * (MESSAGE_OVERHEAD + SLOT_SIZE)
    }
}

/// Backlogs are compared as configuration, by their limits.
impl PartialEq for QueuedMemoryTracker {
    fn eq(&self, other: &QueuedMemoryTracker) -> bool {
        self.bytes_max() == other.bytes_max()
    }
}

impl Eq for QueuedMemoryTracker {}

#[inline]
fn cost(message: &Message, is_only_queue: bool) -> isize {
    let bytes = if is_only_queue { QueuedMemoryTracker::unshared_cost(1, message.size()) } else { SLOT_SIZE };
    bytes.cast_signed()
}
