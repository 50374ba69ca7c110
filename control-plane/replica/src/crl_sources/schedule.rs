//! Decides when the leader polls each source.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use revoq_credentials::{Revision, TenantName};
use revoq_state::revocation::crl::CrlSourceConfig;

/// The maximum number of concurrent polls. Others wait.
const POLLS_MAX: usize = 64; // limit: crls
/// The maximum number of concurrent polls for one tenant, so that its slow servers do not delay other
/// tenants.
const POLLS_PER_TENANT_MAX: usize = 4; // limit: crls
/// A failed poll is repeated after at most this long.
pub(super) const RETRY_MS_MAX: u64 = 60_000;

/// The polls of one leader, by the ID of their source.
#[derive(Default)]
pub(super) struct PollSchedule {
    running: HashMap<Revision, TenantName>,
    last: HashMap<Revision, LastPoll>,
}

struct LastPoll {
    started: Instant,
    config: CrlSourceConfig,
    has_failed: bool,
}

impl PollSchedule {
    /// Starts a poll if it is due and within the limits. A source that is new or has changed is due at once.
    pub(super) fn try_start(
        &mut self,
        id: Revision,
        tenant: &TenantName,
        config: &CrlSourceConfig,
        now: Instant,
    ) -> bool {
        let may_start = self.last.get(&id).is_none_or(|last| last.config != *config || last.next() <= now)
            && !self.running.contains_key(&id)
            && self.running.len() < POLLS_MAX
            && self.running.values().filter(|other| *other == tenant).count() < POLLS_PER_TENANT_MAX;
        if may_start {
            self.running.insert(id, tenant.clone());
            self.last.insert(id, LastPoll { started: now, config: config.clone(), has_failed: false });
        }
        may_start
    }

    pub(super) fn finish(&mut self, id: Revision, has_succeeded: bool) {
        self.running.remove(&id);
        self.last.entry(id).and_modify(|last| last.has_failed = !has_succeeded);
    }

    /// Trying sources in the order of this key ensures that none starves.
    pub(super) fn last_start(&self, id: Revision) -> Option<Instant> {
        self.last.get(&id).map(|last| last.started)
    }

    /// Forgets the sources that were removed.
    pub(super) fn retain(&mut self, exists: impl Fn(&Revision) -> bool) {
        self.last.retain(|id, _| exists(id));
    }
}

impl LastPoll {
    fn next(&self) -> Instant {
        let interval = self.config.interval_ms;
        self.started
            + Duration::from_millis(if self.has_failed { interval.min(RETRY_MS_MAX) } else { interval })
    }
}

#[cfg(test)]
mod tests {
    use super::super::default_config;
    use super::*;

    #[test]
    fn a_failing_source_is_retried_sooner_and_forever() {
        let mut schedule = PollSchedule::default();
        let tenant = TenantName::default();
        let config = default_config();
        let id = Revision(1);
        let mut now = Instant::now();
        let second = Duration::from_secs(1);
        for (has_succeeded, seconds) in [(false, 60); 100].into_iter().chain([(true, 300); 2]) {
            assert!(schedule.try_start(id, &tenant, &config, now));
            now += second * seconds;
            assert!(!schedule.try_start(id, &tenant, &config, now), "the poll is still running");
            schedule.finish(id, has_succeeded);
            assert!(!schedule.try_start(id, &tenant, &config, now - second));
        }
        let changed = CrlSourceConfig { lockout_after_ms: Some(1), ..config };
        assert!(schedule.try_start(id, &tenant, &changed, now - second));
    }

    #[test]
    fn one_tenant_cannot_occupy_all_polls() {
        let mut schedule = PollSchedule::default();
        let config = default_config();
        let now = Instant::now();
        let mut start =
            |id, tenant: &str| schedule.try_start(Revision(id), &tenant.parse().expect(tenant), &config, now);
        assert_eq!((0..100).filter(|id| start(*id, "slow")).count(), POLLS_PER_TENANT_MAX);
        assert_eq!(
            (100..200).filter(|id| start(*id, &format!("t{id}"))).count(),
            POLLS_MAX - POLLS_PER_TENANT_MAX
        );
    }
}
