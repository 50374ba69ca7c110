//! Decides when a replica starts an election, and when it refuses to take part in one.
//!
//! These rules affect only availability. Every read and lease is confirmed by a quorum, never by elapsed time.
use std::time::{Duration, Instant};

use crate::config::Config;

/// The election timeout doubles with each term that has no working leader, at most this many times.
const DOUBLINGS_MAX: u64 = 4;

/// The election timer of one replica. Time and randomness are arguments.
pub(crate) struct ElectionTimer {
    node: u64,
    timeout_min: Duration,
    timeout_max: Duration,
    /// When the last request of a leader ended.
    last_contact: Option<Instant>,
    /// The leader's requests in progress. The leader waits for their responses, so it does not count as silent.
    open_requests: usize,
    /// The last term that had a working leader, or else the term at startup.
    led_term: u64,
    term: u64,
    started: Instant,
    /// The position of the timeout within its range, from 0 to 1.
    jitter: f64,
    /// The first pre-vote since the term changed or a leader made contact.
    first_attempt: Option<Instant>,
}

impl ElectionTimer {
    pub(super) fn new(config: &Config, now: Instant, term: u64) -> Self {
        Self {
            node: config.node,
            timeout_min: config.election_min,
            timeout_max: config.election_max,
            last_contact: None,
            open_requests: 0,
            led_term: term,
            term,
            started: now,
            jitter: 0.0,
            first_attempt: None,
        }
    }

    /// Starts a new timeout, after an attempt or a change of the vote.
    pub(super) fn restart(&mut self, now: Instant, term: u64, jitter: f64) {
        self.first_attempt = self.first_attempt.filter(|_| term == self.term);
        self.started = now;
        self.term = term;
        self.jitter = jitter;
    }

    /// Records that this replica starts a pre-vote.
    pub(super) fn record_attempt(&mut self, now: Instant) {
        self.first_attempt.get_or_insert(now);
    }

    /// Returns whether this replica refuses the pre-vote of a `rival` with an equal log, in favor of its own.
    ///
    /// Pre-votes that cross would both succeed, and split the vote. Between distant replicas they usually cross,
    /// so the lower node id has precedence. The precedence expires, because this replica may be unable to win.
    pub(super) fn has_precedence(&self, now: Instant, rival: u64, rival_term: u64) -> bool {
        let is_campaigning = self.first_attempt.is_some_and(|first| now < first + 2 * self.timeout_max);
        is_campaigning && rival_term == self.term + 1 && self.node < rival
    }

    /// Records that `term` has a working leader, which ends the backoff.
    pub(super) fn record_leader(&mut self, term: u64) {
        self.led_term = self.led_term.max(term);
    }

    /// Records the arrival of a leader's request. Ignores a deposed leader, and then returns false.
    pub(super) fn begin_request(&mut self, term: u64) -> bool {
        let is_current = term >= self.term;
        if is_current {
            self.record_leader(term);
            self.open_requests += 1;
            self.first_attempt = None;
        }
        is_current
    }

    pub(super) fn end_request(&mut self, now: Instant) {
        self.open_requests -= 1;
        self.last_contact = Some(now);
    }

    /// Returns whether the leader counts as alive, so that candidates are refused.
    pub(super) fn has_leader(&self, now: Instant) -> bool {
        self.leader_expiry(now).is_some_and(|expiry| now < expiry)
    }

    /// Returns the time until the next attempt, unless a leader makes contact first.
    pub(super) fn remaining(&self, now: Instant) -> Duration {
        let start = self.leader_expiry(now).map_or(self.started, |expiry| expiry.max(self.started));
        let spread = self.timeout_max.saturating_sub(self.timeout_min).mul_f64(self.jitter);
        let factor = 1_u32 << self.term.saturating_sub(self.led_term).min(DOUBLINGS_MAX);
        (start + (self.timeout_min + spread) * factor).saturating_duration_since(now)
    }

    fn leader_expiry(&self, now: Instant) -> Option<Instant> {
        let contact = if self.open_requests > 0 { now } else { self.last_contact? };
        Some(contact + self.timeout_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timer() -> (ElectionTimer, Instant) {
        let now = Instant::now();
        (ElectionTimer::new(&Config::new(1, 1), now, 5), now)
    }

    #[test]
    fn silence_counts_from_the_response_to_the_leader() {
        let (mut timer, start) = timer();
        assert!(timer.begin_request(5));
        let flushed = start + Duration::from_secs(2);
        assert!(timer.has_leader(flushed));
        timer.end_request(flushed);
        assert_eq!(timer.remaining(flushed).as_millis(), 900);
        assert!(timer.has_leader(flushed + Duration::from_millis(599)));
        assert!(!timer.has_leader(flushed + Duration::from_millis(600)));
    }

    #[test]
    fn only_terms_without_a_leader_lengthen_the_timeout() {
        let (mut timer, now) = timer();
        for (term, millis) in [(5, 300), (5, 300), (6, 600), (7, 1200), (9, 4800), (99, 4800)] {
            timer.restart(now, term, 0.0);
            assert_eq!(timer.remaining(now).as_millis(), millis);
        }
        timer.record_leader(99);
        assert_eq!(timer.remaining(now).as_millis(), 300);
    }

    #[test]
    fn only_one_of_two_crossing_pre_votes_succeeds() {
        let (mut first, now) = timer();
        let mut second = ElectionTimer::new(&Config::new(2, 1), now, 5);
        assert!(!first.has_precedence(now, 2, 6));
        first.record_attempt(now);
        second.record_attempt(now);
        assert!(first.has_precedence(now, 2, 6));
        assert!(!second.has_precedence(now, 1, 6));
        assert!(!first.has_precedence(now, 2, 7));
    }

    #[test]
    fn a_replica_that_cannot_win_loses_its_precedence() {
        let (mut timer, start) = timer();
        for (millis, term, expected) in [(0, 5, true), (1199, 5, true), (1200, 5, false), (1500, 6, true)] {
            let now = start + Duration::from_millis(millis);
            timer.restart(now, term, 0.0);
            timer.record_attempt(now);
            assert_eq!(timer.has_precedence(now, 2, term + 1), expected, "after {millis} ms");
        }
    }

    #[test]
    fn a_deposed_leader_delays_no_election() {
        let (mut timer, now) = timer();
        assert!(!timer.begin_request(4));
        assert!(!timer.has_leader(now));
    }
}
