//! Decides when the leader fetches each JWKS.

use std::collections::HashMap;
use std::time::Duration;

use revoq_credentials::{JwtIssuerName, TenantName};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of concurrent fetches by the leader. Others wait.
const FETCHES_MAX: usize = 64; // limit: jwks
/// The maximum number of concurrent fetches for one tenant, so that its slow servers do not delay other
/// tenants.
const FETCHES_PER_TENANT_MAX: usize = 4; // limit: jwks
/// The minimum time between two fetches that an unknown key requests for one issuer. A JWT that comes sooner
/// is rejected, and one fetch follows later.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10); // limit: jwks
/// A failed fetch is repeated after at most this long.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) type IssuerId = (TenantName, JwtIssuerName);

/// The fetches of one leader.
#[derive(Default)]
pub(super) struct FetchSchedule {
    /// The start of each running fetch, and a token that is cancelled at its end.
    running: HashMap<IssuerId, (Instant, CancellationToken)>,
    issuers: HashMap<IssuerId, FetchHistory>,
}

#[derive(Default)]
struct FetchHistory {
    last: Option<Instant>,
    /// Periodic fetches do not count, so a key that is published just after one still works at once.
    last_requested: Option<Instant>,
    is_requested: bool,
}

impl FetchSchedule {
    /// Makes a fetch due as soon as the rate limit allows.
    pub(super) fn request(&mut self, id: &IssuerId) {
        self.issuers.entry(id.clone()).or_default().is_requested = true;
    }

    /// Starts a fetch if it is due and within the limits.
    pub(super) fn try_start(
        &mut self,
        id: &IssuerId,
        interval: Duration,
        is_failing: bool,
        now: Instant,
    ) -> bool {
        let history = self.issuers.entry(id.clone()).or_default();
        let has_passed =
            |since: Option<Instant>, duration: Duration| since.is_none_or(|since| since + duration <= now);
        let is_due =
            has_passed(history.last, if is_failing { interval.min(RETRY_INTERVAL) } else { interval })
                || (history.is_requested && has_passed(history.last_requested, REQUEST_INTERVAL));
        let may_start = is_due
            && !self.running.contains_key(id)
            && self.running.len() < FETCHES_MAX
            && self.running.keys().filter(|(tenant, _)| *tenant == id.0).count() < FETCHES_PER_TENANT_MAX;
        if may_start {
            history.last = Some(now);
            if std::mem::take(&mut history.is_requested) {
                history.last_requested = Some(now);
            }
            self.running.insert(id.clone(), (now, CancellationToken::new()));
        }
        may_start
    }

    pub(super) fn running(&self, id: &IssuerId) -> Option<(Instant, CancellationToken)> {
        self.running.get(id).cloned()
    }

    pub(super) fn finish(&mut self, id: &IssuerId) {
        if let Some((_, finished)) = self.running.remove(id) {
            finished.cancel();
        }
    }

    /// Trying issuers in the order of this key ensures that none starves.
    pub(super) fn last_start(&self, id: &IssuerId) -> Option<Instant> {
        self.issuers.get(id)?.last
    }

    /// Forgets the issuers that are not polled.
    pub(super) fn retain(&mut self, is_polled: impl Fn(&IssuerId) -> bool) {
        self.issuers.retain(|id, _| is_polled(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(50);

    fn id(tenant: usize, name: usize) -> IssuerId {
        (tenant.to_string().parse().expect("a name"), name.to_string().parse().expect("a name"))
    }

    /// Returns the seconds below 100 at which a fetch starts.
    fn starts(is_failing: bool, is_requested: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut schedule = FetchSchedule::default();
        let id = id(0, 0);
        let start = Instant::now();
        let starts = (0..100).filter(|second| {
            schedule.finish(&id);
            if is_requested(*second) {
                schedule.request(&id);
            }
            schedule.try_start(&id, INTERVAL, is_failing, start + Duration::from_secs(*second))
        });
        starts.collect()
    }

    #[test]
    fn requests_are_rate_limited_but_never_lost() {
        assert_eq!(starts(false, |_| false), [0, 50]);
        assert_eq!(starts(true, |_| false), [0, 30, 60, 90]);
        assert_eq!(starts(false, |second| second == 1), [0, 1, 51]);
        assert_eq!(starts(false, |second| second == 1 || second == 2), [0, 1, 11, 61]);
        for is_failing in [false, true] {
            assert_eq!(starts(is_failing, |_| true), (0..100).step_by(10).collect::<Vec<_>>());
        }
    }

    #[test]
    fn concurrent_fetches_are_limited_per_issuer_per_tenant_and_in_total() {
        let mut schedule = FetchSchedule::default();
        let now = Instant::now();
        let mut start = |tenant, name| schedule.try_start(&id(tenant, name), Duration::ZERO, false, now);
        assert!(start(0, 0) && !start(0, 0));
        assert_eq!((1..16).filter(|name| start(0, *name)).count(), FETCHES_PER_TENANT_MAX - 1);
        assert_eq!((1..100).filter(|tenant| start(*tenant, 0)).count(), FETCHES_MAX - FETCHES_PER_TENANT_MAX);
    }
}
