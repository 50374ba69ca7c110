//! Chooses the state from which a new subscription's retained messages are read.
//!
//! The first page comes from a state that includes every acknowledged message. Later pages come from the
//! same state, so that a message that is replaced meanwhile is still part of the subscription's snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use revoq_consensus::{Group, StateReader};

use super::pinned::PinnedStates;
use crate::error::Error;

/// The states that are kept for later pages, and the read barrier that first pages share.
#[derive(Default)]
pub(super) struct RetainedSnapshots {
    pub(super) pinned: Arc<PinnedStates<Arc<StateReader>>>,
    /// The number of read barriers that have started.
    started: AtomicU64,
    /// Locked during a read barrier. Holds the number of the last one that finished, and its error.
    finished: tokio::sync::Mutex<(u64, Option<String>)>,
}

impl RetainedSnapshots {
    /// Waits until the local state includes every command that was acknowledged before this call. All calls
    /// that arrive during one read barrier share the next one.
    pub(super) async fn read_barrier(&self, group: &Group) -> Result<(), Error> {
        let arrived = self.started.load(Ordering::SeqCst);
        let mut finished = self.finished.lock().await;
        if finished.0 <= arrived {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            *finished = (number, group.read_barrier().await.err().map(|error| error.to_string()));
        }
        finished.1.clone().map_or(Ok(()), |why| Err(Error::Unavailable(why)))
    }
}
