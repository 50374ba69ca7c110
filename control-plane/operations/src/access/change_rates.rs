//! Counts each tenant's administrative changes on this replica against `quota_change_rate`.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::TenantName;
use revoq_limits::{Rate, RateLimiter};

/// The longest that a request waits for its turn before it is refused.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(1);
/// A tenant may make the changes of one minute at once.
const BURST_MS: u64 = 60_000;

/// A tenant's quota at one moment.
#[derive(Clone, Copy)]
pub(crate) struct ChangeQuota<'a> {
    pub(crate) tenant: &'a TenantName,
    /// At least 1.
    pub(crate) per_minute: u64,
    /// In milliseconds since boot.
    pub(crate) now: u64,
}

/// The decision on a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Its changes are counted, and may be made after this wait.
    After(Duration),
    /// Nothing is counted. A retry can succeed after this time.
    Refused(Duration),
}

/// A leaky bucket for each tenant, which holds the changes of one minute.
///
/// A request needs room for one change, and may then overfill the bucket. So a request of any size is admitted
/// whole, and the next one waits for it. Deleted tenants' buckets are dropped once they are empty.
#[derive(Default)]
pub(crate) struct ChangeRates(Mutex<HashMap<TenantName, Bucket>>);

#[derive(Default)]
struct Bucket {
    limiter: RateLimiter,
    /// The quota with which it was charged.
    per_minute: u64,
}

impl ChangeRates {
    /// Decides on a request, and counts its changes unless it is refused.
    pub(crate) fn request(&self, quota: ChangeQuota<'_>, changes: u64) -> Turn {
        self.with_bucket(quota, |bucket| match bucket.wait(quota.now) {
            wait if wait <= CHANGE_WAIT_MAX => {
                bucket.add(quota.now, changes);
                Turn::After(wait)
            }
            wait => Turn::Refused(wait),
        })
    }

    /// Counts changes that cannot be refused.
    pub(crate) fn charge(&self, quota: ChangeQuota<'_>, changes: u64) {
        self.with_bucket(quota, |bucket| bucket.add(quota.now, changes));
    }

    /// Whether a change would have to wait.
    pub(crate) fn is_exhausted(&self, quota: ChangeQuota<'_>) -> bool {
        self.with_bucket(quota, |bucket| !bucket.wait(quota.now).is_zero())
    }

    fn with_bucket<T>(&self, quota: ChangeQuota<'_>, update: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut buckets = self.0.lock();
        if !buckets.contains_key(quota.tenant) {
            buckets.retain(|_, bucket| bucket.limiter.settled_at(0) > quota.now);
        }
        let bucket = buckets.entry(quota.tenant.clone()).or_default();
        // Changes that a higher quota allowed must not become a long debt.
        if bucket.per_minute != quota.per_minute {
            *bucket = Bucket { per_minute: quota.per_minute, ..Bucket::default() };
        }
        update(bucket)
    }
}

impl Bucket {
    /// Returns the time until there is room for a change.
    fn wait(&self, now: u64) -> Duration {
        Duration::from_millis(
            self.limiter.has_room_at(Rate::per_minute(self.per_minute), BURST_MS).saturating_sub(now),
        )
    }

    fn add(&mut self, now: u64, changes: u64) {
        self.limiter.charge(now, Rate::per_minute(self.per_minute), changes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(ms: u64) -> Turn {
        Turn::After(Duration::from_millis(ms))
    }

    fn refused(ms: u64) -> Turn {
        Turn::Refused(Duration::from_millis(ms))
    }

    #[test]
    fn a_tenant_gets_a_minutes_changes_at_once_and_then_its_rate() {
        let rates = ChangeRates::default();
        let tenant = &TenantName::default();
        let request = |now, changes| rates.request(ChangeQuota { tenant, per_minute: 120, now }, changes);
        assert!((0..120).all(|_| request(0, 1) == after(0)));
        assert_eq!(
            [1, 1, 1, 1].map(|changes| request(0, changes)),
            [after(500), after(1_000), refused(1_500), refused(1_500)]
        );
        assert_eq!(request(1_500, 1_000), after(0), "a large request is admitted whole");
        assert_eq!(request(1_500, 1), refused(500_000), "and repaid");
        let admitted = (0..1_000).filter(|_| request(1_000_000_000, 1) == after(0)).count();
        assert_eq!(admitted, 120, "idle time does not add up");
    }

    #[test]
    fn a_new_quota_applies_at_once_and_only_to_its_tenant() {
        let rates = ChangeRates::default();
        let [acme, other]: [TenantName; 2] = ["acme", "other"].map(|name| name.parse().expect("a name"));
        let quota = |tenant, per_minute| ChangeQuota { tenant, per_minute, now: 0 };
        rates.charge(quota(&acme, 10), 10);
        assert!(rates.is_exhausted(quota(&acme, 10)));
        assert!(!rates.is_exhausted(quota(&other, 10)));
        assert!(!rates.is_exhausted(quota(&acme, 2)) && !rates.is_exhausted(quota(&acme, u64::MAX)));
    }

    #[test]
    fn empty_buckets_are_dropped() {
        let rates = ChangeRates::default();
        for minute in 0..100 {
            let tenant = &format!("t{minute}").parse().expect("a name");
            rates.charge(ChangeQuota { tenant, per_minute: 1, now: minute * 60_000 }, 1);
        }
        assert_eq!(rates.0.lock().len(), 1);
    }
}
