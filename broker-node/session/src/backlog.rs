//! The memory used by the outbound queues of all connected clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering};

use revoq_mqtt::EncodedPublish;

use crate::{Message, MonotonicMillis};

/// The memory that a message needs in addition to its topic, properties and payload, in bytes.
const MESSAGE_OVERHEAD: usize = size_of::<Message>() + size_of::<EncodedPublish>() + 64;
/// The memory that one queue slot needs, in bytes, including spare capacity.
const SLOT_SIZE: usize = 64;
/// The change in a client's in-flight memory, in bytes, at which the shared count is updated.
const UNREPORTED_BYTES_MAX: usize = 4096;
/// How long deliveries wait for memory, in milliseconds. Clients that free none in this time have stalled, so
/// deliveries continue, and the limit disconnects the clients that hold the most.
const SHORTAGE_MS_MAX: u64 = 30_000; // limit: outbound

/// Counts the memory of the messages that are queued or in flight for connected clients. A message for
/// several clients counts once. Clones share the count.
///
/// Sessions only update the count. The driver decides which clients to disconnect when the limit is exceeded.
#[derive(Clone, Debug)]
pub struct QueuedMemoryTracker(Arc<QueuedMemoryCounter>);

#[derive(Debug, Default)]
struct QueuedMemoryCounter {
    /// Signed, because one thread may release a message before another has finished charging it.
    bytes: AtomicIsize,
    bytes_max: usize,
    /// The part of `bytes` that is in write buffers.
    unwritten: AtomicIsize,
    write_shortage: Shortage,
}

/// The time at which deliveries stop waiting for memory, or 0 if there was enough at the last check.
#[derive(Debug, Default)]
struct Shortage(AtomicU64);

impl Shortage {
    fn admits(&self, now: MonotonicMillis, is_short: bool) -> bool {
        let end = self.0.load(Ordering::Relaxed);
        if is_short == (end == 0) {
            self.0.store(if is_short { (now + SHORTAGE_MS_MAX).0 } else { 0 }, Ordering::Relaxed);
        }
        !is_short || (end != 0 && now.0 >= end)
    }
}

impl QueuedMemoryTracker {
    /// Creates an empty backlog with a limit in bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> QueuedMemoryTracker {
        QueuedMemoryTracker(Arc::new(QueuedMemoryCounter { bytes_max, ..Default::default() }))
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

    /// Whether three quarters of the limit are in use.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.bytes() >= self.bytes_max() / 4 * 3
    }

    /// Whether a large message may be copied to a write buffer. Until then, its subscribers share one copy.
    pub(crate) fn admits_large_write(&self, now: MonotonicMillis) -> bool {
        let is_short = self.0.unwritten.load(Ordering::Relaxed) >= (self.bytes_max() / 2).cast_signed();
        self.0.write_shortage.admits(now, is_short)
    }

    /// Counts a client's write buffers, whose size in bytes has changed.
    pub fn resize_unwritten(&self, before: usize, after: usize) {
        self.0.unwritten.fetch_add(after.cast_signed() - before.cast_signed(), Ordering::Relaxed);
        self.resize(before, after);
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

    /// Counts memory outside of queues, whose size in bytes has changed.
    pub fn resize(&self, before: usize, after: usize) {
        self.0.bytes.fetch_add(after.cast_signed() - before.cast_signed(), Ordering::Relaxed);
    }

    /// The memory of a queue of `messages` with a total size of `bytes`, if no other queue holds them.
    #[must_use]
    #[inline]
    pub fn unshared_cost(messages: usize, bytes: usize) -> usize {
        bytes + messages * (MESSAGE_OVERHEAD + SLOT_SIZE)
    }
}

/// The memory of one client's in-flight messages, or of those that are read ahead for it. The owner releases
/// every message that it has charged.
#[derive(Debug, Default)]
pub struct HeldMemory {
    tracker: Option<QueuedMemoryTracker>,
    bytes: usize,
    /// The change that the tracker lacks. Batching keeps threads from contending for it on every message.
    unreported: isize,
}

impl HeldMemory {
    /// Creates an empty count that is part of `tracker`.
    #[must_use]
    pub fn new(tracker: &QueuedMemoryTracker) -> HeldMemory {
        HeldMemory { tracker: Some(tracker.clone()), bytes: 0, unreported: 0 }
    }

    /// The memory in bytes, as if no other client shared the messages.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether another message may be sent. A client may hold as much as remains free of three quarters of the
    /// limit, so it always leaves room for others. One message is always allowed, so that a client waits only
    /// for its own acknowledgements.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.bytes < UNREPORTED_BYTES_MAX
            || self.tracker.as_ref().is_none_or(|all| self.bytes + all.bytes() < all.bytes_max() / 4 * 3)
    }

    /// Counts a message.
    #[inline]
    pub fn charge(&mut self, message: &Message) {
        self.bytes += QueuedMemoryTracker::unshared_cost(1, message.size());
        self.report(cost(message, message.enter_queue()));
    }

    /// Reverts one [`charge`](HeldMemory::charge).
    #[inline]
    pub fn release(&mut self, message: &Message) {
        self.bytes -= QueuedMemoryTracker::unshared_cost(1, message.size());
        self.report(-cost(message, message.leave_queue()));
    }

    #[inline]
    fn report(&mut self, change: isize) {
        self.unreported += change;
        let allowed = if self.bytes == 0 { 0 } else { UNREPORTED_BYTES_MAX };
        if self.unreported.unsigned_abs() > allowed
            && let Some(tracker) = &self.tracker
        {
            tracker.0.bytes.fetch_add(std::mem::take(&mut self.unreported), Ordering::Relaxed);
        }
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
    // The encoded packet copies the topic and properties, and shares the payload.
    let size = 2 * message.size() - message.payload().len();
    let bytes = if is_only_queue { QueuedMemoryTracker::unshared_cost(1, size) } else { SLOT_SIZE };
    bytes.cast_signed()
}
