//! Driver: rotates ticket keys, removes absent broker nodes, and records the use of credentials.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::key_rotation::SealingKeyId;
use revoq_credentials::{Fingerprint, Operation, query};
use revoq_pki::fresh_ticket_keys;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::ACTOR;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::fence::lease::DueLeaderTasks;

/// Usage reports within this interval are batched into one command.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Performs the leader's periodic tasks that are due.
    pub(crate) async fn run_due_tasks(self: Arc<Self>, due: DueLeaderTasks) {
        if due.ticket_keys
            && let Err(error) = self.rotate_ticket_keys().await
        {
            warn!(%error, "cannot rotate the ticket keys; retrying");
        }
        for operation in due.removals {
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => info!("removed a broker node after a long absence"),
                Ok(Err(refusal)) => debug!(%refusal, "the node was already removed"),
                Err(error) => debug!(%error, "cannot remove an absent node; retrying"),
            }
        }
    }

    pub(super) async fn rotate_ticket_keys(&self) -> Result<(), Error> {
        let Some(old) = query::ticket_keys(&self.state.stale_read()?)? else { return Ok(()) };
        // With the same key, the command is refused if a key rotation has just dropped the old list.
        let keys = fresh_ticket_keys(&self.seal.key(SealingKeyId::of(&old.0))?, Some(&old))?;
        let replaces = Some(Fingerprint::of(&old.0));
        self.propose(ACTOR, Operation::RotateTicketKeys { keys, replaces }).await??;
        Ok(())
    }

    pub(crate) async fn record_usage(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let due = async {
                self.fencing.usage().reported().await;
                sleep(USAGE_INTERVAL).await;
            };
            tokio::select! {
                () = due => {}
                () = stop.cancelled() => return,
            }
            let Some(operation) = self.fencing.usage().command() else { continue };
            if let Operation::RecordUsage { used, .. } = &operation
                && let Err(error) = self.supersede_predecessors(used.clone()).await
            {
                debug!(%error, "cannot supersede renewed certificates until their successors' next use");
            }
            // A lost report is repeated at the next use.
            match self.propose(ACTOR, operation).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => warn!(%refusal, "a usage report was rejected"),
                Err(error) => debug!(%error, "a usage report was lost"),
            }
        }
    }
}
