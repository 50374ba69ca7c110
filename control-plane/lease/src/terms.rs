//! The lease settings, current and past.
use std::iter;
use std::time::Duration;

use revoq_credentials::{LeaseGracePeriod, Settings};

use crate::{MonotonicTime, with_margin};

/// Maximum number of past settings kept individually. Older settings are merged by taking the longest lease
/// and the longest grace period.
const PAST_MAX: usize = 32;

/// The settings that bound a lease. Not related to Raft terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// How long a grant keeps a view fresh.
    pub lease: Duration,
    /// How long sessions may continue after the lease has expired.
    pub grace: LeaseGracePeriod,
}

impl From<&Settings> for LeaseTerms {
    fn from(settings: &Settings) -> LeaseTerms {
        LeaseTerms { lease: settings.lease, grace: settings.stale_grace }
    }
}

/// Superseded terms that a broker with an old view may still be using.
#[derive(Clone, Copy, Debug)]
struct PastLeaseTerms {
    terms: LeaseTerms,
    /// The revision that replaced these terms. A view at or after it no longer uses them.
    superseded: u64,
    /// When this replica applied that revision.
    at: MonotonicTime,
}

impl PastLeaseTerms {
    /// Returns whether no broker can still be serving under these terms. Never true if the grace period is
    /// unbounded.
    fn is_expired(&self, cutoff: MonotonicTime) -> bool {
        self.at < cutoff && self.terms.grace != LeaseGracePeriod::Never
    }
}

/// The current and past terms.
///
/// A broker uses the terms in its own view, which may be older than the leader's. The leader must therefore
/// assume the longest terms that the broker may have seen.
#[derive(Clone, Debug)]
pub(crate) struct LeaseTermsHistory {
    current: LeaseTerms,
    past: Vec<PastLeaseTerms>,
}

impl LeaseTermsHistory {
    pub(crate) fn new(current: LeaseTerms) -> LeaseTermsHistory {
        LeaseTermsHistory { current, past: Vec::new() }
    }

    pub(crate) fn current(&self) -> LeaseTerms {
        self.current
    }

    /// Records that `terms` apply from `revision`, which this replica applied at `now`.
    pub(crate) fn supersede(&mut self, now: MonotonicTime, revision: u64, terms: LeaseTerms) {
        self.prune(now);
        if terms == self.current {
            return;
        }
        self.past.push(PastLeaseTerms { terms: self.current, superseded: revision, at: now });
        self.current = terms;
        if self.past.len() > PAST_MAX {
            let oldest = self.past.remove(0);
            let next = &mut self.past[0];
            next.terms.lease = next.terms.lease.max(oldest.terms.lease);
            next.terms.grace = next.terms.grace.max(oldest.terms.grace);
        }
    }

    /// Returns the longest grace period that a broker may be using at `now`, if its view is at `acknowledged`
    /// or later.
    pub(crate) fn grace(&self, now: MonotonicTime, acknowledged: u64) -> LeaseGracePeriod {
        let cutoff = self.cutoff(now);
        let known =
            self.past.iter().filter(|past| past.superseded > acknowledged && !past.is_expired(cutoff));
        known.map(|past| past.terms.grace).fold(self.current.grace, LeaseGracePeriod::max)
    }

    /// Returns the longest grace period that a broker may be using if its view never passed `revision`.
    pub(crate) fn grace_until(&self, revision: u64) -> LeaseGracePeriod {
        // Terms apply from the revision that superseded their predecessor. After a replica has reread its history,
        // those revisions are not in order.
        let starts = iter::once(0).chain(self.past.iter().map(|past| past.superseded));
        let terms = self.past.iter().map(|past| past.terms).chain([self.current]);
        let known = starts.zip(terms).filter(|(start, _)| *start <= revision);
        known
            .map(|(_, terms)| terms.grace)
            .fold(LeaseGracePeriod::Bounded(Duration::ZERO), LeaseGracePeriod::max)
    }

    /// Returns the longest lease duration under which a broker may still be serving at `now`.
    pub(crate) fn lease_max(&self, now: MonotonicTime) -> Duration {
        let cutoff = self.cutoff(now);
        let known = self.past.iter().filter(|past| past.at >= cutoff);
        known.map(|past| past.terms.lease).fold(self.current.lease, Duration::max)
    }

    /// Returns a cutoff time. If terms were superseded before the cutoff, every lease granted under them has
    /// expired, and so has any bounded grace period.
    ///
    /// Such a lease was requested before [`PastLeaseTerms::at`], but the broker may have learned a different
    /// grace period since. The cutoff therefore combines the longest lease with the longest grace period.
    fn cutoff(&self, now: MonotonicTime) -> MonotonicTime {
        let mut longest = (self.current.lease, Duration::ZERO);
        for terms in self.past.iter().map(|past| past.terms).chain([self.current]) {
            longest.0 = longest.0.max(terms.lease);
            if let LeaseGracePeriod::Bounded(grace) = terms.grace {
                longest.1 = longest.1.max(grace);
            }
        }
        now.saturating_sub(with_margin(longest.0.saturating_add(longest.1)))
    }

    /// Drops the terms that no broker can still be using.
    fn prune(&mut self, now: MonotonicTime) {
        let cutoff = self.cutoff(now);
        self.past.retain(|past| !past.is_expired(cutoff));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn terms(lease: u32, grace: u32) -> LeaseTerms {
        LeaseTerms { lease: SECOND * lease, grace: LeaseGracePeriod::Bounded(SECOND * grace) }
    }

    #[test]
    fn the_longest_terms_that_a_view_may_use_apply() {
        let mut history = LeaseTermsHistory::new(terms(5, 300));
        history.supersede(SECOND, 10, terms(60, 1));
        history.supersede(SECOND * 2, 20, terms(5, 2));
        let now = SECOND * 2;
        assert_eq!(history.grace(now, 9), LeaseGracePeriod::Bounded(SECOND * 300));
        assert_eq!(history.grace(now, 10), LeaseGracePeriod::Bounded(SECOND * 2), "10 replaced the 300 s");
        assert_eq!(history.grace(now, 20), LeaseGracePeriod::Bounded(SECOND * 2));
        assert_eq!(history.lease_max(now), SECOND * 60);
        assert_eq!(history.past.len(), 2);
        history.supersede(SECOND * 400, 30, terms(5, 2));
        assert!(history.past.is_empty(), "every 60 s lease has expired");
    }

    #[test]
    fn past_terms_expire_without_another_change() {
        let mut history = LeaseTermsHistory::new(terms(5, 300));
        history.supersede(SECOND, 10, terms(5, 2));
        let cutoff = SECOND + with_margin(SECOND * 305);
        assert_eq!(history.grace(cutoff, 0), LeaseGracePeriod::Bounded(SECOND * 300));
        assert_eq!(history.grace(cutoff + SECOND, 0), LeaseGracePeriod::Bounded(SECOND * 2));
    }

    #[test]
    fn a_lease_is_remembered_as_long_as_any_grace_that_may_follow_it() {
        let mut history = LeaseTermsHistory::new(terms(60, 1));
        history.supersede(SECOND, 10, terms(5, 300));
        assert_eq!(history.lease_max(SECOND * 300), SECOND * 60, "the 300 s grace period still runs");
        assert_eq!(history.lease_max(SECOND * 400), SECOND * 5);
    }

    #[test]
    fn unbounded_grace_does_not_extend_a_past_lease() {
        let mut history =
            LeaseTermsHistory::new(LeaseTerms { lease: SECOND * 60, grace: LeaseGracePeriod::Never });
        history.supersede(SECOND, 10, terms(5, 10));
        assert_eq!(history.lease_max(SECOND * 70), SECOND * 60);
        assert_eq!(history.lease_max(SECOND * 100), SECOND * 5);
        assert_eq!(history.grace(SECOND * 100, 9), LeaseGracePeriod::Never);
    }

    #[test]
    fn unbounded_grace_applies_until_its_replacement_is_acknowledged() {
        let mut history =
            LeaseTermsHistory::new(LeaseTerms { lease: SECOND, grace: LeaseGracePeriod::Never });
        history.supersede(SECOND, 10, terms(1, 1));
        history.supersede(SECOND * 10_000, 20, terms(1, 2));
        assert_eq!(history.grace(SECOND * 20_000, 0), LeaseGracePeriod::Never);
        assert_eq!(history.grace(SECOND * 20_000, 10), LeaseGracePeriod::Bounded(SECOND * 2));
    }

    #[test]
    fn earlier_terms_count_if_they_are_learned_after_later_ones() {
        let mut history = LeaseTermsHistory::new(terms(5, 300));
        for revision in 1..=10 {
            history.supersede(SECOND, u64::from(100 + revision), terms(5, revision));
        }
        history.supersede(SECOND, 0, terms(5, 300));
        history.supersede(SECOND, 10, LeaseTerms { lease: SECOND, grace: LeaseGracePeriod::Never });
        history.supersede(SECOND, 20, terms(5, 10));
        assert_eq!(history.grace_until(9), LeaseGracePeriod::Bounded(SECOND * 300));
        assert_eq!(history.grace_until(10), LeaseGracePeriod::Never);
    }

    #[test]
    fn the_history_is_bounded_and_stays_conservative() {
        let mut history = LeaseTermsHistory::new(terms(1, 1_000_000));
        for revision in 1..=100_u64 {
            let grace = 1 + u32::try_from(revision).expect("fits in u32") % 2;
            history.supersede(SECOND, revision, terms(1, grace));
        }
        assert!(history.past.len() <= PAST_MAX);
        assert_eq!(history.grace(SECOND, 0), LeaseGracePeriod::Bounded(SECOND * 1_000_000));
        assert_eq!(history.grace(SECOND, 100), LeaseGracePeriod::Bounded(SECOND));
    }
}
