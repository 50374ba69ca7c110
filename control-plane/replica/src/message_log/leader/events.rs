//! Driver: commits the `events` setting to the message log, and publishes credential and fence events.

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::settings::events::EventSettings;
use revoq_credentials::{Feature, Revision, SessionStorageMode};
use revoq_message_log::events::{AuditCursor, EventBody, TenantEvent};
use revoq_message_log::query;
use revoq_rows::Reader;
use revoq_state::cluster::epoch;
use revoq_state::{plan, query as credentials};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::fence_doubts::{FenceDoubts, Verdicts};
use super::{LeaderCommand, LeaderContext, audit_events};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::fence::compat::older_leader;

/// The minimum time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum time between two checks while work remains. The wait for a broker node can end without a commit.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a check that found the message log behind.
#[derive(Default)]
struct PendingWork {
    commands: Vec<LeaderCommand>,
    /// The revisions whose fence events wait for a verdict.
    unevaluated: Vec<Revision>,
}

/// Follows the credential state. Each check starts from the state of both logs, and its commands are
/// idempotent, so a new leader needs nothing from its predecessor.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let (mut state, mut log) = (context.cluster.state.group.applied(), context.group.applied());
    let mut doubts = FenceDoubts::default();
    loop {
        state.mark_unchanged();
        log.mark_unchanged();
        let mut work = None;
        if context.cluster.state.is_in_use(Feature::Events) && context.cluster.state.is_open() {
            let (context, verdicts) = (Arc::clone(&context), Arc::clone(&doubts.verdicts));
            work = run_blocking(move || check(&context, &verdicts)).await?;
        }
        let is_behind = work.is_some();
        let PendingWork { commands: ready, unevaluated } = work.unwrap_or_default();
        doubts.request(&context.cluster, unevaluated);
        for command in ready {
            // Sending fails only after the driver has stopped, which also cancels this task.
            let _ = commands.send(command).await;
        }
        sleep(CHECK_INTERVAL).await;
        tokio::select! {
            updated = doubts.updated() => updated?,
            _ = state.changed() => {}
            _ = log.changed(), if is_behind => {}
            () = sleep(RECHECK_INTERVAL), if is_behind => {}
        }
    }
}

/// Returns `None` if the message log is up to date.
fn check(context: &LeaderContext, verdicts: &Verdicts) -> Result<Option<PendingWork>, Error> {
    let (log, state) = (context.group.reader()?, context.cluster.state.stale_read()?);
    let mut work = PendingWork::default();
    if !query::compat::has_events(&log)? {
        return Ok(Some(work));
    }
    if let Some(epoch) = epoch::current(&state)?.filter(|epoch| epoch.first.0 <= log.applied())
        && let Some(batch) = query::rewind_audit_cursor(&log, epoch.first.0, epoch.last_entry)?
    {
        work.commands.push(LeaderCommand::PublishEvents(batch));
        return Ok(Some(work));
    }
    let settings = credentials::event_settings(&state)?;
    work.commands = setting_changes(&log, &settings)?;
    let mut is_postponed = false;
    if credentials::settings(&state)?.sessions == SessionStorageMode::Replicated {
        let Some(cursor) = query::audit_cursor(&log)? else { return Ok(Some(work)) };
        is_postponed =
            settings.values().any(Option::is_some) && is_next_fence_unconfirmed(context, &state, cursor)?;
        let completed = if is_postponed { Revision(0) } else { credentials::kept_fences(&state)?.until };
        let now = context.cluster.state.clock.now();
        let next_batch = |completed| audit_events::next_batch(&state, &settings, cursor, completed, now);
        let mut batch = next_batch(completed)?;
        for revision in batch.iter().flat_map(|batch| &batch.events).filter_map(fenced_revision) {
            if !verdicts.contains_key(&revision) && plan::may_be_in_doubt(&state, revision)? {
                work.unevaluated.push(revision);
            }
        }
        if let Some(first) = work.unevaluated.first() {
            (batch, is_postponed) = (next_batch(Revision(first.0 - 1))?, true);
        }
        if let Some(mut batch) = batch {
            batch
                .events
                .retain(|event| fenced_revision(event).is_none_or(|of| verdicts.get(&of) != Some(&true)));
            work.commands.push(LeaderCommand::PublishEvents(batch));
        }
    }
    Ok(Some(work).filter(|work| is_postponed || !work.commands.is_empty()))
}

/// Whether the next fence event must wait for the migration to format 4, or for a broker node that an older leader
/// may have overlooked.
fn is_next_fence_unconfirmed(
    context: &LeaderContext,
    state: &StateReader,
    cursor: AuditCursor,
) -> Result<bool, Error> {
    let Some(next) = credentials::audit(state, cursor.fences, 1)?.pop() else { return Ok(false) };
    Ok(credentials::is_migrating(state)?
        || credentials::unfenced_migration(state, next.revision)?.is_some()
        || !older_leader::missing_from_stored(&context.cluster.fencing, state, next.revision)?.is_empty())
}

fn fenced_revision(event: &TenantEvent) -> Option<Revision> {
    match &event.body {
        EventBody::Fence(fence) => Some(Revision(fence.revision)),
        _ => None,
    }
}

/// The cluster's value comes after the tenants' values, so that it never applies to a tenant that has its own.
fn setting_changes(log: &dyn Reader, wanted: &EventSettings) -> Result<Vec<LeaderCommand>, Error> {
    let (mut committed, mut changes) = (query::event_settings(log)?, Vec::new());
    for (tenant, since) in wanted.iter().rev() {
        let is_enabled = Some(since.is_some());
        if committed.remove(tenant) != is_enabled {
            changes.push(LeaderCommand::SetEvents { tenant: tenant.clone(), is_enabled });
        }
    }
    changes.extend(committed.into_keys().map(|tenant| LeaderCommand::SetEvents { tenant, is_enabled: None }));
    Ok(changes)
}
