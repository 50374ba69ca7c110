//! Driver: waits until a starting replica has caught up in every Raft group.
//!
//! Operators and orchestrators stop the next replica as soon as this replica is ready, so by then this
//! replica must be able to take the stopped replica's place. This is checked once. A later outage of the
//! message log does not make the replica unready, because load balancers would then cut administrators off
//! from revocation.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_consensus::Group;
use revoq_credentials::SessionStorageMode;
use revoq_limits::Backoff;
use revoq_replica::Error;
use revoq_replica::plane::ControlPlane;
use revoq_state::query;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// A replica has caught up if it applies everything committed so far within this time.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);
/// The delays between checks.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// Tracks whether a starting replica has caught up.
pub(crate) struct CatchUpTracker {
    pending: Mutex<Option<String>>,
}

impl CatchUpTracker {
    pub(crate) fn spawn(plane: &Arc<ControlPlane>) -> Arc<CatchUpTracker> {
        let pending = Mutex::new(Some("this replica is catching up with the credentials group".to_owned()));
        let catch_up = Arc::new(CatchUpTracker { pending });
        plane.tasks.spawn(Arc::clone(&catch_up).run(Arc::clone(plane)));
        catch_up
    }

    /// Returns what the replica is waiting for. Once this is `None`, it stays so.
    pub(crate) fn pending(&self) -> Option<String> {
        self.pending.lock().clone()
    }

    async fn run(self: Arc<Self>, plane: Arc<ControlPlane>) {
        let mut backoff = BACKOFF;
        while !is_current(&plane.state.group).await {
            sleep(backoff.fail(rand::random())).await;
        }
        backoff.reset();
        let mut last_led = Instant::now();
        loop {
            let checked = check_messages(&plane, &mut last_led).await;
            let Some(reason) = checked.unwrap_or_else(|error| Some(error.to_string())) else { break };
            *self.pending.lock() = Some(reason);
            sleep(backoff.fail(rand::random())).await;
        }
        *self.pending.lock() = None;
        info!("this replica is ready");
    }
}

async fn is_current(group: &Group) -> bool {
    group.is_voter() && matches!(timeout(CAUGHT_UP_WITHIN, group.read_barrier()).await, Ok(Ok(_)))
}

/// Returns why the message log keeps this replica from being ready. `last_led` is when the log last had a
/// leader.
async fn check_messages(plane: &ControlPlane, last_led: &mut Instant) -> Result<Option<String>, Error> {
    let has_log = {
        let reader = plane.state.stale_read()?;
        query::message_log_bootstrap_replica(&reader)?.is_some()
            || query::settings(&reader)?.sessions == SessionStorageMode::Replicated
    };
    let Some(group) = plane.messages.group() else {
        return Ok(has_log.then(|| "this replica is opening the message log".to_owned()));
    };
    if is_current(&group).await {
        return Ok(None);
    }
    let Some(outage) = plane.cluster.survey().await?.messages.and_then(|log| log.outage()) else {
        *last_led = Instant::now();
        return Ok(Some("this replica is catching up with the message log".to_owned()));
    };
    let status = group.status();
    if !status.members.iter().any(|member| member.node == status.node && member.voter) {
        return Ok(Some(format!("this replica has no complete copy of the message log, and {outage}")));
    }
    // There is no leader to catch up with, and the restart may be part of the upgrade that repairs the log.
    if last_led.elapsed() < plane.messages.election_grace() {
        return Ok(Some(outage));
    }
    warn!("this replica serves administrators, but {outage}");
    Ok(None)
}
