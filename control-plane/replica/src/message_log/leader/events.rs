//! Driver: commits the `events` setting to the message log, and publishes credential and fence events.

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::settings::events::EventSettings;
use revoq_credentials::{Feature, SessionStorageMode};
use revoq_message_log::events::{AuditCursor, EventBatch};
use revoq_message_log::{Position, query};
use revoq_rows::Reader;
use revoq_state::query as credentials;
use revoq_state::recovery::epoch;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{LeaderCommand, LeaderContext, audit_events};
use crate::blocking::run_blocking;
use crate::error::Error;

/// The minimum time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum time between two checks while work remains.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of this leader that the stored cursor does not show.
#[derive(Default)]
struct EventProgress {
    /// The last audit entry that was counted as [incomplete](audit_events::last_incomplete_entry).
    skipped: u64,
    /// The stored cursor that the last batch continues. The driver applies every command, or cancels this task.
    sent_at: Option<(AuditCursor, Position)>,
}

/// Follows the credential state. A new leader continues at the stored cursor, and needs nothing from its predecessor.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut state = context.cluster.state.group.applied();
    let mut log = context.group.applied();
    let mut progress = EventProgress::default();
    loop {
        state.mark_unchanged();
        log.mark_unchanged();
        let mut work = None;
        if context.cluster.state.is_in_use(Feature::Events) && context.cluster.state.is_open() {
            let context = Arc::clone(&context);
            (work, progress) = run_blocking(move || Ok((check(&context, &mut progress)?, progress))).await?;
        }
        let is_behind = work.is_some();
        for command in work.into_iter().flatten() {
            // Sending fails only after the driver has stopped, which also cancels this task.
            let _ = commands.send(command).await;
        }
        sleep(CHECK_INTERVAL).await;
        tokio::select! {
            _ = state.changed() => {}
            _ = log.changed(), if is_behind => {}
            () = sleep(RECHECK_INTERVAL), if is_behind => {}
        }
    }
}

/// Returns the commands that are due, or `None` if the message log is up to date.
fn check(context: &LeaderContext, progress: &mut EventProgress) -> Result<Option<Vec<LeaderCommand>>, Error> {
    let log = context.group.reader()?;
    let state = context.cluster.state.stale_read()?;
    if !query::formats::has_events(&log)? {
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
    if credentials::settings(&state)?.sessions == SessionStorageMode::Replicated {
        let stored = query::audit_cursor(&log)?.filter(|stored| Some(*stored) != progress.sent_at);
        let Some((cursor, position)) = stored else { return Ok(Some(commands)) };
        let batch = next_batch(context, &state, &settings, cursor, progress)?;
        if batch.to != cursor || !batch.events.is_empty() {
            progress.sent_at = Some((cursor, position));
            commands.push(LeaderCommand::PublishEvents(batch));
        }
    }
    Ok(Some(commands).filter(|commands| !commands.is_empty()))
}

/// The credential events after the stored cursor, and the fence events that are due.
fn next_batch(
    context: &LeaderContext,
    state: &StateReader,
    settings: &EventSettings,
    stored: AuditCursor,
    progress: &mut EventProgress,
) -> Result<EventBatch, Error> {
    let completed = credentials::kept_fences(state)?.until;
    let now = context.cluster.state.clock.now();
    let batch = audit_events::next_events(state, settings, stored, completed, now)?;
    if settings.values().any(Option::is_some) {
        let read = batch.from.fences.max(progress.skipped);
        progress.skipped = audit_events::last_incomplete_entry(state)?;
        let cause = "their audit entries or stored fences were deleted first";
        context.cluster.state.counts.skipped_events(progress.skipped.saturating_sub(read), cause);
    }
    Ok(EventBatch { from: stored, ..batch })
}

/// The cluster's value comes after the tenants' values, so that it never applies to a tenant that has its own.
fn setting_changes(log: &dyn Reader, wanted: &EventSettings) -> Result<Vec<LeaderCommand>, Error> {
    let mut committed = query::event_settings(log)?;
    let mut changes = Vec::new();
    for (tenant, since) in wanted.iter().rev() {
        let is_enabled = Some(since.is_some());
        if committed.remove(tenant) != is_enabled {
            changes.push(LeaderCommand::SetEvents { tenant: tenant.clone(), is_enabled });
        }
    }
    changes.extend(committed.into_keys().map(|tenant| LeaderCommand::SetEvents { tenant, is_enabled: None }));
    Ok(changes)
}
