//! Purges the sessions of permanently invalid credentials, and the data of deleted tenants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_consensus::Group;
use revoq_credentials::query::Admissions;
use revoq_credentials::{AuthorityView, Change, Event, Fingerprint, TenantName, query};
use revoq_message_log::Purge;
use revoq_rows::ReadError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{Backing, Chore};
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::lease::millis;
use crate::machine::Credentials;

/// A new leader repeats the purges of the last lease period plus this time, in case its predecessor did not
/// finish them.
const AGAIN: Duration = Duration::from_secs(60);
/// After an authority or tenant becomes permanently invalid, all sessions are scanned twice. The second scan
/// runs a lease plus this time later, when no client that was authenticated before the change can still be
/// accepted.
const LATER: Duration = Duration::from_secs(10);
/// The step, in revisions, of the backward search for a point in time.
const STRIDE: u64 = 1_000;

/// Purges the sessions of credentials as they become permanently invalid, starting with recent changes.
///
/// # Errors
/// The state cannot be read. Otherwise the task runs until the driver stops.
pub(super) async fn follow(backing: Arc<Backing>, chores: mpsc::Sender<Chore>) -> Result<(), Error> {
    let lately = backing.plane.leases.lease() + AGAIN;
    let since = backing.plane.clock.stamp().0.saturating_sub(millis(lately));
    let mut after = revision_before(&backing.plane.group, since)?;
    // The previous leader may have stopped partway through a purge that began before that.
    let mut later = Some(Instant::now());
    loop {
        let mut events = std::pin::pin!(backing.plane.events(after));
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                () = sleep_until(later.unwrap_or_else(Instant::now)), if later.is_some() => {
                    let is_done = look_at_all(&backing, &chores).await?;
                    later = (!is_done).then(|| Instant::now() + LATER);
                    continue;
                }
            };
            let Some(Ok(event)) = event else { break };
            if purge(&event, &chores).await {
                look_at_all(&backing, &chores).await?;
                later = Some(Instant::now() + backing.plane.leases.lease() + LATER);
            }
        }
        // Some events are unavailable, so any credential may have become invalid.
        after = backing.plane.stale_read()?.applied();
        look_at_all(&backing, &chores).await?;
        later = Some(Instant::now() + backing.plane.leases.lease() + LATER);
    }
}

/// Returns a revision before which all stored changes are older than `time`.
fn revision_before(group: &Group<Credentials>, time: u64) -> Result<u64, Error> {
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
async fn purge(event: &Event, chores: &mpsc::Sender<Chore>) -> bool {
    let mut is_wide = false;
    for change in &event.changes {
        match change {
            Change::Denied(denial) if denial.state.ends_sessions(denial.reason) => {
                send(chores, denial.fingerprint, event.revision.0).await;
            }
            Change::Tenant { state, .. } | Change::Authority(AuthorityView { state, .. }) => {
                is_wide |= state.ends_sessions(None);
            }
            Change::SerialRevoked(_) => is_wide = true,
            _ => {}
        }
    }
    is_wide
}

async fn send(chores: &mpsc::Sender<Chore>, fingerprint: Fingerprint, revision: u64) {
    let fingerprint = revoq_message_log::Fingerprint(fingerprint.0);
    // Sending fails only after the driver has stopped, which also cancels this task.
    let _ = chores.send(Chore::Purge(Purge { fingerprint, revision, publishes_wills: true })).await;
}

/// Purges the sessions of all permanently invalid credentials, and the data of deleted tenants.
/// Returns `false` if it must be retried.
async fn look_at_all(backing: &Arc<Backing>, chores: &mpsc::Sender<Chore>) -> Result<bool, Error> {
    let state = Arc::clone(backing);
    let (revision, ended) = off_the_workers(move || ended(&state)).await?;
    for fingerprint in ended {
        send(chores, fingerprint, revision).await;
    }
    // The set of tenants is unknown while the credentials group has no quorum.
    let forgotten = forget_tenants(backing, chores).await;
    Ok(forgotten.inspect_err(|error| debug!(%error, "cannot purge deleted tenants yet")).is_ok())
}

/// Schedules the deletion of the data of deleted tenants.
async fn forget_tenants(backing: &Arc<Backing>, chores: &mpsc::Sender<Chore>) -> Result<(), Error> {
    let group = backing.group.clone();
    let tenants = off_the_workers(move || Ok(revoq_message_log::query::tenants(&group.reader()?)?)).await?;
    // This read is newer than the list above, so a missing tenant has been deleted.
    let state = backing.plane.read().await?;
    let gone = off_the_workers(move || {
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
        let _ = chores.send(Chore::Forget { tenant }).await;
    }
    Ok(())
}

/// Returns the applied revision, and the credentials that have sessions but are permanently invalid at it.
fn ended(backing: &Backing) -> Result<(u64, Vec<Fingerprint>), Error> {
    let (state, sessions) = (backing.plane.stale_read()?, backing.group.reader()?);
    let (mut ended, mut failed) = (Vec::new(), Ok(()));
    let mut admissions = Admissions::new(&state)?;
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
    admissions: &mut Admissions<'_>,
    fingerprint: &Fingerprint,
    tenant: &str,
) -> Result<bool, ReadError> {
    let Ok(tenant) = tenant.parse::<TenantName>() else { return Ok(false) };
    let owner = admissions.session_owner(&tenant, fingerprint)?;
    Ok(admissions.view().ends_session(&owner))
}
