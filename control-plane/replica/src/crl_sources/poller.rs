//! Driver: polls the URLs of all sources on the leader, and updates the gauges on every replica.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use revoq_credentials::{Millis, Revision, State};
use revoq_state::revocation::crl::{CrlSource, CrlSourceConfig};
use revoq_state::{plan, query};
use tokio::time::sleep;
use tracing::debug;

use super::problems::{PARTIAL, PROBLEMS};
use super::schedule::{PollSchedule, RETRY_MS_MAX};
use super::{CrlJob, CrlLoader};
use crate::blocking::run_blocking;
use crate::cluster::ACTOR;
use crate::error::Error;
use crate::state::CredentialState;

const TICK: Duration = Duration::from_secs(1);
/// Finding coverage gaps verifies signatures, so their gauge is updated less often.
const COVERAGE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Poller {
    schedule: PollSchedule,
    polls: FuturesUnordered<BoxFuture<'static, (Revision, bool)>>,
}

/// Runs until it is dropped.
pub(crate) async fn run(loader: CrlLoader) {
    let watch_coverage = async {
        loop {
            if let Err(error) = update_coverage_gauge(&loader.cluster.state).await {
                debug!(%error, "cannot check the coverage of the CRL sources; retrying");
            }
            sleep(COVERAGE_INTERVAL).await;
        }
    };
    tokio::join!(poll(&loader), watch_coverage);
}

async fn poll(loader: &CrlLoader) {
    let state = &loader.cluster.state;
    let mut poller = Poller::default();
    let mut sources = Vec::new();
    let mut pacer = state.pacer(TICK);
    let mut is_idle = false;
    loop {
        tokio::select! {
            Some((id, has_succeeded)) = poller.polls.next() => poller.schedule.finish(id, has_succeeded),
            () = pacer.wait(is_idle) => {
                let current = read_sources(state).await;
                is_idle = current.as_ref().is_ok_and(Vec::is_empty);
                match current {
                    Ok(current) => {
                        sources = current;
                        update_gauges(state, &sources);
                        poller.reorder(&mut sources);
                    }
                    Err(error) => debug!(%error, "cannot read the CRL sources; retrying"),
                }
            }
        }
        if state.group.leadership().borrow().is_leader {
            poller.start_due(loader, &sources);
        } else {
            // The next leader polls every source, which also completes interrupted imports.
            poller = Poller::default();
        }
    }
}

impl Poller {
    fn reorder(&mut self, sources: &mut [CrlSource]) {
        let ids: HashSet<_> = sources.iter().map(|source| source.id).collect();
        self.schedule.retain(|id| ids.contains(id));
        sources.sort_by_cached_key(|source| self.schedule.last_start(source.id));
    }

    fn start_due(&mut self, loader: &CrlLoader, sources: &[CrlSource]) {
        let now = Instant::now();
        let time = loader.cluster.state.clock.now();
        for source in sources.iter().filter(|source| is_polled(source, time)) {
            if self.schedule.try_start(source.id, &source.tenant, &source.config, now) {
                let CrlSource { id, tenant, name, config, .. } = source.clone();
                let loader = loader.clone();
                let actor = ACTOR.to_owned();
                let stored = Some(config.clone());
                let configured = Some(source.configured());
                let job = CrlJob { actor, tenant, name, stored, configured, config, dry_run: false };
                self.polls.push(async move { (id, loader.poll(job).await) }.boxed());
            }
        }
    }
}

/// The request that creates a source downloads its first CRL, so polling starts later.
fn is_polled(source: &CrlSource, now: Millis) -> bool {
    let CrlSourceConfig { url, delta_url, interval_ms, is_discovered, .. } = &source.config;
    let is_new = now.0.abs_diff(source.created.0) < RETRY_MS_MAX.min(*interval_ms);
    (url.is_some() || delta_url.is_some()) && (!is_new || *is_discovered || source.awaited.is_some())
}

/// Omits the sources of tenants that are revoked or deleted.
async fn read_sources(state: &CredentialState) -> Result<Vec<CrlSource>, Error> {
    let reader = state.stale_read()?;
    run_blocking(move || {
        let mut sources = Vec::new();
        for source in query::crls::sources(&reader, None)? {
            if query::tenant(&reader, &source.tenant)?
                .is_some_and(|tenant| tenant.status.state < State::Revoked)
            {
                sources.push(source);
            }
        }
        Ok(sources)
    })
    .await
}

fn update_gauges(state: &CredentialState, sources: &[CrlSource]) {
    let metrics = &state.counts.crls;
    let now = state.clock.now();
    metrics.sources.set(sources.len().try_into().unwrap_or(i64::MAX));
    metrics.entries.set(sources.iter().map(|source| source.entries.cast_signed()).sum());
    for (problem, applies) in PROBLEMS {
        let count = sources.iter().map(|source| i64::from(applies(source, now))).sum();
        metrics.problems.get_or_create(&[("problem", problem)]).set(count);
    }
}

async fn update_coverage_gauge(state: &CredentialState) -> Result<(), Error> {
    let sources = read_sources(state).await?;
    let mut count = 0;
    for of_tenant in
        sources.chunk_by(|one, next| one.tenant == next.tenant).map(<[_]>::to_vec).collect::<Vec<_>>()
    {
        let reader = state.stale_read()?;
        let now = state.clock.now();
        count += run_blocking(move || Ok(plan::coverage_gaps(&reader, &of_tenant, now)?.len())).await?;
    }
    state
        .counts
        .crls
        .problems
        .get_or_create(&[("problem", PARTIAL)])
        .set(count.try_into().unwrap_or(i64::MAX));
    Ok(())
}
