//! Purges the sessions of permanently invalid credentials, and the data of deleted tenants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_consensus::Group;
use revoq_credentials::lineage::LineageChange;
use revoq_credentials::query::AdmissionEvaluator;
use revoq_credentials::{AuthorityView, Change, Event, Fingerprint, TenantName, query};
use revoq_message_log::{MAINTENANCE_BATCH_MAX, PurgeCredentialCommand, PurgeCursor};
use revoq_rows::ReadError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::clock::millis;
use crate::error::Error;
use crate::state::machine::CredentialStateMachine;

/// Without a stored cursor, a new leader repeats the purges of the last lease period plus this time, in case
/// its predecessor did not finish them.
const REPEAT_MARGIN: Duration = Duration::from_secs(60);
/// After an authority or tenant becomes permanently invalid, all sessions are scanned twice. The delay before
/// the second scan is one lease period plus this time. By then, no client that was authenticated before the
/// change can still be accepted.
const RESCAN_DELAY: Duration = Duration::from_secs(10);
/// The step, in revisions, of the backward search for a point in time.
const STRIDE: u64 = 1_000;
/// The minimum time between two commits of the cursor.
const CURSOR_INTERVAL: Duration = Duration::from_secs(5);

/// Purges the sessions of credentials as they become permanently invalid, starting at the stored cursor.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut stored = revoq_message_log::query::purge_cursor(&context.group.reader()?)?;
    let mut cursor = first_cursor(&context, stored)?;
    let rescan_at = || Instant::now() + context.cluster.fencing.leases.lease() + RESCAN_DELAY;
    let mut scan_at = cursor.needs_scan.then(Instant::now);
    // No scan before this time is the last one. The previous leader may have been between its two scans.
    let mut settled_at = if stored == Some(cursor) { rescan_at() } else { Instant::now() };
    let mut store_at = Instant::now();
    let events_after =
        |revision| Box::pin(context.cluster.fencing.events(revision).ready_chunks(MAINTENANCE_BATCH_MAX));
    let mut events = events_after(cursor.revision);
    loop {
        cursor.needs_scan = scan_at.is_some();
        tokio::select! {
            batch = events.next() => {
                let (batch, mut purges, mut is_wide) = (batch.unwrap_or_default(), Vec::new(), false);
                for event in batch.iter().flatten() {
                    is_wide |= collect_purges(event, &mut purges);
                    cursor.revision = event.revision.0;
                }
                send(&context, &commands, &purges).await?;
                if batch.last().is_none_or(Result::is_err) {
                    // Some events are unavailable, so any credential may have become invalid.
                    cursor.revision = context.cluster.state.stale_read()?.applied();
                    (events, is_wide) = (events_after(cursor.revision), true);
                }
                if is_wide {
                    scan_all_sessions(&context, &commands).await?;
                    settled_at = rescan_at();
                    scan_at = Some(settled_at);
                }
            }
            () = sleep_until(scan_at.unwrap_or_else(Instant::now)), if scan_at.is_some() => {
                let again = (Instant::now() < settled_at).then_some(settled_at);
                let is_done = scan_all_sessions(&context, &commands).await?;
                scan_at = if is_done { again } else { Some(Instant::now() + RESCAN_DELAY) };
            }
            () = sleep_until(store_at), if stored != Some(cursor) => {
                store_at = Instant::now() + CURSOR_INTERVAL;
                if context.is_maintenance_incremental()? {
                    stored = Some(cursor);
                    // As in `send`.
                    let _ = commands.send(LeaderCommand::SetPurgeCursor(cursor)).await;
                }
            }
        }
    }
}

/// Returns the stored cursor, unless it refers to a credential state that has been replaced.
fn first_cursor(context: &LeaderContext, stored: Option<PurgeCursor>) -> Result<PurgeCursor, Error> {
    let state = &context.cluster.state;
    let (epoch, applied) = (state.epoch()?.0, state.stale_read()?.applied());
    if let Some(stored) = stored.filter(|stored| stored.epoch == epoch && stored.revision <= applied) {
        return Ok(stored);
    }
    let lately = context.cluster.fencing.leases.lease() + REPEAT_MARGIN;
    let revision = revision_before(&state.group, state.clock.stamp().0.saturating_sub(millis(lately)))?;
    // The previous leader may have stopped partway through a purge that began before that revision.
    Ok(PurgeCursor { epoch, revision, needs_scan: true })
}

/// Returns a revision before which all stored changes are older than `time`.
fn revision_before(group: &Group<CredentialStateMachine>, time: u64) -> Result<u64, Error> {
    let mut revision = group.reader()?.applied();
    while revision > 0 {
        revision = revision.saturating_sub(STRIDE);
        let next = match group.changes(revision, 1) {
            Err(revoq_consensus::Error::Compacted { oldest }) => return Ok(oldest.saturating_sub(1)),
            next => next?,
        };
        if let Some((_, event)) = next.first()
            && Event::decode(event).map_err(|error| Error::corrupt("a change row", error))?.time.0 < time
        {
            break;
        }
    }
    Ok(revision)
}

/// Adds a purge for each credential that an event permanently invalidates. Returns `true` if the event
/// also invalidates credentials that it does not list, such as those of an authority or tenant.
fn collect_purges(event: &Event, purges: &mut Vec<PurgeCredentialCommand>) -> bool {
    let mut is_wide = false;
    for change in &event.changes {
        match change {
            Change::Denied(denial) if denial.state.ends_sessions(denial.reason) => {
                purges.push(purge(denial.fingerprint, event.revision.0));
            }
            Change::Tenant { state, .. } | Change::Authority(AuthorityView { state, .. }) => {
                is_wide |= state.ends_sessions(None);
            }
            // The gaps are also announced when the migration has given every successor its lineage.
            Change::SerialRevoked(_)
            | Change::Lineage(LineageChange::Exemption(.., None) | LineageChange::Gaps(_)) => is_wide = true,
            _ => {}
        }
    }
    is_wide
}

fn purge(fingerprint: Fingerprint, revision: u64) -> PurgeCredentialCommand {
    let fingerprint = revoq_message_log::Fingerprint(fingerprint.0);
    PurgeCredentialCommand { fingerprint, revision, publishes_wills: true }
}

/// Submits purges in batches. A credential without sessions needs one too, which rejects the claims that are
/// still in flight.
async fn send(
    context: &LeaderContext,
    commands: &mpsc::Sender<LeaderCommand>,
    purges: &[PurgeCredentialCommand],
) -> Result<(), Error> {
    let batches: Vec<_> = context.batches(purges)?.collect();
    for batch in batches {
        // Sending fails only after the driver has stopped, which also cancels this task.
        let _ = commands.send(LeaderCommand::Purge(batch)).await;
    }
    Ok(())
}

/// Purges the sessions of all permanently invalid credentials, and the data of deleted tenants.
/// Returns `false` if it must be retried.
async fn scan_all_sessions(
    context: &Arc<LeaderContext>,
    commands: &mpsc::Sender<LeaderCommand>,
) -> Result<bool, Error> {
    let state = Arc::clone(context);
    let (revision, ended) = run_blocking(move || ended(&state)).await?;
    let purges: Vec<_> = ended.into_iter().map(|fingerprint| purge(fingerprint, revision)).collect();
    send(context, commands, &purges).await?;
    // The set of tenants is unknown while the credentials group has no quorum.
    let forgotten = discard_deleted_tenants(context, commands).await;
    Ok(forgotten.inspect_err(|error| debug!(%error, "cannot purge deleted tenants yet")).is_ok())
}

/// Schedules the deletion of the data of deleted tenants.
async fn discard_deleted_tenants(
    context: &Arc<LeaderContext>,
    commands: &mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let group = context.group.clone();
    let tenants = run_blocking(move || Ok(revoq_message_log::query::tenants(&group.reader()?)?)).await?;
    // This read is newer than the list above, so a missing tenant has been deleted.
    let state = context.cluster.state.read().await?;
    let gone = run_blocking(move || {
        let mut gone = Vec::new();
        for tenant in tenants {
            if let Ok(name) = tenant.parse::<TenantName>()
                && query::tenant(&state, &name)?.is_none()
            {
                gone.push(tenant);
            }
        }
        Ok(gone)
    });
    for tenant in gone.await? {
        // As in `send`.
        let _ = commands.send(LeaderCommand::DiscardTenant { tenant }).await;
    }
    Ok(())
}

/// Returns the applied revision, and the credentials that have sessions but are permanently invalid at that
/// revision.
fn ended(context: &LeaderContext) -> Result<(u64, Vec<Fingerprint>), Error> {
    let (state, sessions) = (context.cluster.state.stale_read()?, context.group.reader()?);
    let (mut ended, mut failed) = (Vec::new(), Ok(()));
    let mut admissions = AdmissionEvaluator::new(&state)?;
    revoq_message_log::query::credentials(&sessions, |fingerprint, tenant| {
        let fingerprint = Fingerprint(fingerprint.0);
        match has_ended(&mut admissions, &fingerprint, tenant) {
            Ok(true) if ended.last() != Some(&fingerprint) => ended.push(fingerprint),
            Ok(_) => {}
            Err(error) => failed = Err(error),
        }
        failed.is_ok()
    })?;
    failed?;
    Ok((state.applied(), ended))
}

/// Returns whether a tenant's sessions that used a credential must end.
fn has_ended(
    admissions: &mut AdmissionEvaluator<'_>,
    fingerprint: &Fingerprint,
    tenant: &str,
) -> Result<bool, ReadError> {
    let Ok(tenant) = tenant.parse::<TenantName>() else { return Ok(false) };
    let owner = admissions.session_owner(&tenant, fingerprint)?;
    Ok(admissions.view().ends_session(&owner))
}
