//! Purges the sessions of permanently invalid credentials, and the data of deleted tenants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_consensus::Group;
use revoq_credentials::lineage::LineageChange;
use revoq_credentials::{Change, Event, Fingerprint, TenantName};
use revoq_message_log::{MAINTENANCE_BATCH_MAX, PurgeCredentialCommand, PurgeCursor, query as log};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, AdmissionEvaluator, dependents};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::clock::millis;
use crate::error::Error;

/// Without a stored cursor, a new leader repeats the purges of the last lease period plus this time, in case
/// its predecessor did not finish them.
const REPEAT_MARGIN: Duration = Duration::from_secs(60);
/// After an authority or tenant becomes permanently invalid, its sessions are scanned twice. The delay before
/// the second scan is one lease period plus this time. By then, no client that was authenticated before the
/// change can still be accepted.
const RESCAN_DELAY: Duration = Duration::from_secs(10);
/// The step, in revisions, of the backward search for a point in time.
const STRIDE: u64 = 1_000;
/// The minimum time between two commits of the cursor.
const CURSOR_INTERVAL: Duration = Duration::from_secs(5);
/// Beyond this many changes of one tenant, a scan covers all its sessions.
const CHANGES_PER_TENANT_MAX: usize = 1_000;

/// The sessions that a scan evaluates.
#[derive(Clone, Default)]
struct ScanScope {
    /// Set if the changes are unknown.
    is_everything: bool,
    /// The changes whose dependents are evaluated. `None` stands for the whole tenant.
    tenants: BTreeMap<TenantName, Option<Vec<Change>>>,
}

impl ScanScope {
    /// Adds the credentials that an event may invalidate without listing them.
    fn add(&mut self, event: &Event) {
        for change in &event.changes {
            // The gaps are also announced when the migration has given every successor its lineage.
            self.is_everything |= matches!(change, Change::Lineage(LineageChange::Gaps(_)));
            let Some(tenant) = dependents::tenant(change) else { continue };
            match self.tenants.entry(tenant.clone()).or_insert_with(|| Some(Vec::new())) {
                Some(changes) if changes.len() < CHANGES_PER_TENANT_MAX => changes.push(change.clone()),
                changes => *changes = None,
            }
        }
    }
}

/// Purges the sessions of credentials as they become permanently invalid, starting at the stored cursor.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut stored = log::purge_cursor(&context.group.reader()?)?;
    let mut cursor = first_cursor(&context, stored)?;
    let rescan_at = || Instant::now() + context.cluster.fencing.leases.lease() + RESCAN_DELAY;
    let mut scan_at = cursor.needs_scan.then(Instant::now);
    let mut pending = ScanScope { is_everything: cursor.needs_scan, ..ScanScope::default() };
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
                let batch = batch.unwrap_or_default();
                let mut purges = Vec::new();
                let mut scope = ScanScope::default();
                for event in batch.iter().flatten() {
                    purges.extend(listed_purges(event));
                    scope.add(event);
                    pending.add(event);
                    cursor.revision = event.revision.0;
                }
                send(&context, &commands, &purges).await?;
                if batch.last().is_none_or(Result::is_err) {
                    // Some events are unavailable, so any credential may have become invalid.
                    cursor.revision = context.cluster.state.stale_read()?.applied();
                    events = events_after(cursor.revision);
                    scope.is_everything = true;
                    pending.is_everything = true;
                }
                if scope.is_everything || !scope.tenants.is_empty() {
                    scan(&context, &commands, scope).await?;
                    settled_at = rescan_at();
                    scan_at.get_or_insert(settled_at);
                }
            }
            () = sleep_until(scan_at.unwrap_or_else(Instant::now)), if scan_at.is_some() => {
                let again = (Instant::now() < settled_at).then_some(settled_at);
                let is_done = scan(&context, &commands, pending.clone()).await?;
                scan_at = if is_done { again } else { Some(Instant::now() + RESCAN_DELAY) };
                if scan_at.is_none() {
                    pending = ScanScope::default();
                }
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
    let epoch = state.epoch()?.0;
    let applied = state.stale_read()?.applied();
    if let Some(stored) = stored.filter(|stored| stored.epoch == epoch && stored.revision <= applied) {
        return Ok(stored);
    }
    let lately = context.cluster.fencing.leases.lease() + REPEAT_MARGIN;
    let revision = revision_before(&state.group, state.clock.stamp().0.saturating_sub(millis(lately)))?;
    // The previous leader may have stopped partway through a purge that began before that revision.
    Ok(PurgeCursor { epoch, revision, needs_scan: true })
}

/// Returns a revision before which all stored changes are older than `time`.
fn revision_before(group: &Group, time: u64) -> Result<u64, Error> {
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

/// Returns a purge for each credential that an event lists as permanently invalid.
fn listed_purges(event: &Event) -> impl Iterator<Item = PurgeCredentialCommand> {
    event.changes.iter().filter_map(|change| match change {
        Change::Denied(denial) if denial.state.ends_sessions(denial.reason) => {
            Some(purge(denial.fingerprint, event.revision.0))
        }
        _ => None,
    })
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

/// Purges the sessions in `scope` whose credentials are permanently invalid, and the data of deleted tenants.
/// Returns `false` if it must be retried.
async fn scan(
    context: &Arc<LeaderContext>,
    commands: &mpsc::Sender<LeaderCommand>,
    scope: ScanScope,
) -> Result<bool, Error> {
    let state = Arc::clone(context);
    let purges = run_blocking(move || find_purges(&state, scope)).await?;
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
    let tenants = run_blocking(move || Ok(log::tenants(&group.reader()?)?)).await?;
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

/// Returns a purge for each credential in `scope` that has sessions but is permanently invalid.
fn find_purges(context: &LeaderContext, mut scope: ScanScope) -> Result<Vec<PurgeCredentialCommand>, Error> {
    let state = context.cluster.state.stale_read()?;
    let sessions = context.group.reader()?;
    if scope.is_everything {
        scope.tenants =
            log::tenants(&sessions)?.iter().filter_map(|name| Some((name.parse().ok()?, None))).collect();
    }
    let mut admissions = AdmissionEvaluator::new(&state)?;
    let mut purges = Vec::new();
    for (tenant, changes) in scope.tenants {
        let dependents =
            changes.map(|changes| dependents::certificates(&state, &tenant, &changes)).transpose()?;
        for fingerprint in with_sessions(&sessions, &tenant, dependents.flatten())? {
            let owner = admissions.session_owner(&tenant, &fingerprint)?;
            if admissions.view().ends_session(&owner) {
                purges.push(purge(fingerprint, state.applied()));
            }
        }
    }
    if scope.is_everything {
        purges.extend(
            pruned_with_sessions(&state, &sessions)?.into_iter().map(|of| purge(of, state.applied())),
        );
    }
    Ok(purges)
}

/// Returns the credentials that have sessions, although their permanent denial has been pruned. Restored messages
/// can be that much older than the credential state.
fn pruned_with_sessions(state: &dyn Reader, sessions: &dyn Reader) -> Result<Vec<Fingerprint>, ReadError> {
    let mut found = Vec::new();
    let mut page = query::pruned_denials(state, None)?;
    while !page.is_empty() {
        for denial in &page {
            if log::has_sessions(sessions, &revoq_message_log::Fingerprint(denial.fingerprint.0))?
                && query::still_ends_sessions(state, denial)?
            {
                found.push(denial.fingerprint);
            }
        }
        page = query::pruned_denials(state, page.last())?;
    }
    Ok(found)
}

/// Returns the `candidates` that have sessions. `None` stands for all credentials of the tenant.
fn with_sessions(
    sessions: &dyn Reader,
    tenant: &TenantName,
    candidates: Option<Vec<Fingerprint>>,
) -> Result<Vec<Fingerprint>, ReadError> {
    let Some(candidates) = candidates else {
        let all = log::credentials_in_tenant(sessions, tenant.as_str())?;
        return Ok(all.into_iter().map(|used| Fingerprint(used.0)).collect());
    };
    let mut found = Vec::new();
    for candidate in candidates {
        if log::has_sessions(sessions, &revoq_message_log::Fingerprint(candidate.0))? {
            found.push(candidate);
        }
    }
    Ok(found)
}
