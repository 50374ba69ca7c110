//! Driver: starts the fetches that are due on the leader, and updates the gauges on every replica.

use std::collections::HashSet;
use std::time::Duration;

use revoq_credentials::State;
use revoq_credentials::login::jwt::JwtIssuer;
use revoq_state::query;
use tokio::time::Instant;
use tracing::debug;

use super::schedule::IssuerId;
use super::{JwksFetcher, PROBLEMS, interval_ms, is_polled};
use crate::blocking::run_blocking;
use crate::cluster::ACTOR;
use crate::error::Error;

const TICK: Duration = Duration::from_secs(1);

impl JwksFetcher {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut pacer = self.cluster.state.pacer(TICK);
        loop {
            let issuers = self.read_issuers().await;
            let is_idle = issuers.as_ref().is_ok_and(Vec::is_empty);
            match issuers {
                Ok(issuers) => {
                    self.update_gauges(&issuers);
                    self.poll(issuers);
                }
                Err(error) => debug!(%error, "cannot read the JWT issuers; retrying"),
            }
            pacer.wait(is_idle).await;
        }
    }

    /// A follower forgets its schedule, so a new leader polls every issuer at once.
    fn poll(&self, mut issuers: Vec<JwtIssuer>) {
        let is_leader = self.cluster.state.group.leadership().borrow().is_leader;
        issuers.retain(|issuer| is_leader && is_polled(issuer));
        let ids: HashSet<_> = issuers.iter().map(id_of).collect();
        let mut schedule = self.schedule.lock();
        schedule.retain(|id| ids.contains(id));
        issuers.sort_by_cached_key(|issuer| schedule.last_start(&id_of(issuer)));
        drop(schedule);
        for issuer in &issuers {
            self.start_if_due(issuer);
        }
    }

    pub(super) fn start_if_due(&self, issuer: &JwtIssuer) {
        let Some(interval) = interval_ms(&issuer.config).map(Duration::from_millis) else { return };
        let id = id_of(issuer);
        if !self.schedule.lock().try_start(&id, interval, issuer.problem.is_some(), Instant::now()) {
            return;
        }
        let fetcher = self.clone();
        self.tasks.spawn(async move {
            let result = fetcher.refresh(ACTOR, &id.0, &id.1).await;
            let mut schedule = fetcher.schedule.lock();
            schedule.finish(&id);
            if let Some(error) = result.err().filter(|error| !matches!(error, Error::Precondition(_))) {
                debug!(%error, "the refresh of a JWT issuer was interrupted; retrying");
                schedule.request(&id);
            }
        });
    }

    /// Omits the issuers of tenants that are revoked. A restored cluster polls none until its replay is
    /// complete, because the replay would replace the fetched keys with earlier ones.
    async fn read_issuers(&self) -> Result<Vec<JwtIssuer>, Error> {
        let reader = self.cluster.state.stale_read()?;
        if query::restored(&reader)?.is_some() {
            return Ok(Vec::new());
        }
        run_blocking(move || {
            let mut issuers = Vec::new();
            for issuer in query::jwt::all_issuers(&reader)? {
                if query::tenant(&reader, &issuer.tenant)?
                    .is_some_and(|tenant| tenant.status.state < State::Revoked)
                {
                    issuers.push(issuer);
                }
            }
            Ok(issuers)
        })
        .await
    }

    fn update_gauges(&self, issuers: &[JwtIssuer]) {
        let metrics = &self.cluster.state.counts.jwks;
        metrics.issuers.set(issuers.len().try_into().unwrap_or(i64::MAX));
        for (problem, applies) in PROBLEMS {
            let active = issuers.iter().filter(|issuer| !issuer.status.state.is_denied());
            let count = active.map(|issuer| i64::from(applies(issuer))).sum();
            metrics.problems.get_or_create(&[("problem", problem)]).set(count);
        }
    }
}

fn id_of(issuer: &JwtIssuer) -> IssuerId {
    (issuer.tenant.clone(), issuer.name.clone())
}
