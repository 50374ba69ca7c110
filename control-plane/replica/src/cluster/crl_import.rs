//! Driver: imports revocation lists, locks out stale sources, and sweeps removed ones.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Error as ConsensusError, StateReader};
use revoq_credentials::{Outcome, Refusal, Revision};
use revoq_state::crl_import::{CrlImport, CrlImportReport, due_rematches};
use revoq_state::{Operation, RevisionTime, plan};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often an import continues after it has lost the leader.
const RETRIES_MAX: u32 = 5;

/// When revocation lists may need maintenance again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CrlWork {
    Now,
    /// A list may expire.
    Later,
    /// Only after a new entry or an election.
    AfterChange,
}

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
            import.handle_result(self.propose_batch(actor, operation).await?)?;
        }
        self.state.read().await
    }

    async fn propose_batch(&self, actor: &str, batch: Operation) -> Result<Result<Outcome, Refusal>, Error> {
        let turn = self.state.group.bulk_turn().await;
        let done = self.propose(actor, batch).await?;
        if let Ok(outcome) = &done {
            turn.end(outcome.revision.0);
        }
        Ok(done)
    }

    /// Returns the state, its revision and the time for [`CrlImport::dry_run`] or [`CrlImport::check`].
    pub(crate) async fn read_for_crl(&self) -> Result<(StateReader, RevisionTime), Error> {
        let reader = self.state.read().await?;
        let at = RevisionTime { revision: Revision(reader.applied()), time: self.state.clock.stamp() };
        Ok((reader, at))
    }

    /// Runs until `stop`. It is independent of polling, so that a slow server cannot delay a lockout.
    pub(crate) async fn maintain_crls(self: Arc<Self>, stop: CancellationToken) {
        let mut pacer = self.state.pacer(POLL_INTERVAL);
        let work = async {
            loop {
                match self.propose_due_crl_operations().await {
                    Ok(CrlWork::Now) => {}
                    Ok(work) => pacer.wait(work == CrlWork::AfterChange).await,
                    Err(error) => {
                        debug!(%error, "maintenance of revocation lists failed; retrying");
                        pacer.wait(false).await;
                    }
                }
            }
        };
        stop.run_until_cancelled(work).await;
    }

    async fn propose_due_crl_operations(&self) -> Result<CrlWork, Error> {
        if !self.state.group.leadership().borrow().is_leader {
            return Ok(CrlWork::AfterChange);
        }
        let reader = self.state.stale_read()?;
        let now = self.state.clock.stamp();
        let (due, work) = run_blocking(move || {
            let due = [plan::due_operations(&reader, now)?, due_rematches(&reader)?].concat();
            let work = if !due.is_empty() {
                CrlWork::Now
            } else if revoq_state::query::crls::sources(&reader, None)?.is_empty() {
                CrlWork::AfterChange
            } else {
                CrlWork::Later
            };
            Ok((due, work))
        })
        .await?;
        for operation in due {
            self.propose_batch(ACTOR, operation).await??;
        }
        Ok(work)
    }
}

pub(crate) fn is_leader_change(error: &Error) -> bool {
    use ConsensusError::{Late, NoLeader, NotLeader, Unknown};
    matches!(error, Error::Consensus(NoLeader | NotLeader { .. } | Unknown(_) | Late { .. }))
}
