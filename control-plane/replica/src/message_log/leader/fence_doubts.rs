//! Driver: finds the denials that get no fence event, because they may have missed a certificate.
//!
//! Before format 4, this can read a whole tenant. It runs in the background, so that it delays no credential event.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use revoq_credentials::Revision;
use revoq_message_log::events::EVENTS_MAX;
use revoq_state::query;
use tokio::task::JoinSet;

use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::error::Error;

/// Whether the change at each revision is in doubt.
pub(super) type Verdicts = BTreeMap<Revision, bool>;

/// The verdicts on the latest revisions, enough for a batch of events.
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
        while verdicts.len() > EVENTS_MAX {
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
    let verdict = |revision| Ok((revision, !cluster.fencing.doubts_at(&state, revision, None)?.is_empty()));
    revisions.into_iter().map(verdict).collect()
}
