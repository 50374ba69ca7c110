//! Driver: finds the denials that get no fence event, because they may have missed a certificate.
//!
//! Before format 4, this can read a whole tenant. It runs in the background, so that it delays no credential event.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::pending;
use std::sync::Arc;

use revoq_credentials::{Revision, RevokedSerial, TenantName};
use revoq_message_log::events::EVENTS_MAX;
use revoq_rows::Reader;
use revoq_state::plan::DenialTarget;
use revoq_state::{KeptFence, query};
use tokio::task::JoinSet;

use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::error::Error;

/// Enough for one evaluation, and for the batches of events that are not committed yet.
const VERDICTS_MAX: usize = 4 * EVENTS_MAX;

/// Whether the change at each revision is in doubt.
pub(super) type Verdicts = BTreeMap<Revision, bool>;

/// The verdicts on the latest revisions.
#[derive(Default)]
pub(super) struct FenceDoubts {
    pub(super) verdicts: Arc<Verdicts>,
    evaluation: JoinSet<Result<Verdicts, Error>>,
}

impl FenceDoubts {
    /// Starts an evaluation, unless one is running.
    pub(super) fn request(&mut self, cluster: &Arc<Cluster>, revisions: Vec<Revision>) {
        if self.evaluation.is_empty() && !revisions.is_empty() {
            let cluster = Arc::clone(cluster);
            self.evaluation.spawn(run_blocking(move || evaluate(&cluster, revisions)));
        }
    }

    /// Waits for an evaluation to end. This is cancel safe.
    pub(super) async fn updated(&mut self) -> Result<(), Error> {
        let Some(Ok(evaluated)) = self.evaluation.join_next().await else { return pending().await };
        let verdicts = Arc::make_mut(&mut self.verdicts);
        verdicts.extend(evaluated?);
        while verdicts.len() > VERDICTS_MAX {
            verdicts.pop_first();
        }
        Ok(())
    }
}

fn evaluate(cluster: &Cluster, revisions: Vec<Revision>) -> Result<Verdicts, Error> {
    let state = cluster.state.stale_read()?;
    // The doubts would be incomplete. Fence events wait for the migration, and then request them again.
    if query::is_migrating(&state)? {
        return Ok(Verdicts::new());
    }
    let mut verdicts = match revisions.first() {
        Some(first) if !query::derives_denials(&state)? => evaluate_lists(cluster, &state, *first)?,
        _ => Verdicts::new(),
    };
    for revision in revisions {
        if let Entry::Vacant(verdict) = verdicts.entry(revision) {
            verdict.insert(!cluster.fencing.doubts_at(&state, revision, None)?.is_empty());
        }
    }
    Ok(verdicts)
}

/// A CRL or a bulk revocation takes many revisions. Evaluates those from `first` on together, once for each tenant,
/// and returns those that are not in doubt.
fn evaluate_lists(cluster: &Cluster, state: &dyn Reader, first: Revision) -> Result<Verdicts, Error> {
    let mut lists: BTreeMap<TenantName, (Vec<Revision>, Vec<DenialTarget>)> = BTreeMap::new();
    for KeptFence { revision, .. } in query::kept_fences_after(state, Revision(first.0 - 1), EVENTS_MAX)? {
        let targets = DenialTarget::at(state, revision, None)?;
        let tenant = targets.iter().find_map(|target| match target {
            DenialTarget::Serial(RevokedSerial { tenant, .. }) | DenialTarget::Crl(tenant, _) => Some(tenant),
            _ => None,
        });
        if let Some((revisions, all)) = tenant.map(|tenant| lists.entry(tenant.clone()).or_default()) {
            revisions.push(revision);
            all.extend(targets);
        }
    }
    let mut verdicts = Verdicts::new();
    for (revisions, targets) in lists.into_values() {
        if cluster.fencing.doubts(state, &targets, first)?.is_empty() {
            verdicts.extend(revisions.into_iter().map(|revision| (revision, false)));
        }
    }
    Ok(verdicts)
}
