//! Enforces `handshakes_max`. At the limit, the least advanced handshake makes room for a new one, so that idle
//! sockets cannot keep devices out.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// For this many milliseconds, a handshake that has started does not make room for a peer that has sent nothing.
const PROTECTED_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// The node has not begun to process a `ClientHello`.
    Idle,
    Started,
}

/// Sorts handshakes in the order in which they are dropped: by progress, then by arrival. The last field is the boot time.
type SlotKey = (Progress, u64, u64);

/// The handshakes in progress.
pub(super) struct HandshakeSlots {
    max: usize,
    taken: Mutex<BTreeMap<SlotKey, Arc<Notify>>>,
}

/// The slot of one handshake, which is freed on drop.
pub(super) struct HandshakeSlot<'a> {
    slots: &'a HandshakeSlots,
    key: SlotKey,
    /// Notified when the slot is given to another handshake.
    pub(super) dropped: Arc<Notify>,
}

impl HandshakeSlots {
    pub(super) fn new(max: usize) -> HandshakeSlots {
        HandshakeSlots { max, taken: Mutex::default() }
    }

    pub(super) fn is_more_than_half_full(&self) -> bool {
        self.taken.lock().len() > self.max.div_ceil(2)
    }

    /// Returns `None` if every slot has a later arrival, or a recent handshake that has started. `now` is boot time.
    /// `arrival` numbers the connections as they were accepted, because their tasks run in any order.
    pub(super) fn acquire(&self, now: u64, arrival: u64) -> Option<HandshakeSlot<'_>> {
        let mut taken = self.taken.lock();
        if taken.len() >= self.max {
            let first = taken.first_entry()?;
            let is_protected = match *first.key() {
                (Progress::Idle, other, _) => arrival < other,
                (Progress::Started, _, since) => now < since + PROTECTED_MS,
            };
            if is_protected {
                return None;
            }
            first.remove().notify_one();
        }
        let key = (Progress::Idle, arrival, now);
        let dropped = Arc::<Notify>::default();
        taken.insert(key, dropped.clone());
        Some(HandshakeSlot { slots: self, key, dropped })
    }
}

impl HandshakeSlot<'_> {
    pub(super) fn has_started(&self) -> bool {
        self.key.0 == Progress::Started
    }

    /// Records that the node is processing the peer's `ClientHello`.
    pub(super) fn start(&mut self) {
        let mut taken = self.slots.taken.lock();
        let kept = taken.remove(&self.key);
        self.key.0 = Progress::Started;
        taken.extend(kept.map(|dropped| (self.key, dropped)));
    }
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.slots.taken.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn is_dropped(slot: &HandshakeSlot<'_>) -> bool {
        slot.dropped.notified().now_or_never().is_some()
    }

    #[test]
    fn idle_handshakes_are_dropped_first_and_started_ones_only_when_they_are_old() {
        let slots = HandshakeSlots::new(3);
        let [mut slow, idle, mut second] = [0, 1, 2].map(|now| slots.acquire(now, now).expect("a free slot"));
        slow.start();
        let mut third = slots.acquire(20_000, 3).expect("an idle slot");
        assert_eq!([&slow, &idle, &second].map(is_dropped), [false, true, false]);
        second.start();
        third.start();
        assert!(slots.acquire(PROTECTED_MS - 1, 4).is_none());
        assert!(slots.acquire(PROTECTED_MS, 5).is_some());
        assert_eq!([&slow, &second, &third].map(is_dropped), [true, false, false]);
        drop((slow, idle, second, third));
        assert!(slots.taken.lock().is_empty());
    }

    #[test]
    fn a_connection_never_makes_room_for_an_earlier_one() {
        let slots = HandshakeSlots::new(2);
        let device = slots.acquire(0, 50).expect("a free slot");
        let _earlier: Vec<_> = (0..50).rev().chain(0..50).map(|arrival| slots.acquire(1, arrival)).collect();
        assert!(!is_dropped(&device));
    }
}
