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

/// Sorts handshakes in the order in which they are dropped: by progress, then by boot time and arrival.
type SlotKey = (Progress, u64, u64);

/// The handshakes in progress.
pub(super) struct HandshakeSlots {
    max: usize,
    state: Mutex<SlotTable>,
}

#[derive(Default)]
struct SlotTable {
    taken: BTreeMap<SlotKey, Arc<Notify>>,
    arrivals: u64,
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
        HandshakeSlots { max, state: Mutex::default() }
    }

    pub(super) fn is_more_than_half_full(&self) -> bool {
        self.state.lock().taken.len() > self.max.div_ceil(2)
    }

    /// Returns `None` if every slot has a recent handshake that has started. `now` is boot time.
    pub(super) fn acquire(&self, now: u64) -> Option<HandshakeSlot<'_>> {
        let mut state = self.state.lock();
        if state.taken.len() >= self.max {
            let first = state.taken.first_entry()?;
            let (progress, since, _) = *first.key();
            if progress == Progress::Started && now < since + PROTECTED_MS {
                return None;
            }
            first.remove().notify_one();
        }
        state.arrivals += 1;
        let (key, dropped) = ((Progress::Idle, now, state.arrivals), Arc::<Notify>::default());
        state.taken.insert(key, dropped.clone());
        Some(HandshakeSlot { slots: self, key, dropped })
    }
}

impl HandshakeSlot<'_> {
    pub(super) fn has_started(&self) -> bool {
        self.key.0 == Progress::Started
    }

    /// Records that the node is processing the peer's `ClientHello`.
    pub(super) fn start(&mut self) {
        let mut state = self.slots.state.lock();
        let kept = state.taken.remove(&self.key);
        self.key.0 = Progress::Started;
        state.taken.extend(kept.map(|dropped| (self.key, dropped)));
    }
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.slots.state.lock().taken.remove(&self.key);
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
        let [mut slow, idle, mut second] = [0, 1, 2].map(|now| slots.acquire(now).expect("a free slot"));
        slow.start();
        let mut third = slots.acquire(20_000).expect("an idle slot");
        assert_eq!([&slow, &idle, &second].map(is_dropped), [false, true, false]);
        second.start();
        third.start();
        assert!(slots.acquire(PROTECTED_MS - 1).is_none());
        assert!(slots.acquire(PROTECTED_MS).is_some());
        assert_eq!([&slow, &second, &third].map(is_dropped), [true, false, false]);
        drop((slow, idle, second, third));
        assert!(slots.state.lock().taken.is_empty());
    }
}
