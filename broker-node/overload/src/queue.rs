//! A queue of clients that give up after an unknown time.

use std::collections::BTreeMap;

/// The longest wait in one queue. It is below the usual connect timeout of 10 s. A shorter wait would only
/// cause more retries, and a waiting client costs no CPU time.
pub const WAIT_MAX_MS: u64 = 8_000;
/// The maximum number of clients in one queue.
pub const WAITING_MAX: usize = 16_384;
/// A wait of this length shows overload.
const OVERLOAD_WAIT_MS: u64 = 5_000;
/// So does a client that gives up after at least this long. An earlier one may be a health check.
pub(crate) const PATIENCE_MIN_MS: u64 = 500;
/// How long overload is assumed after a client gave up.
const OVERLOAD_MS: u64 = 5_000;

/// Serves the oldest client first, but the newest under overload: the oldest would time out while it is served.
#[derive(Debug)]
pub(crate) struct WaitQueue<T> {
    /// By order of arrival, with the time of arrival.
    waiting: BTreeMap<u64, (u64, T)>,
    arrivals: u64,
    overloaded_until: u64,
}

impl<T> WaitQueue<T> {
    pub(crate) fn new() -> WaitQueue<T> {
        WaitQueue { waiting: BTreeMap::new(), arrivals: 0, overloaded_until: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number for [`WaitQueue::leave`].
    pub(crate) fn push(&mut self, now: u64, client: T) -> u64 {
        self.arrivals += 1;
        self.waiting.insert(self.arrivals, (now, client));
        self.arrivals
    }

    /// Removes a client that gave up, and returns whether it timed out in the queue.
    pub(crate) fn leave(&mut self, now: u64, number: u64) -> bool {
        let Some((since, _)) = self.waiting.remove(&number) else { return false };
        let has_timed_out = since + PATIENCE_MIN_MS <= now;
        if has_timed_out {
            self.overloaded_until = now + OVERLOAD_MS;
        }
        has_timed_out
    }

    /// Removes the client to serve next.
    pub(crate) fn pop(&mut self, now: u64) -> Option<T> {
        let is_overloaded = now < self.overloaded_until || self.oldest()? + OVERLOAD_WAIT_MS <= now;
        let (_, (_, client)) =
            if is_overloaded { self.waiting.pop_last() } else { self.waiting.pop_first() }?;
        Some(client)
    }

    /// Removes a client that exceeds a limit of the queue.
    pub(crate) fn pop_excess(&mut self, now: u64) -> Option<T> {
        if self.len() <= WAITING_MAX && now < self.oldest()? + WAIT_MAX_MS {
            return None;
        }
        self.waiting.pop_first().map(|(_, (_, client))| client)
    }

    fn oldest(&self) -> Option<u64> {
        self.waiting.first_key_value().map(|(_, (since, _))| *since)
    }
}
