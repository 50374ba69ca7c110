//! Credentials that end for good: the sessions that used them end too. And what tenants leave that are no more.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_consensus::Group;
use revoq_credentials::{AuthorityView, Change, Event, Fingerprint, TenantName, query};
use revoq_rows::{ReadError, Reader};
use revoq_shard::Purge;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::{Backing, Chore};
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::lease::millis;
use crate::machine::Credentials;

/// A new leader purges again what ended in the last lease and this time beyond: the one before may not have come to it.
const AGAIN: Duration = Duration::from_secs(60);
/// After the end of an authority or a tenant all sessions are looked at twice. By the second time, a lease and this time later, no
/// client is let in any more that was judged before.
const LATER: Duration = Duration::from_secs(10);
/// Revisions that the search for a point in time goes back by.
const STRIDE: u64 = 1_000;

/// Purges the credentials that end, and at first those that have lately.
///
/// # Errors
/// The state cannot be read. It ends with the driver otherwise.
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
        // Some are not to be had, so anything may have ended.
        after = backing.plane.stale_read()?.applied();
        look_at_all(&backing, &chores).await?;
        later = Some(Instant::now() + backing.plane.leases.lease() + LATER);
    }
}

/// A revision before which everything is older than a time, as far as changes are kept.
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

/// Purges the credentials that an event ends. True: an authority or a tenant ends, with credentials that it doesn't name.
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
            _ => {}
        }
    }
    is_wide
}

async fn send(chores: &mpsc::Sender<Chore>, fingerprint: Fingerprint, revision: u64) {
    let fingerprint = revoq_shard::Fingerprint(fingerprint.0);
    // The driver that does not take it has ended, and this with it.
    let _ = chores.send(Chore::Purge(Purge { fingerprint, revision, publishes_wills: true })).await;
}

/// Purges all credentials of sessions that have ended, by whatever, and what deleted tenants have left. False: that is to be done
/// again.
async fn look_at_all(backing: &Arc<Backing>, chores: &mpsc::Sender<Chore>) -> Result<bool, Error> {
    let state = Arc::clone(backing);
    let (revision, ended) = off_the_workers(move || ended(&state)).await?;
    for fingerprint in ended {
        send(chores, fingerprint, revision).await;
    }
    // Without a quorum of credentials nobody knows which tenants there are.
    let forgotten = forget_tenants(backing, chores).await;
    Ok(forgotten.inspect_err(|error| debug!(%error, "deleted tenants keep their messages for now")).is_ok())
}

/// Has everything taken out that tenants have left which are no more.
async fn forget_tenants(backing: &Arc<Backing>, chores: &mpsc::Sender<Chore>) -> Result<(), Error> {
    let group = backing.group.clone();
    let tenants = off_the_workers(move || Ok(revoq_shard::query::tenants(&group.reader()?)?)).await?;
    // What is read now is newer than all of that: a tenant that is not there is gone.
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

/// Credentials of sessions that have ended, as of a revision.
fn ended(backing: &Backing) -> Result<(u64, Vec<Fingerprint>), Error> {
    let (state, sessions) = (backing.plane.stale_read()?, backing.group.reader()?);
    let (mut ended, mut failed) = (Vec::new(), Ok(()));
    revoq_shard::query::credentials(&sessions, |fingerprint, tenant| {
        let fingerprint = Fingerprint(fingerprint.0);
        match has_ended(&state, &fingerprint, tenant) {
            Ok(true) if ended.last() != Some(&fingerprint) => ended.push(fingerprint),
            Ok(_) => {}
            Err(error) => failed = Err(error),
        }
        failed.is_ok()
    })?;
    failed?;
    Ok((state.applied(), ended))
}

/// Whether a credential ends the sessions of a tenant that used it: for itself, or because its tenant or authority has
/// ended.
fn has_ended(state: &dyn Reader, fingerprint: &Fingerprint, tenant: &str) -> Result<bool, ReadError> {
    let denial = query::denied(state, fingerprint)?;
    if denial.is_some_and(|denial| denial.state.ends_sessions(denial.reason)) {
        return Ok(true);
    }
    let Ok(tenant) = tenant.parse::<TenantName>() else { return Ok(false) };
    if query::tenant(state, &tenant)?.is_none_or(|tenant| tenant.status.state.ends_sessions(None)) {
        return Ok(true);
    }
    let Some(authority) = query::authority_of_sessions(state, fingerprint)? else { return Ok(false) };
    let authority = query::authority(state, &tenant, &authority)?;
    Ok(authority.is_none_or(|authority| authority.status.state.ends_sessions(None)))
}
