//! Driver: commits the `events` setting to the message log, and publishes credential and fence events.

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::settings::events::EventSettings;
use revoq_credentials::{Feature, Revision, SessionStorageMode};
use revoq_message_log::events::{AuditCursor, EventBatch};
use revoq_message_log::{Position, query};
use revoq_rows::Reader;
use revoq_state::cluster::epoch;
use revoq_state::{plan, query as credentials};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::fence_doubts::{self, FenceDoubts};
use super::held_fences::HeldFences;
use super::{LeaderCommand, LeaderContext, audit_events};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::fence::compat::older_leader;

/// The minimum time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum time between two checks while work remains. The wait for a broker node can end without a commit.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of this leader that the stored cursor does not show.
#[derive(Default)]
struct EventProgress {
    /// The last audit entry whose fence event is held, deferred or published.
    examined: u64,
    /// The last audit entry that was counted as [incomplete](audit_events::last_incomplete_entry).
    skipped: u64,
    held: HeldFences,
    /// The stored cursor that the last batch continues. The driver applies every command, or cancels this task.
    sent_at: Option<(AuditCursor, Position)>,
    /// Whether fence events [must wait](is_next_fence_unconfirmed).
    is_postponed: bool,
}

/// Follows the credential state. A new leader continues at the stored cursor, and needs nothing from its predecessor.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let (mut state, mut log) = (context.cluster.state.group.applied(), context.group.applied());
    let mut progress = EventProgress::default();
    let mut doubts = FenceDoubts::new(context.cluster.state.counts.clone());
    loop {
        state.mark_unchanged();
        log.mark_unchanged();
        let mut work = None;
        if context.cluster.state.is_in_use(Feature::Events) && context.cluster.state.is_open() {
            let context = Arc::clone(&context);
            (work, progress) = run_blocking(move || Ok((check(&context, &mut progress)?, progress))).await?;
        }
        let is_behind = work.is_some();
        let held = i64::try_from(progress.held.len()).unwrap_or(i64::MAX);
        context.cluster.state.counts.messages.held_fences.set(held);
        for (tenant, revisions) in progress.held.unevaluated().into_iter().filter(|_| !progress.is_postponed)
        {
            let cluster = Arc::clone(&context.cluster);
            doubts.request(tenant, move || fence_doubts::evaluate(&cluster, revisions));
        }
        for command in work.into_iter().flatten() {
            // Sending fails only after the driver has stopped, which also cancels this task.
            let _ = commands.send(command).await;
        }
        sleep(CHECK_INTERVAL).await;
        tokio::select! {
            verdicts = doubts.next() => progress.held.handle_verdicts(&verdicts?),
            _ = state.changed() => {}
            _ = log.changed(), if is_behind => {}
            () = sleep(RECHECK_INTERVAL), if is_behind => {}
        }
    }
}

/// Returns the commands that are due, or `None` if the message log is up to date.
fn check(context: &LeaderContext, progress: &mut EventProgress) -> Result<Option<Vec<LeaderCommand>>, Error> {
    let (log, state) = (context.group.reader()?, context.cluster.state.stale_read()?);
    if !query::compat::has_events(&log)? {
        return Ok(Some(Vec::new()));
    }
    if let Some(epoch) = epoch::current(&state)?.filter(|epoch| epoch.first.0 <= log.applied())
        && let Some(batch) = query::rewind_audit_cursor(&log, epoch.first.0, epoch.last_entry)?
    {
        *progress = EventProgress::default();
        return Ok(Some(vec![LeaderCommand::PublishEvents(batch)]));
    }
    let settings = credentials::event_settings(&state)?;
    let mut commands = setting_changes(&log, &settings)?;
    let mut is_waiting = false;
    if credentials::settings(&state)?.sessions == SessionStorageMode::Replicated {
        let stored = query::audit_cursor(&log)?.filter(|stored| Some(*stored) != progress.sent_at);
        let Some((cursor, position)) = stored else { return Ok(Some(commands)) };
        let batch = next_batch(context, &state, &settings, cursor, progress)?;
        if batch.to != cursor || !batch.events.is_empty() {
            progress.sent_at = Some((cursor, position));
            commands.push(LeaderCommand::PublishEvents(batch));
        }
        is_waiting = progress.is_postponed || !progress.held.is_empty();
    }
    Ok(Some(commands).filter(|commands| is_waiting || !commands.is_empty()))
}

/// The credential events after the stored cursor, and the fence events that are due.
fn next_batch(
    context: &LeaderContext,
    state: &StateReader,
    settings: &EventSettings,
    stored: AuditCursor,
    progress: &mut EventProgress,
) -> Result<EventBatch, Error> {
    let EventProgress { examined, skipped, held, is_postponed, .. } = progress;
    let from = AuditCursor { fences: stored.fences.max(*examined), ..stored };
    let is_enabled = settings.values().any(Option::is_some);
    *is_postponed = is_enabled
        && (is_next_fence_unconfirmed(context, state, from.fences)?
            || (from != stored && is_next_fence_unconfirmed(context, state, stored.fences)?));
    let completed = if *is_postponed { Revision(0) } else { credentials::kept_fences(state)?.until };
    let now = context.cluster.state.clock.now();
    let needs_verdict = |revision| plan::may_be_in_doubt(state, revision);
    let EventBatch { from, mut to, mut events } =
        audit_events::next_events(state, settings, from, completed, now)?;
    *examined = to.fences;
    if is_enabled {
        let read = held.deferred_after().fold(from.fences, u64::min).max(*skipped);
        *skipped = audit_events::last_incomplete_entry(state)?;
        let cause = "their audit entries or stored fences were deleted first";
        context.cluster.state.counts.skipped_events(skipped.saturating_sub(read), cause);
    }
    held.hold(&mut events, from.fences, needs_verdict)?;
    held.resume(|after| audit_events::reread_fences(state, (after, to.fences), now), needs_verdict)?;
    if !*is_postponed {
        held.release(&mut events, now);
    }
    if let Some(oldest) = held.oldest() {
        to.fences = credentials::last_audit_where(state, |entry| entry.revision < oldest)?.min(to.fences);
    }
    to.fences = held.deferred_after().fold(to.fences, u64::min);
    Ok(EventBatch { from: stored, to, events })
}

/// Whether the fence event after an audit entry must wait for the migration to format 4, or for a broker node that an
/// older leader may have overlooked.
fn is_next_fence_unconfirmed(
    context: &LeaderContext,
    state: &StateReader,
    after: u64,
) -> Result<bool, Error> {
    let Some(next) = credentials::audit(state, after, 1)?.pop() else { return Ok(false) };
    Ok(credentials::is_migrating(state)?
        || credentials::unfenced_migration(state, next.revision)?.is_some()
        || !older_leader::missing_from_stored(&context.cluster.fencing, state, next.revision)?.is_empty())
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
