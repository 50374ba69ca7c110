//! Forced recovery: begins an [epoch] on the surviving replica, and repeats the denials that it had missed.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use futures_util::future::try_join_all;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::{Config, Group, StateReader, Store, Survivor, force_single_member};
use revoq_credentials::audit::is_broker_node;
use revoq_credentials::{Change, Millis, Revision};
use revoq_state::recovery::reports::{ChangesSinceRecovery, STEPS_PER_DENIAL_MAX};
use revoq_state::recovery::{RecoveryStep, epoch};
use revoq_state::{Command, Operation};
use tracing::{error, warn};

use super::backup::{RestoreSource, catch_up, mark_recent_certificates};
use super::{ACTOR, Cluster};
use crate::blocking::run_blocking;
use crate::clock::moment;
use crate::error::Error;
use crate::fence::lease::LeaseBackend as _;
use crate::memory::MemoryBudget;
use crate::state::MESSAGES_GROUP;
use crate::state::data::DataDirectory;
use crate::state::feed::EventFeed;
use crate::state::machine::CredentialStateMachine;

/// The number of denials that are proposed concurrently, so that they share a commit.
const CONCURRENT_DENIALS: usize = 64;

/// Makes a stopped replica the only member of its groups, in a new epoch. `config` is the credentials group's.
/// The replica first catches up from `archives`.
#[boxed]
pub async fn force(
    data: &DataDirectory,
    config: &Config,
    address: &str,
    now: Millis,
    archives: &[RestoreSource],
    memory: MemoryBudget,
) -> Result<(), Error> {
    let key = Arc::new(data.keyring()?);
    let machine = CredentialStateMachine::new(Arc::new(EventFeed::new(0, 0)), key.clone(), Arc::default());
    let begin = |state: &StateReader, kept| {
        let step = RecoveryStep::Force { kept: Revision(kept) };
        let command = Command::new(AuthenticatedCaller::Local.to_string(), now, step.into());
        let first = epoch::first_revision(state, Revision(state.applied()), now)?;
        Ok::<_, Error>((first.0, Some(command.encode())))
    };
    let store = Store::open_with(data.state(), memory.credential_store())?;
    let restart = async {
        let mut survivor = Survivor::open(&store, config, Arc::new(machine)).await?;
        if has_begun_epoch(data, &survivor.reader()?)? {
            return Ok(());
        }
        catch_up(&mut survivor, data, &key, archives, memory).await?;
        let rows = survivor.rows();
        mark_recent_certificates(&rows, now).await?;
        // The state of an interrupted run may include entries that were never committed.
        let kept = survivor.reader()?.applied().min(data.kept_revision()?.unwrap_or(u64::MAX));
        data.write_kept_revision(kept)?;
        survivor.restart(address, 0, |state| begin(state, kept)).await
    };
    let restarted = restart.await;
    store.close().await;
    restarted?;
    if Store::is_in(data.messages()) {
        force_single_member(data.messages(), MESSAGES_GROUP, config.node, address).await?;
    }
    Ok(())
}

/// Whether an interrupted run of the pending recovery has begun its epoch, and applied the membership that follows.
/// A second epoch would hide where the lost history began, which audit replay and the reports of broker nodes need.
fn has_begun_epoch(data: &DataDirectory, state: &StateReader) -> Result<bool, Error> {
    let Some(kept) = data.kept_revision()? else { return Ok(false) };
    Ok(epoch::current(state)?.is_some_and(|epoch| kept < epoch.first.0 && epoch.first.0 < state.applied()))
}

/// Whether a recovery began the current epoch, and every later event is still stored.
fn has_all_events_of_epoch(group: &Group, state: &StateReader) -> Result<bool, Error> {
    let Some(epoch) = epoch::current(state)? else { return Ok(false) };
    match group.changes(epoch.first.0, 1) {
        Err(revoq_consensus::Error::Compacted { .. }) => Ok(false),
        changes => Ok(changes.map(|_| true)?),
    }
}

impl Cluster {
    /// Puts denials in force that the broker node `actor` has from the history before the revision `first`.
    /// When this returns, this replica has applied them.
    #[boxed]
    pub async fn repeat_denials(
        &self,
        actor: &str,
        first: Revision,
        denials: Vec<Change>,
    ) -> Result<(), Error> {
        let state = self.state.read().await?;
        let group = self.state.group.clone();
        let (missing, later) = run_blocking(move || {
            let mut candidates = Vec::new();
            let mut later = ChangesSinceRecovery::default();
            for denial in denials {
                candidates.extend(ChangesSinceRecovery::may_repeat(&state, &denial)?.then_some(denial));
            }
            if !candidates.is_empty() {
                // Only the earlier events show which suspension a reactivation has ended.
                let has_all_events = has_all_events_of_epoch(&group, &state)?;
                group.each_event_after(first.0, &mut |event| {
                    if has_all_events || event.action != "reactivate" {
                        later.record(event, is_broker_node(&event.actor));
                    }
                })?;
            }
            let mut missing = Vec::new();
            for denial in candidates {
                missing.extend(later.repeat(&state, &denial)?.map(|_| denial));
            }
            Ok((missing, later))
        })
        .await?;
        // One kind at a time, because the denial of a device also denies its credentials.
        let kinds = missing.chunk_by(|one, next| std::mem::discriminant(one) == std::mem::discriminant(next));
        let batches: Vec<_> = kinds.flat_map(|kind| kind.chunks(CONCURRENT_DENIALS)).collect();
        for batch in batches {
            self.fencing.links.reports.record_progress(moment());
            let results =
                try_join_all(batch.iter().map(|denial| self.repeat_denial(actor, denial, &later))).await?;
            let count = |wanted| results.iter().filter(|result| **result == wanted).count() as u64;
            let repeated = count(Repetition::Done);
            let failed = count(Repetition::Failed);
            if repeated + failed > 0 {
                self.propose(ACTOR, RecoveryStep::NoteReport { repeated, failed }.into()).await??;
            }
        }
        Ok(())
    }

    async fn repeat_denial(
        &self,
        actor: &str,
        denial: &Change,
        later: &ChangesSinceRecovery,
    ) -> Result<Repetition, Error> {
        let mut result = Repetition::Unnecessary;
        let mut steps = 0;
        loop {
            let next = later.repeat(&self.state.read().await?, denial)?;
            let Some(operation) = next else { return Ok(result) };
            let action = operation.action().to_owned();
            let subject = operation.subject();
            if steps == STEPS_PER_DENIAL_MAX || !operation.features().all(|one| self.state.is_in_use(one)) {
                error!(action, subject, "cannot repeat a denial that the recovery lost; repeat it manually");
                let code = "failed_precondition".to_owned();
                let detail = "lost in a recovery: repeat it".to_owned();
                self.propose(
                    actor,
                    Operation::RecordRefusal {
                        action,
                        subject,
                        code,
                        detail,
                        target: Some(operation.target()),
                    },
                )
                .await??;
                return Ok(Repetition::Failed);
            }
            // A refusal usually means that another node's report came first.
            if self.propose(actor, operation).await?.is_ok() {
                warn!(action, subject, "repeated a denial that the recovery lost");
                result = Repetition::Done;
            }
            steps += 1;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Repetition {
    Unnecessary,
    Done,
    Failed,
}
