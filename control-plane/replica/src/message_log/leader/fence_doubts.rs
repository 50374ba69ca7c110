//! Driver: finds the denials that get no fence event, because they may have missed a certificate.
//!
//! Before format 4, this can read a whole tenant. Each tenant's denials are therefore evaluated in a task of their own.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use revoq_credentials::Revision;
use revoq_state::plan::{self, DenialTarget};
use revoq_state::query;
use tokio::task::JoinSet;

use super::held_fences::Verdicts;
use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::error::Error;

/// The running evaluations.
#[derive(Default)]
pub(super) struct FenceDoubts {
    tenants: BTreeSet<String>,
    tasks: JoinSet<(String, Result<Verdicts, Error>)>,
}

impl FenceDoubts {
    /// Starts an evaluation, unless the tenant has one.
    pub(super) fn request(&mut self, cluster: &Arc<Cluster>, tenant: &str, revisions: Vec<Revision>) {
        if self.tenants.insert(tenant.to_owned()) {
            let (cluster, tenant) = (Arc::clone(cluster), tenant.to_owned());
            self.tasks
                .spawn(async move { (tenant, run_blocking(move || evaluate(&cluster, revisions)).await) });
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

/// Evaluates the ascending `revisions` of one tenant.
fn evaluate(cluster: &Cluster, revisions: Vec<Revision>) -> Result<Verdicts, Error> {
    let (state, mut verdicts) = (cluster.state.stale_read()?, Verdicts::new());
    // The doubts would be incomplete. Fence events wait for the migration, and then request them again.
    if query::is_migrating(&state)? {
        return Ok(verdicts);
    }
    let is_in_doubt = |targets: &[DenialTarget], revision| {
        cluster.fencing.doubts(&state, targets, revision).map(|doubts| !doubts.is_empty())
    };
    let mut lists = Vec::new();
    for revision in revisions {
        let targets = DenialTarget::at(&state, revision, None)?;
        // The event waits, and so do the tenant's later ones.
        if plan::awaited_templates(&state, &targets)?.is_some() {
            break;
        }
        if targets.iter().any(|target| matches!(target, DenialTarget::Serial(_) | DenialTarget::Crl(..))) {
            lists.push((revision, targets));
        } else {
            verdicts.insert(revision, is_in_doubt(&targets, revision)?);
        }
    }
    // A CRL or a bulk revocation takes many revisions, and one read of the tenant can clear them all.
    let all = Vec::from_iter(lists.iter().flat_map(|(_, targets)| targets.clone()));
    let are_clear = lists.len() > 1 && !query::derives_denials(&state)? && !is_in_doubt(&all, lists[0].0)?;
    for (revision, targets) in lists {
        verdicts.insert(revision, !are_clear && is_in_doubt(&targets, revision)?);
    }
    Ok(verdicts)
}
