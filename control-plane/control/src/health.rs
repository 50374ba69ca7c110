//! Driver: reports whether this replica can serve, for `/readyz` and gRPC health.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use revoq_replica::cluster::backup::AWAITS_REPLAY;
use revoq_replica::cluster::bootstrap::InitialMajority;
use revoq_replica::plane::ControlPlane;
use revoq_replica::state::AWAITS_MIGRATION;
use revoq_state::query;
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::catch_up::CatchUpTracker;

/// A replica that has not heard from a majority for this long is considered partitioned.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the gRPC health service checks whether an unready replica has recovered.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The readiness of a replica.
pub(crate) struct ReplicaHealth {
    plane: Arc<ControlPlane>,
    majority: Arc<InitialMajority>,
    catch_up: Arc<CatchUpTracker>,
    draining: CancellationToken,
}

impl ReplicaHealth {
    pub(crate) fn new(plane: Arc<ControlPlane>, majority: Arc<InitialMajority>) -> Arc<ReplicaHealth> {
        let catch_up = CatchUpTracker::spawn(&plane);
        Arc::new(ReplicaHealth { plane, majority, catch_up, draining: CancellationToken::new() })
    }

    /// Makes the replica unready, because it is shutting down.
    pub(crate) fn drain(&self) {
        self.draining.cancel();
    }

    /// Returns why this replica cannot serve administrators. This depends only on the credentials group, so
    /// that revocation never waits for the message log.
    pub(crate) fn unready(&self) -> Option<Cow<'static, str>> {
        if let Some(fault) = self.plane.fault() {
            return Some(Cow::Owned(fault.to_string()));
        }
        if let Some(stall) = self.plane.state.group.disk_stall() {
            return Some(Cow::Owned(stall.to_string()));
        }
        self.unavailable_reason().map(Cow::Borrowed).or_else(|| self.awaiting_majority().map(Cow::Owned))
    }

    /// Returns why `/readyz` fails. With `ignore_messages`, the replica need not have caught up since its
    /// start, and the message log's disk may be stalled.
    pub(crate) fn probe(&self, ignore_messages: bool) -> Option<Cow<'static, str>> {
        let messages = self.plane.messages.group().filter(|_| !ignore_messages);
        if let Some(stall) = messages.and_then(|group| group.disk_stall()) {
            return Some(Cow::Owned(stall.to_string()));
        }
        let catching_up = || self.catch_up.pending().filter(|_| !ignore_messages).map(Cow::Owned);
        self.unready().or_else(|| self.awaiting_replay().map(Cow::Borrowed)).or_else(catching_up)
    }

    /// Returns why a restored cluster accepts no devices yet.
    fn awaiting_replay(&self) -> Option<&'static str> {
        let restored = self.plane.state.stale_read().and_then(|reader| Ok(query::restored(&reader)?));
        restored.is_ok_and(|restored| restored.is_some()).then_some(AWAITS_REPLAY)
    }

    /// Returns why a cluster that is being bootstrapped does not serve yet.
    pub(crate) fn awaiting_majority(&self) -> Option<String> {
        self.majority.missing(|| self.plane.state.group.status())
    }

    fn unavailable_reason(&self) -> Option<&'static str> {
        if self.draining.is_cancelled() {
            return Some("shutting down");
        }
        let Ok(reader) = self.plane.state.stale_read() else { return Some("the state cannot be read") };
        match query::cluster(&reader) {
            Ok(Some(_)) => {}
            Ok(None) => return Some("this replica has not caught up with the cluster yet"),
            Err(_) => return Some("the state cannot be read"),
        }
        if self.plane.state.group.leadership().borrow().leader.is_none() {
            return Some("no leader is known");
        }
        if query::precedes_format_7(&reader).unwrap_or(true) {
            return Some(AWAITS_MIGRATION);
        }
        if self.plane.state.group.is_cut_off(PARTITION_TIMEOUT) {
            return Some("a majority of the replicas is unreachable");
        }
        let status = self.plane.state.group.status();
        let votes = status.members.iter().any(|member| member.node == status.node && member.voter);
        (!votes).then_some("this replica is not a voter yet")
    }

    /// Keeps the gRPC health service up to date until `shutdown`.
    pub(crate) async fn report(self: Arc<Self>, reporter: HealthReporter, shutdown: CancellationToken) {
        let mut leadership = self.plane.state.group.leadership();
        let mut applied = self.plane.state.group.applied();
        let mut reported = None;
        loop {
            leadership.mark_unchanged();
            applied.mark_unchanged();
            let ready = self.unready().is_none();
            if reported != Some(ready) {
                let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
                reporter.set_service_status("", status).await;
                reported = Some(ready);
            }
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { break },
                // Wakes when the initial state arrives.
                changed = applied.changed(), if !ready => if changed.is_err() { break },
                // Neither watch changes when the leader is heard again after a stall.
                () = tokio::time::sleep(RECHECK_INTERVAL), if !ready => {}
                () = self.draining.cancelled() => break,
                _ = self.plane.stopped() => break,
                () = shutdown.cancelled() => return,
            }
        }
        reporter.set_service_status("", ServingStatus::NotServing).await;
    }
}
