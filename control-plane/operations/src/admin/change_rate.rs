//! Applies `quota_change_rate` to the commands of a request.
//!
//! Only a request's first counted command can wait or be refused, so the quota never leaves half of a request's
//! additions behind. A [withdrawal](Operation::is_withdrawal) is never refused. It counts only if it had no effect, and
//! while the quota is exhausted, such a repetition gets its response from a dry run, without an audit entry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use revoq_credentials::{Outcome, Refusal, Revision};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::command::Growth;
use revoq_state::low_disk::{Effect, effect};
use revoq_state::{Command, Operation};

use super::AdminOperations;
use crate::access::AuthorizationProof;
use crate::access::change_rates::Turn;

/// The revision at which a command was applied, and its result.
type Proposed = (Revision, Result<Outcome, Refusal>);

/// How the quota applies to the next command.
#[derive(Clone, Default)]
pub(super) enum Metering {
    /// Outside a request, each command needs its own turn.
    #[default]
    Command,
    /// Whether the request has had its turn.
    Request(Arc<AtomicBool>),
    Exempt,
}

impl AdminOperations {
    /// For changes that are counted already or limited in another way, and for deletions in the message log.
    pub(super) fn without_change_rate(&self) -> AdminOperations {
        self.with(|request| request.metering = Metering::Exempt)
    }

    /// Counts changes against the caller's quota, and waits for the request's turn.
    pub(super) async fn count_changes(
        &self,
        permit: AuthorizationProof<'_>,
        changes: u64,
    ) -> Result<(), Error> {
        let Some(quota) = self.access.change_quota(permit.caller())? else { return Ok(()) };
        let rates = &self.access.change_rates;
        match &self.request.metering {
            Metering::Exempt => return Ok(()),
            Metering::Request(had_turn) if had_turn.load(Ordering::Relaxed) => {
                rates.charge(quota, changes);
                return Ok(());
            }
            Metering::Request(_) | Metering::Command => {}
        }
        match rates.request(quota, changes) {
            Turn::After(wait) if wait.is_zero() => {}
            Turn::After(wait) => tokio::time::sleep(wait).await,
            Turn::Refused(wait) => {
                self.state.counts.state_limit("quota_change_rate");
                let retry_after_s = u32::try_from(wait.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX);
                return Err(Error::ChangeRate { per_minute: quota.per_minute, retry_after_s });
            }
        }
        if let Metering::Request(had_turn) = &self.request.metering {
            had_turn.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Proposes a command within the caller's quota.
    pub(super) async fn propose_metered(
        &self,
        permit: AuthorizationProof<'_>,
        command: Command,
    ) -> Result<Proposed, Error> {
        let operation = &command.operation;
        let quota = self.access.change_quota(permit.caller())?;
        let Some(quota) = quota.filter(|_| operation.growth() != Growth::Upkeep) else {
            return self.cluster.propose_command(command).await;
        };
        if !operation.is_withdrawal() {
            self.count_changes(permit, counted_changes(operation)).await?;
            return self.cluster.propose_command(command).await;
        }
        if self.access.change_rates.is_exhausted(quota)
            && let Some(repeated) = self.result_without_effect(permit, command.clone()).await?
        {
            self.state.counts.state_limit("quota_change_rate");
            return Ok(repeated);
        }
        let is_only_audited = matches!(operation, Operation::RecordRefusal { .. });
        let (revision, done) = self.cluster.propose_command(command).await?;
        if is_only_audited || !done.as_ref().is_ok_and(|done| done.changed > 0 || done.unchanged == 0) {
            self.access.change_rates.charge(quota, 1);
        }
        Ok((revision, done))
    }

    /// Returns the result of a command that would write nothing but audit entries.
    async fn result_without_effect(
        &self,
        permit: AuthorizationProof<'_>,
        command: Command,
    ) -> Result<Option<Proposed>, Error> {
        let reader = self.read(permit).await?;
        let applied = Revision(reader.applied());
        // A concurrent attempt may have made the change, and the commit then returns its outcome without a write.
        if let Some(once) = &command.idempotency
            && revoq_state::query::stored_outcome(&reader, once, command.time)?.is_some()
        {
            return Ok(None);
        }
        let command = Command::new(command.actor, command.time, command.operation);
        Ok(match run_blocking(move || Ok(effect(&reader, applied, &command)?)).await? {
            Effect::None(result) => Some((applied, result)),
            Effect::Some(_) => None,
        })
    }
}

/// Returns how many changes an operation counts as.
pub(super) fn counted_changes(operation: &Operation) -> u64 {
    match operation {
        Operation::Batch { operations, .. } => operations.iter().map(counted_changes).sum(),
        operation => u64::from(!operation.is_withdrawal()),
    }
}
