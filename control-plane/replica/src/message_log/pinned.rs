//! Past states of the message log that are kept for a limited time, for reads of several pages.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The maximum number of past states that a replica keeps for subscriptions with several pages of retained
/// messages. Beyond it, later pages are read from the current state.
///
/// Each prevents RocksDB from discarding overwritten rows.
const PINNED_MAX: usize = 64; // limit: storage
/// How long a state is kept after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a state is kept at most.
const LIFETIME_MAX: Duration = Duration::from_secs(120);

struct PinnedState<T> {
    state: T,
    used: Instant,
    end: Instant,
}

/// The states by applied index.
pub(super) struct PinnedStates<T>(Mutex<BTreeMap<u64, PinnedState<T>>>);

impl<T> Default for PinnedStates<T> {
    fn default() -> Self {
        PinnedStates(Mutex::default())
    }
}

impl<T: Clone + Send + 'static> PinnedStates<T> {
    /// Returns the state at this index, if it is still kept.
    pub(super) fn get(&self, now: Instant, index: u64) -> Option<T> {
        let mut states = self.0.lock();
        let pinned = states.get_mut(&index)?;
        pinned.used = now;
        Some(pinned.state.clone())
    }

    /// Keeps a state. At the limit, it replaces the state that was used least recently, and returns `true`.
    pub(super) fn pin(self: &Arc<Self>, now: Instant, index: u64, state: T) -> bool {
        let mut states = self.0.lock();
        let pinned = states.entry(index).or_insert_with(|| {
            tokio::spawn(Self::expire(Arc::downgrade(self), index));
            PinnedState { state, used: now, end: now + LIFETIME_MAX }
        });
        pinned.used = now;
        let oldest = states.iter().min_by_key(|(_, pinned)| pinned.used).map(|(index, _)| *index);
        oldest.filter(|_| states.len() > PINNED_MAX).and_then(|oldest| states.remove(&oldest)).is_some()
    }

    /// Releases a state if it has expired. Otherwise returns when it will.
    fn handle_timeout(&self, now: Instant, index: u64) -> Option<Instant> {
        let mut states = self.0.lock();
        let due = states.get(&index).map(|pinned| pinned.end.min(pinned.used + IDLE_TIMEOUT))?;
        if due <= now {
            states.remove(&index);
        }
        (due > now).then_some(due)
    }

    /// The reference is weak, so that the store can close at any time.
    async fn expire(states: Weak<Self>, index: u64) {
        while let Some(due) = states.upgrade().and_then(|states| states.handle_timeout(Instant::now(), index))
        {
            sleep_until(due).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_least_recently_used_state_is_replaced_at_the_limit() {
        let pinned = Arc::new(PinnedStates::default());
        let start = Instant::now();
        for index in 0..PINNED_MAX as u64 {
            assert!(!pinned.pin(start + Duration::from_millis(index), index, index));
        }
        let now = start + Duration::from_secs(1);
        assert_eq!(pinned.get(now, 0), Some(0));
        assert!(pinned.pin(now, 100, 100));
        assert_eq!([0, 1, 2, 100].map(|index| pinned.get(now, index)), [Some(0), None, Some(2), Some(100)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_state_expires_when_it_is_idle_or_too_old() {
        let pinned = Arc::new(PinnedStates::default());
        let start = Instant::now();
        pinned.pin(start, 1, "idle");
        pinned.pin(start, 2, "used");
        for age in (0..=LIFETIME_MAX.as_secs()).map(Duration::from_secs) {
            assert_eq!(pinned.handle_timeout(start + age, 1).is_some(), age < IDLE_TIMEOUT);
            pinned.handle_timeout(start + age, 2);
            assert_eq!(pinned.get(start + age, 2).is_some(), age < LIFETIME_MAX);
        }
        assert_eq!(pinned.get(start, 1), None);
    }
}
