//! Driver: imports revocation lists, locks out stale sources, and sweeps removed ones.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Error as ConsensusError, StateReader};
use revoq_credentials::{Feature, Millis, Revision};
use revoq_state::crl_import::{CrlImport, CrlImportReport, due_rematches};
use revoq_state::plan;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often an import continues after it has lost the leader.
const RETRIES_MAX: u32 = 5;

impl Cluster {
    /// Imports a verified list. Only one of its commands is in the log at a time, so that other commands
    /// wait for at most one batch.
    #[boxed]
    pub async fn import_crl(&self, actor: &str, mut import: CrlImport) -> Result<CrlImportReport, Error> {
        let mut retries = 0;
        loop {
            let reader = match self.propose_queued(actor, &mut import).await {
                Err(error) if is_leader_change(&error) && retries < RETRIES_MAX => {
                    debug!(%error, "the import of a revocation list was interrupted; retrying");
                    import.handle_unknown_result();
                    retries += 1;
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                reader => reader?,
            };
            let report;
            (report, import) = run_blocking(move || Ok((import.plan(&reader)?, import))).await?;
            if let Some(report) = report {
                return Ok(report);
            }
        }
    }

    /// Returns the state after the last command.
    async fn propose_queued(&self, actor: &str, import: &mut CrlImport) -> Result<StateReader, Error> {
        while let Some(operation) = import.poll_operation() {
            import.handle_result(self.propose(actor, operation).await?)?;
        }
        self.state.read().await
    }

    /// Returns the state, its revision and the time for [`CrlImport::dry_run`] or [`CrlImport::check`].
    pub(crate) async fn read_for_crl(&self) -> Result<(StateReader, (Revision, Millis)), Error> {
        let reader = self.state.read().await?;
        let at = (Revision(reader.applied()), self.state.clock.stamp());
        Ok((reader, at))
    }

    /// Runs until `stop`. It is independent of polling, so that a slow server cannot delay a lockout.
    pub(crate) async fn maintain_crls(self: Arc<Self>, stop: CancellationToken) {
        let work = async {
            loop {
                match self.propose_due_crl_operations().await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => debug!(%error, "maintenance of revocation lists failed; retrying"),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(work).await;
    }

    /// Returns whether there was something to do.
    async fn propose_due_crl_operations(&self) -> Result<bool, Error> {
        if !self.state.group.leadership().borrow().is_leader
            || !self.state.is_in_use(Feature::RevocationLists)
        {
            return Ok(false);
        }
        let (reader, now) = (self.state.stale_read()?, self.state.clock.stamp());
        let due =
            run_blocking(move || Ok([plan::due_operations(&reader, now)?, due_rematches(&reader)?].concat()))
                .await?;
        let has_work = !due.is_empty();
        for operation in due {
            self.propose(ACTOR, operation).await??;
        }
        Ok(has_work)
    }
}

pub(crate) fn is_leader_change(error: &Error) -> bool {
    use ConsensusError::{Late, NoLeader, NotLeader, Unknown};
    matches!(error, Error::Consensus(NoLeader | NotLeader { .. } | Unknown(_) | Late { .. }))
}
