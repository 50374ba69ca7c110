//! Driver: rotates ticket keys, removes absent broker nodes, and records the use of credentials.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_credentials::{Fingerprint, Millis};
use revoq_pki::fresh_ticket_keys;
use revoq_state::cluster::key_rotation::SealingKeyId;
use revoq_state::{Operation, plan, query};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::ACTOR;
use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::fence::lease::DueLeaderTasks;

/// Usage reports within this interval are batched. A failed command is retried after the same time.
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

    /// Commits uses of credentials, and supersedes the certificates that they replace. Safe to repeat. Returns the
    /// fingerprints that have no row.
    #[boxed]
    pub async fn commit_usage(
        &self,
        used: Vec<Fingerprint>,
        time: Millis,
    ) -> Result<Vec<Fingerprint>, Error> {
        match self.supersede_predecessors(used.clone()).await {
            Err(Error::Refused(refusal)) => {
                debug!(%refusal, "a certificate changed before it was superseded");
            }
            superseded => superseded?,
        }
        let reader = self.state.read().await?;
        let uses = run_blocking(move || Ok(plan::unrecorded_uses(&reader, &used, time)?)).await?;
        if !uses.changed.is_empty() {
            self.propose(ACTOR, Operation::RecordUsage { used: uses.changed, time }).await??;
        }
        Ok(uses.unknown)
    }

    /// Commits the usage reports that arrive on watch streams.
    pub(crate) async fn record_usage(self: Arc<Self>, stop: CancellationToken) {
        let usage = self.fencing.usage();
        let work = async {
            loop {
                usage.reported().await;
                sleep(USAGE_INTERVAL).await;
                for (used, time) in usage.batches() {
                    if let Err(error) = self.commit_usage(used.clone(), time).await {
                        debug!(%error, "cannot record the use of credentials; retrying");
                        break;
                    }
                    usage.confirm(&used, time);
                }
            }
        };
        stop.run_until_cancelled(work).await;
    }
}
