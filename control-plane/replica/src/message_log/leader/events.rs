//! Driver: commits the `events` setting to the message log, and publishes credential and fence events.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::settings::events::EventSettings;
use revoq_credentials::{Feature, SessionStorageMode};
use revoq_message_log::query;
use revoq_rows::Reader;
use revoq_state::cluster::epoch;
use revoq_state::query as credentials;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{LeaderCommand, LeaderContext, audit_events};
use crate::blocking::run_blocking;
use crate::error::Error;

/// The minimum time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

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
    loop {
        state.mark_unchanged();
        log.mark_unchanged();
        let mut work = None;
        if context.cluster.state.is_in_use(Feature::Events) && context.cluster.state.is_open() {
            let context = Arc::clone(&context);
            work = run_blocking(move || check(&context)).await?;
        }
        let waits_for_log = work.is_some();
        for command in work.into_iter().flatten() {
            // Sending fails only after the driver has stopped, which also cancels this task.
            let _ = commands.send(command).await;
        }
        sleep(CHECK_INTERVAL).await;
        tokio::select! {
            _ = state.changed() => {}
            _ = log.changed(), if waits_for_log => {}
        }
    }
}

/// Returns the commands to submit, or `None` if the message log is up to date.
fn check(context: &LeaderContext) -> Result<Option<Vec<LeaderCommand>>, Error> {
    let (log, state) = (context.group.reader()?, context.cluster.state.stale_read()?);
    if !query::compat::has_events(&log)? {
        return Ok(Some(Vec::new()));
    }
    if let Some(epoch) = epoch::current(&state)?.filter(|epoch| epoch.first.0 <= log.applied())
        && let Some(batch) = query::rewind_audit_cursor(&log, epoch.first.0, epoch.last_entry)?
    {
        return Ok(Some(vec![LeaderCommand::PublishEvents(batch)]));
    }
    let settings = credentials::event_settings(&state)?;
    let mut commands = setting_changes(&log, &settings)?;
    if credentials::settings(&state)?.sessions == SessionStorageMode::Replicated {
        let Some(cursor) = query::audit_cursor(&log)? else { return Ok(Some(commands)) };
        let batch = audit_events::next_batch(&state, &settings, cursor, context.cluster.state.clock.now())?;
        commands.extend(batch.map(LeaderCommand::PublishEvents));
    }
    Ok(Some(commands).filter(|commands| !commands.is_empty()))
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
