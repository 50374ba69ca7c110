//! Chooses the state from which a new subscription's retained messages are read.
//!
//! The first page comes from a state that includes every acknowledged message. Later pages come from the
//! same state, so that a message that is replaced meanwhile is still part of the subscription's snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use revoq_consensus::{Group, StateReader};
use tokio::time::{Instant, sleep_until};

use super::MessageLog;
use crate::error::Error;

/// The maximum number of states that are kept. Each prevents RocksDB from discarding overwritten rows.
const PINNED_MAX: usize = 64;
/// How long a state is kept after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a state is kept at most.
const LIFETIME_MAX: Duration = Duration::from_secs(120);

/// The states that are kept for later pages, and the read barrier that first pages share.
#[derive(Default)]
pub(super) struct RetainedSnapshots {
    /// Keyed by applied index.
    pinned: Mutex<BTreeMap<u64, PinnedState>>,
    /// The number of read barriers that have started.
    started: AtomicU64,
    /// Locked during a read barrier. Holds the number of the last one that finished, and its error.
    finished: tokio::sync::Mutex<(u64, Option<String>)>,
}

struct PinnedState {
    reader: Arc<StateReader>,
    used: Instant,
}

impl RetainedSnapshots {
    /// Waits until the local state includes every command that was acknowledged before this call. All calls
    /// that arrive during one read barrier share the next one.
    pub(super) async fn read_barrier(&self, group: &Group<MessageLog>) -> Result<(), Error> {
        let arrived = self.started.load(Ordering::SeqCst);
        let mut finished = self.finished.lock().await;
        if finished.0 <= arrived {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            *finished = (number, group.read_barrier().await.err().map(|error| error.to_string()));
        }
        finished.1.clone().map_or(Ok(()), |why| Err(Error::Unavailable(why)))
    }

    /// Returns the state at this index, if it is still kept.
    pub(super) fn get(&self, index: u64) -> Option<Arc<StateReader>> {
        let mut pinned = self.pinned.lock();
        let state = pinned.get_mut(&index)?;
        state.used = Instant::now();
        Some(Arc::clone(&state.reader))
    }

    /// Keeps a state for later pages. At the limit, it replaces the state that was used least recently.
    pub(super) fn pin(self: &Arc<Self>, reader: Arc<StateReader>) {
        let (mut pinned, index) = (self.pinned.lock(), reader.applied());
        if pinned.insert(index, PinnedState { reader, used: Instant::now() }).is_none() {
            tokio::spawn(expire(Arc::downgrade(self), index));
        }
        if pinned.len() > PINNED_MAX
            && let Some(oldest) = pinned.iter().min_by_key(|(_, state)| state.used).map(|(index, _)| *index)
        {
            pinned.remove(&oldest);
        }
    }
}

/// Releases a state once it has expired. The reference is weak, so that the store can close at any time.
async fn expire(snapshots: Weak<RetainedSnapshots>, index: u64) {
    let (end, mut due) = (Instant::now() + LIFETIME_MAX, Instant::now() + IDLE_TIMEOUT);
    loop {
        sleep_until(due).await;
        let Some(snapshots) = snapshots.upgrade() else { return };
        let mut pinned = snapshots.pinned.lock();
        let Some(state) = pinned.get(&index) else { return };
        due = end.min(state.used + IDLE_TIMEOUT);
        if due <= Instant::now() {
            pinned.remove(&index);
            return;
        }
    }
}
