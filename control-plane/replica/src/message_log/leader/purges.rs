//! Purges the sessions of permanently invalid credentials, and the data of deleted tenants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_consensus::Group;
use revoq_credentials::lineage::LineageChange;
use revoq_credentials::query::AdmissionEvaluator;
use revoq_credentials::{AuthorityView, Change, Event, Fingerprint, TenantName, query};
use revoq_message_log::PurgeCredentialCommand;
use revoq_rows::ReadError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::clock::millis;
use crate::error::Error;
use crate::state::machine::CredentialStateMachine;

/// A new leader repeats the purges of the last lease period plus this time, in case its predecessor did not
/// finish them.
const REPEAT_MARGIN: Duration = Duration::from_secs(60);
/// After an authority or tenant becomes permanently invalid, all sessions are scanned twice. The delay before
/// the second scan is one lease period plus this time. By then, no client that was authenticated before the
/// change can still be accepted.
const RESCAN_DELAY: Duration = Duration::from_secs(10);
/// The step, in revisions, of the backward search for a point in time.
const STRIDE: u64 = 1_000;

/// Purges the sessions of credentials as they become permanently invalid, starting with recent changes.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let lately = context.cluster.fencing.leases.lease() + REPEAT_MARGIN;
    let since = context.cluster.state.clock.stamp().0.saturating_sub(millis(lately));
    let mut after = revision_before(&context.cluster.state.group, since)?;
    // The previous leader may have stopped partway through a purge that began before the events that are
    // replayed here.
    let mut later = Some(Instant::now());
    loop {
        let mut events = std::pin::pin!(context.cluster.fencing.events(after));
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                () = sleep_until(later.unwrap_or_else(Instant::now)), if later.is_some() => {
                    let is_done = scan_all_sessions(&context, &commands).await?;
                    later = (!is_done).then(|| Instant::now() + RESCAN_DELAY);
                    continue;
                }
            };
            let Some(Ok(event)) = event else { break };
            if purge(&event, &commands).await {
                scan_all_sessions(&context, &commands).await?;
                later = Some(Instant::now() + context.cluster.fencing.leases.lease() + RESCAN_DELAY);
            }
        }
        // Some events are unavailable, so any credential may have become invalid.
        after = context.cluster.state.stale_read()?.applied();
        scan_all_sessions(&context, &commands).await?;
        later = Some(Instant::now() + context.cluster.fencing.leases.lease() + RESCAN_DELAY);
    }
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

/// Purges the sessions of the credentials that an event permanently invalidates. Returns `true` if the event
/// also invalidates credentials that it does not list, such as those of an authority or tenant.
async fn purge(event: &Event, commands: &mpsc::Sender<LeaderCommand>) -> bool {
    let mut is_wide = false;
    for change in &event.changes {
        match change {
            Change::Denied(denial) if denial.state.ends_sessions(denial.reason) => {
                send(commands, denial.fingerprint, event.revision.0).await;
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

async fn send(commands: &mpsc::Sender<LeaderCommand>, fingerprint: Fingerprint, revision: u64) {
    let fingerprint = revoq_message_log::Fingerprint(fingerprint.0);
    // Sending fails only after the driver has stopped, which also cancels this task.
    let _ = commands
        .send(LeaderCommand::Purge(PurgeCredentialCommand { fingerprint, revision, publishes_wills: true }))
        .await;
}

/// Purges the sessions of all permanently invalid credentials, and the data of deleted tenants.
/// Returns `false` if it must be retried.
async fn scan_all_sessions(
    context: &Arc<LeaderContext>,
    commands: &mpsc::Sender<LeaderCommand>,
) -> Result<bool, Error> {
    let state = Arc::clone(context);
    let (revision, ended) = run_blocking(move || ended(&state)).await?;
    for fingerprint in ended {
        send(commands, fingerprint, revision).await;
    }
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
