//! Driver: finds the denials that get no fence event, because they may have missed a certificate.
//!
//! Before format 4, this can read a whole tenant. Each tenant's denials are therefore evaluated in a task of their own.
//! The tasks take turns on a limited number of threads.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_credentials::Revision;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, DenialTarget};
use revoq_state::query;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::held_fences::Verdicts;
use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::error::Error;

/// The number of concurrent evaluations. Requests of administrators need the same pool of threads.
const RUNNING_MAX: usize = 16;

/// The time after which an evaluation leaves the remaining revisions to the tenant's next turn.
const TURN: Duration = Duration::from_millis(500);

/// The running and waiting evaluations.
pub(super) struct FenceDoubts {
    tenants: BTreeSet<String>,
    tasks: JoinSet<(String, Result<Verdicts, Error>)>,
    threads: Arc<Semaphore>,
    counts: ReplicaCounters,
}

impl FenceDoubts {
    pub(super) fn new(counts: ReplicaCounters) -> FenceDoubts {
        let threads = Arc::new(Semaphore::new(RUNNING_MAX));
        FenceDoubts { tenants: BTreeSet::new(), tasks: JoinSet::new(), threads, counts }
    }

    /// Queues an evaluation, unless the tenant has one.
    pub(super) fn request(
        &mut self,
        tenant: &str,
        evaluation: impl FnOnce() -> Result<Verdicts, Error> + Send + 'static,
    ) {
        if self.tenants.insert(tenant.to_owned()) {
            self.counts.limit(LimitKind::FenceChecks, usize::from(self.tenants.len() > RUNNING_MAX));
            let (threads, tenant) = (Arc::clone(&self.threads), tenant.to_owned());
            self.tasks.spawn(async move {
                let _permit = threads.acquire().await;
                (tenant, run_blocking(evaluation).await)
            });
        }
    }

    /// Waits for an evaluation to end. This is cancel safe.
    pub(super) async fn next(&mut self) -> Result<Verdicts, Error> {
        let Some(joined) = self.tasks.join_next().await else { return pending().await };
        let (tenant, verdicts) = joined.map_err(|error| Error::Unavailable(error.to_string()))?;
        self.tenants.remove(&tenant);
        verdicts
    }
}

/// Evaluates the ascending `revisions` of one tenant, as many as fit in a [`TURN`].
pub(super) fn evaluate(cluster: &Cluster, revisions: Vec<Revision>) -> Result<Verdicts, Error> {
    let (state, end) = (cluster.state.stale_read()?, Instant::now() + TURN);
    let is_in_doubt = |targets: &[DenialTarget], revision| {
        cluster.fencing.doubts(&state, targets, revision).map(|doubts| !doubts.is_empty())
    };
    Ok(evaluate_until(&state, revisions, is_in_doubt, || Instant::now() > end)?)
}

fn evaluate_until(
    state: &dyn Reader,
    revisions: Vec<Revision>,
    is_in_doubt: impl Fn(&[DenialTarget], Revision) -> Result<bool, ReadError>,
    is_over: impl Fn() -> bool,
) -> Result<Verdicts, ReadError> {
    let (mut verdicts, mut lists) = (Verdicts::new(), Vec::new());
    // The doubts would be incomplete. Fence events wait for the migration, and then request them again.
    if query::is_migrating(state)? {
        return Ok(verdicts);
    }
    for revision in revisions {
        let targets = DenialTarget::at(state, revision, None)?;
        // The event waits, and so do the tenant's later ones.
        if plan::awaited_templates(state, &targets)?.is_some() {
            break;
        }
        if targets.iter().any(|target| matches!(target, DenialTarget::Serial(_) | DenialTarget::Crl(..))) {
            lists.push((revision, targets));
        } else {
            verdicts.insert(revision, is_in_doubt(&targets, revision)?);
        }
        if is_over() {
            break;
        }
    }
    // A CRL or a bulk revocation takes many revisions, and one read of the tenant can clear them all.
    let all = Vec::from_iter(lists.iter().flat_map(|(_, targets)| targets.clone()));
    let are_clear = lists.len() > 1 && !query::derives_denials(state)? && !is_in_doubt(&all, lists[0].0)?;
    for (revision, targets) in lists {
        verdicts.insert(revision, !are_clear && is_in_doubt(&targets, revision)?);
        if !are_clear && is_over() {
            break;
        }
    }
    Ok(verdicts)
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::state::fixture::TestState;

    #[test]
    fn an_evaluation_past_its_turn_decides_only_the_oldest_revision() -> Result<(), ReadError> {
        let (state, revisions) = (TestState::new(), [1, 2, 3].map(Revision));
        let evaluate = |is_over| evaluate_until(&state.store, revisions.into(), |_, _| Ok(true), || is_over);
        assert_eq!(evaluate(true)?, [(revisions[0], true)].into());
        assert_eq!(evaluate(false)?.len(), revisions.len());
        Ok(())
    }

    #[tokio::test]
    async fn an_evaluation_beyond_the_limit_waits_for_a_thread() {
        let counts = ReplicaCounters::default();
        let (mut doubts, (starts, mut started)) =
            (FenceDoubts::new(counts.clone()), mpsc::unbounded_channel());
        let mut ends = Vec::new();
        for tenant in 0..=RUNNING_MAX {
            let (starts, (end, ended)) = (starts.clone(), oneshot::channel::<()>());
            ends.push(end);
            doubts.request(&tenant.to_string(), move || {
                starts.send(tenant).expect("the test is running");
                _ = ended.blocking_recv();
                Ok(Verdicts::new())
            });
            doubts.request(&tenant.to_string(), || panic!("a tenant has two evaluations"));
        }
        for _ in 0..RUNNING_MAX {
            assert!(started.recv().await.expect("has a sender") < RUNNING_MAX);
        }
        assert_eq!((doubts.threads.available_permits(), counts.limit_of("fence_checks")), (0, 1));
        drop(ends.remove(0));
        assert_eq!(started.recv().await, Some(RUNNING_MAX));
        drop(ends);
        for _ in 0..=RUNNING_MAX {
            doubts.next().await.expect("ends");
        }
    }
}
