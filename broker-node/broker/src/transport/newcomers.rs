//! The connections that have not asked for admission yet, or were rejected. They count towards no tenant, so on a full
//! node each new connection replaces one of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The newcomers, in the order in which they are replaced.
#[derive(Default)]
pub(super) struct Newcomers(Mutex<NewcomerQueue>);

#[derive(Default)]
struct NewcomerQueue {
    by_rank: BTreeMap<Rank, Arc<Newcomer>>,
    steps: u64,
}

/// Handshakes in progress come last, because a reconnect storm would otherwise interrupt them all.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_in_handshake: bool,
    /// Higher for a connection that made progress later. No entry has zero.
    step: u64,
}

pub(super) struct Newcomer {
    pub(super) peer: SocketAddr,
    /// Its memory, relative to that of a connection over TCP.
    pub(super) weight: usize,
    /// Changes only while the queue is locked.
    rank: Mutex<Rank>,
    /// Notified when the connection must close.
    pub(super) replaced: Notify,
    /// Notified when it has closed.
    pub(super) closed: Notify,
}

impl Newcomer {
    pub(super) fn new(peer: SocketAddr, weight: usize) -> Arc<Newcomer> {
        Arc::new(Newcomer {
            peer,
            weight,
            rank: Mutex::default(),
            replaced: Notify::new(),
            closed: Notify::new(),
        })
    }
}

impl Newcomers {
    pub(super) fn insert(&self, newcomer: Arc<Newcomer>) {
        self.0.lock().push(newcomer, false);
    }

    /// Records that a connection has started or finished its handshake.
    pub(super) fn advance(&self, newcomer: &Newcomer, is_in_handshake: bool) {
        let mut queue = self.0.lock();
        if let Some(newcomer) = queue.remove(newcomer) {
            queue.push(newcomer, is_in_handshake);
        }
    }

    /// Returns `false` if the connection has been replaced or removed before.
    pub(super) fn remove(&self, newcomer: &Newcomer) -> bool {
        self.0.lock().remove(newcomer).is_some()
    }

    /// Tells the first connection to close, and returns it.
    pub(super) fn replace_first(&self) -> Option<Arc<Newcomer>> {
        let (_, first) = self.0.lock().by_rank.pop_first()?;
        first.replaced.notify_one();
        Some(first)
    }
}

impl NewcomerQueue {
    fn push(&mut self, newcomer: Arc<Newcomer>, is_in_handshake: bool) {
        self.steps += 1;
        let rank = Rank { is_in_handshake, step: self.steps };
        *newcomer.rank.lock() = rank;
        self.by_rank.insert(rank, newcomer);
    }

    fn remove(&mut self, newcomer: &Newcomer) -> Option<Arc<Newcomer>> {
        self.by_rank.remove(&newcomer.rank.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_wait_is_replaced_first_and_a_handshake_last() {
        let newcomers = Newcomers::default();
        let all = [0, 1, 2, 3].map(|port| Newcomer::new(SocketAddr::from(([127, 0, 0, 1], port)), 1));
        for newcomer in &all {
            newcomers.insert(newcomer.clone());
        }
        newcomers.advance(&all[0], true);
        newcomers.advance(&all[1], false);
        assert!(newcomers.remove(&all[2]));
        let replaced = std::iter::from_fn(|| newcomers.replace_first()).map(|first| first.peer.port());
        assert_eq!(replaced.collect::<Vec<_>>(), [3, 1, 0]);
        assert!(!newcomers.remove(&all[0]));
    }
}
