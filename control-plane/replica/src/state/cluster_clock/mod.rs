//! Cluster time on this replica: the driver of [`ClusterTime`].
//!
//! `exchange` queries the other voters' clocks, `checkpoint` carries the time across restarts, and `skew`
//! reports wrong clocks.

mod checkpoint;
mod exchange;
mod skew;

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::Millis;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_state::cluster::time::{ClusterTime, ClusterTimeCheckpoint, LocalClocks, PeerClockReading};

use crate::blocking::run_blocking;
use crate::clock::Clock;
use crate::error::Error;
use crate::state::data::DataDirectory;
pub use exchange::run;

/// The source of cluster time for a replica's decisions. Clones share their state.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    local: Clock,
    state: Arc<Mutex<ClusterClockState>>,
    /// Held while a checkpoint is taken and written, so that an older one never replaces a newer one.
    saving: Arc<Mutex<()>>,
}

#[derive(Debug)]
struct ClusterClockState {
    time: ClusterTime,
    /// The readings of the last round, by node.
    peers: Vec<(u64, PeerClockReading)>,
}

impl ClusterClock {
    /// Continues from the checkpoint in the data directory.
    pub fn open(local: Clock, data: &DataDirectory) -> ClusterClock {
        ClusterClock::new(local, checkpoint::load(data))
    }

    pub fn new(local: Clock, checkpoint: Option<ClusterTimeCheckpoint>) -> ClusterClock {
        let state = ClusterClockState { time: ClusterTime::new(read(&local), checkpoint), peers: Vec::new() };
        ClusterClock { local, state: Arc::new(Mutex::new(state)), saving: Arc::default() }
    }

    /// The time for checking and issuing validity periods.
    pub fn now(&self) -> Millis {
        self.with(|time, local| time.now(local))
    }

    /// The timestamp for commands and log entries, and for comparisons with their stored timestamps.
    pub fn stamp(&self) -> Millis {
        self.with(|time, local| time.stamp(local))
    }

    /// The same as `stamp`, or `None` if the time is not verified.
    pub(crate) fn verified(&self) -> Option<Millis> {
        self.with(|time, local| time.is_verified().then(|| time.stamp(local)))
    }

    /// See [`ClusterTime::is_confirmed`].
    pub fn is_confirmed(&self) -> bool {
        self.state.lock().time.is_confirmed()
    }

    /// Milliseconds by which the wall clock is ahead of cluster time; 0 if that is unknown.
    pub fn skew(&self) -> i64 {
        self.with(|time, local| time.skew(local.wall, local.monotonic)).unwrap_or(0)
    }

    /// Accepts the local wall clock as correct.
    pub fn accept(&self) {
        self.with(ClusterTime::accept);
    }

    /// Stores the time in the data directory, if it is verified.
    #[boxed]
    pub async fn save(&self, data: &DataDirectory) -> Result<(), Error> {
        let clock = self.clone();
        let data = data.clone();
        run_blocking(move || {
            let _saving = clock.saving.lock();
            let current = clock.with(|time, local| time.checkpoint(local));
            current.map_or(Ok(()), |current| checkpoint::store(&data, current))
        })
        .await
    }

    /// Milliseconds since boot, including suspend.
    pub fn tick(&self) -> u64 {
        self.local.tick()
    }

    /// The machine's own clocks, which may be wrong.
    pub fn local(&self) -> &Clock {
        &self.local
    }

    /// Whether the last round confirmed the time, all `other_voters` responded, and no clock is skewed.
    fn is_steady(&self, other_voters: impl Iterator<Item = u64>) -> bool {
        let local = read(&self.local);
        let state = self.state.lock();
        let agrees = |wall, monotonic| {
            state.time.skew(wall, monotonic).is_some_and(|skew| skew.unsigned_abs() <= SKEW_TOLERANCE_MS)
        };
        state.time.is_confirmed()
            && other_voters.eq(state.peers.iter().map(|(node, _)| *node))
            && agrees(local.wall, local.monotonic)
            && state.peers.iter().all(|(_, peer)| agrees(peer.wall, peer.monotonic))
    }

    fn with<T>(&self, call: impl FnOnce(&mut ClusterTime, LocalClocks) -> T) -> T {
        call(&mut self.state.lock().time, read(&self.local))
    }
}

fn read(clock: &Clock) -> LocalClocks {
    LocalClocks { wall: clock.now(), monotonic: clock.tick() }
}

#[cfg(test)]
mod tests {
    use revoq_state::cluster::time::VoterMembership;

    use super::*;

    /// Returns the clock of one of three voters, after a round in which peers were ahead by these milliseconds.
    fn after_round(skews: &[(u64, u64)]) -> ClusterClock {
        let clock = ClusterClock::new(Clock::system(), None);
        let LocalClocks { wall, monotonic } = read(&clock.local);
        let reading = |skew| PeerClockReading { wall: Millis(wall.0 + skew), verified: None, monotonic };
        let peers: Vec<_> = skews.iter().map(|&(node, skew)| (node, reading(skew))).collect();
        let readings: Vec<_> = peers.iter().map(|(_, reading)| *reading).collect();
        let voters = VoterMembership { count: 3, includes_self: true };
        clock.with(|time, local| time.update(local, voters, &readings));
        clock.state.lock().peers = peers;
        clock
    }

    #[test]
    fn clocks_are_steady_only_while_every_voter_agrees() {
        let is_steady = |clock: &ClusterClock| clock.is_steady([2, 3].into_iter());
        assert!(!is_steady(&after_round(&[(2, 0)])), "a voter did not respond");
        assert!(!is_steady(&after_round(&[(2, 0), (3, 60_000)])), "a peer's clock is skewed");
        let clock = after_round(&[(2, 0), (3, 0)]);
        assert!(is_steady(&clock));
        assert!(!clock.is_steady([2, 4].into_iter()), "the voters have changed");
        clock.local.shift(60_000);
        assert!(!is_steady(&clock), "this replica's clock has jumped");
    }
}
