//! Decides which followers are standbys, which receive small entries late and in batches.
//!
//! A commit waits only for the fastest followers, and a request costs about the same for one small entry as for
//! several. A wrong choice delays a commit, but cannot affect safety.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The followers of one group, as its leader has measured them.
pub(crate) struct Standbys {
    leader: u64,
    /// A standby relies only on followers that respond in less than this time.
    commit_timeout: Duration,
    /// The voters of each configuration. There are two during a change of the membership.
    voters: Vec<BTreeSet<u64>>,
    followers: BTreeMap<u64, Follower>,
}

struct Follower {
    /// A moving average for requests with entries.
    round_trip: Duration,
    is_standby: bool,
}

impl Standbys {
    pub(crate) fn new(leader: u64, replication_delay: Duration) -> Self {
        let commit_timeout = super::held::commit_timeout(replication_delay);
        Self { leader, commit_timeout, voters: Vec::new(), followers: BTreeMap::new() }
    }

    /// Starts afresh, for a new term or membership.
    pub(crate) fn reset(&mut self, voters: Vec<BTreeSet<u64>>) {
        self.voters = voters;
        self.followers.clear();
    }

    pub(super) fn record_round_trip(&mut self, node: u64, round_trip: Duration) {
        let follower = self.followers.entry(node).or_insert(Follower { round_trip, is_standby: false });
        follower.round_trip = (7 * follower.round_trip + round_trip) / 8;
    }

    /// Records that a commit was late while `standby` waited. No standby relies on the other followers until they
    /// have responded in time again.
    pub(super) fn record_late_commit(&mut self, standby: u64) {
        for (_, other) in self.followers.iter_mut().filter(|(node, _)| **node != standby) {
            other.round_trip = other.round_trip.max(self.commit_timeout);
        }
    }

    /// Makes a voter a standby if the leader and faster followers that are not standbys form a quorum, and otherwise
    /// ends that role. Returns whether it is one.
    pub(super) fn decide(&mut self, node: u64) -> bool {
        let Some(own) = self.followers.get(&node) else { return false };
        let limit = own.round_trip.min(self.commit_timeout);
        let is_faster = |other: &Follower| !other.is_standby && other.round_trip < limit;
        let counts =
            |voter: &&u64| **voter == self.leader || self.followers.get(voter).is_some_and(is_faster);
        let has_quorum = |voters: &BTreeSet<u64>| 2 * voters.iter().filter(counts).count() > voters.len();
        let is_voter = self.voters.iter().any(|voters| voters.contains(&node));
        let is_standby = is_voter && self.voters.iter().all(has_quorum);
        self.followers.entry(node).and_modify(|own| own.is_standby = is_standby);
        is_standby
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state of leader 1, whose followers 2, 3 and so on have these round trips in ms.
    fn measured(voters: &[&[u64]], round_trips: &[u64]) -> Standbys {
        let mut standbys = Standbys::new(1, Duration::from_millis(50));
        standbys.reset(voters.iter().map(|voters| voters.iter().copied().collect()).collect());
        for (node, ms) in (2..).zip(round_trips) {
            standbys.record_round_trip(node, Duration::from_millis(*ms));
        }
        standbys
    }

    fn chosen(standbys: &mut Standbys) -> Vec<u64> {
        (2..=5).filter(|node| standbys.decide(*node)).collect()
    }

    #[test]
    fn the_fastest_quorum_is_never_delayed() {
        for (voters, round_trips, expected) in [
            (&[&[1, 2, 3][..]][..], &[2, 1][..], &[2][..]),
            (&[&[1, 2, 3]], &[1, 1], &[]),
            (&[&[1, 2, 3]], &[5, 30], &[]),
            (&[&[1, 2, 3]], &[1], &[]),
            (&[&[1, 2]], &[2, 1], &[]),
            (&[&[1, 2, 3, 4, 5]], &[4, 1, 3, 2], &[2, 4]),
            (&[&[1, 2, 3], &[1, 3, 4]], &[1, 3, 2], &[3]),
            (&[&[2, 3, 4]], &[1, 2, 3], &[4]),
            (&[], &[1, 2], &[]),
        ] {
            assert_eq!(chosen(&mut measured(voters, round_trips)), expected, "{voters:?} {round_trips:?}");
        }
    }

    #[test]
    fn a_follower_becomes_a_standby_only_after_the_other_has_left_that_role() {
        let mut standbys = measured(&[&[1, 2, 3]], &[1, 2]);
        assert_eq!(chosen(&mut standbys), [3]);
        standbys.record_round_trip(2, Duration::from_millis(20));
        assert!(chosen(&mut standbys).is_empty());
        assert_eq!(chosen(&mut standbys), [2]);
    }

    #[test]
    fn a_silent_follower_delays_one_commit() {
        for round_trip in [2, 50] {
            let mut standbys = measured(&[&[1, 2, 3]], &[1, round_trip]);
            assert!(standbys.decide(3));
            standbys.record_late_commit(3);
            assert!(!standbys.decide(3));
        }
    }
}
