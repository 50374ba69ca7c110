//! Wakes many connections in rounds, so that a mass disconnect or a message to all clients cannot stall the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use std::vec;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::ConnectionEntry;
use crate::overload;

/// The most connections that a round wakes, per worker thread.
pub(crate) const WAKEUPS_PER_ROUND: usize = 128;
/// A connection that closes takes as much of a round as this many others, because it causes that much more work.
const CLOSING_WEIGHT: usize = 4;
/// The connections that one message wakes at once. Any further ones wait for a round.
pub(crate) const IMMEDIATE_WAKEUPS_MAX: usize = 1_024;
/// How long a round waits for other ready tasks. A node that is always behind must still make progress.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);
/// The same for a round that only closes connections, which reduces the load.
const CLOSING_CATCH_UP_TIME: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The connections that wait to be woken.
///
/// A round begins only when every task of the previous one has run, and the runtime has polled its sockets. One round
/// is therefore the most that can be ahead of a live client's packet. A waiting connection still runs when its own
/// socket or timer wakes it.
pub(crate) struct WakeQueue {
    state: Mutex<QueueState>,
    /// The runtime of the connections. Sweeps run on another.
    runtime: Option<Handle>,
}

#[derive(Default)]
struct QueueState {
    /// The connections of all requests that fit into a round. They get half of each round.
    small: VecDeque<Arc<ConnectionEntry>>,
    /// Larger requests, which take turns.
    large: VecDeque<vec::IntoIter<Arc<ConnectionEntry>>>,
    /// Whether a task runs the rounds.
    is_running: bool,
}

/// Wakes the recipients of a message. Those beyond [`IMMEDIATE_WAKEUPS_MAX`] are queued when it is dropped.
pub(crate) struct WakeBatch<'a> {
    queue: &'a Arc<WakeQueue>,
    immediate: usize,
    deferred: Vec<Arc<ConnectionEntry>>,
}

/// A waker that queues its connection.
struct QueuingWaker {
    queue: Arc<WakeQueue>,
    entry: Arc<ConnectionEntry>,
}

impl WakeQueue {
    /// Must be called within the runtime of the connections. Without one, they are woken at once.
    pub(crate) fn new() -> Arc<WakeQueue> {
        Arc::new(WakeQueue { state: Mutex::default(), runtime: Handle::try_current().ok() })
    }

    /// Wakes the connections in the following rounds.
    pub(crate) fn push(self: &Arc<Self>, entries: Vec<Arc<ConnectionEntry>>) {
        if entries.is_empty() {
            return;
        }
        let Some(runtime) = &self.runtime else {
            return entries.iter().for_each(|entry| entry.gate.wake());
        };
        let mut state = self.state.lock();
        if entries.len() <= WAKEUPS_PER_ROUND {
            state.small.extend(entries);
        } else {
            state.large.push_back(entries.into_iter());
        }
        if !std::mem::replace(&mut state.is_running, true) {
            drop(state);
            runtime.spawn(self.clone().run_rounds(runtime.metrics().num_workers() * WAKEUPS_PER_ROUND));
        }
    }

    #[inline]
    pub(crate) fn batch<'a>(self: &'a Arc<Self>) -> WakeBatch<'a> {
        WakeBatch { queue: self, immediate: 0, deferred: Vec::new() }
    }

    /// Returns a waker for a timer that may fire for a whole fleet at once.
    pub(crate) fn waker(self: &Arc<Self>, entry: &Arc<ConnectionEntry>) -> Waker {
        Arc::new(QueuingWaker { queue: self.clone(), entry: entry.clone() }).into()
    }

    async fn run_rounds(self: Arc<Self>, size: usize) {
        while let Some(round) = self.take_round(size) {
            for entry in &round {
                entry.gate.wake_for_turn();
            }
            tokio::task::yield_now().await;
            // A task that yields can overtake ready tasks. A round also causes further work, such as its clients'
            // responses, which must not pile up.
            let is_closing = round.iter().all(|entry| !entry.gate.is_open());
            let end = Instant::now() + if is_closing { CLOSING_CATCH_UP_TIME } else { CATCH_UP_TIME };
            while round.iter().any(|entry| entry.gate.has_turn())
                || (overload::is_behind() && Instant::now() < end)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn take_round(&self, size: usize) -> Option<Vec<Arc<ConnectionEntry>>> {
        let mut state = self.state.lock();
        let mut round = Vec::new();
        let mut used = 0;
        let mut fill = |entries: &mut dyn Iterator<Item = Arc<ConnectionEntry>>, until: usize| {
            while used < until
                && let Some(entry) = entries.next()
            {
                used += if entry.gate.is_open() { 1 } else { CLOSING_WEIGHT };
                round.push(entry);
            }
        };
        fill(&mut std::iter::from_fn(|| state.small.pop_front()), size / 2);
        if let Some(mut request) = state.large.pop_front() {
            fill(&mut request, size);
            if request.len() > 0 {
                state.large.push_back(request);
            }
        }
        state.is_running = !round.is_empty();
        state.is_running.then_some(round)
    }
}

impl WakeBatch<'_> {
    #[inline]
    pub(crate) fn wake(&mut self, entry: &Arc<ConnectionEntry>) {
        if self.immediate < IMMEDIATE_WAKEUPS_MAX {
            self.immediate += 1;
            entry.gate.wake();
        } else {
            self.deferred.push(entry.clone());
        }
    }
}

impl Drop for WakeBatch<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.deferred.is_empty() {
            self.queue.push(std::mem::take(&mut self.deferred));
        }
    }
}

impl Wake for QueuingWaker {
    fn wake(self: Arc<Self>) {
        self.queue.push(vec![self.entry.clone()]);
    }
}
