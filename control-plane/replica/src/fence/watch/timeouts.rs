//! Disconnects brokers that are silent or do not read.
use std::sync::Arc;
use std::time::Duration;

use revoq_lease::MonotonicTime;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::context::WatchContext;
use super::watcher::BrokerWatcher;
use crate::clock::moment;
use crate::counts::StreamCloseReason;

/// A broker renews its lease three times per lease period. A broker that is silent for one lease period plus
/// this time is presumed dead.
const SILENCE_MARGIN: Duration = Duration::from_secs(10);

/// A broker that reads no pending message for this long is disconnected, so that it reconnects and resyncs.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The stall timeout during a snapshot. It is shorter because other brokers may be waiting for the permit.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How often silence and stalls are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Checks all brokers until `stop`. One shared timer is cheaper than one per broker.
pub(crate) async fn enforce_timeouts(context: Arc<WatchContext>, stop: CancellationToken) {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = checks.tick() => {}
            () = stop.cancelled() => return,
        }
        let now = moment();
        let lease = context.liaison.lease();
        // Hold the permits until all streams are closed, so that a broker that is waiting for a permit sees
        // no partial result.
        let mut permits = Vec::new();
        for watcher in context.watchers.all() {
            if let Some((why, status)) = disconnect_reason(&watcher, now, lease) {
                context.counts.cut_off(why);
                permits.extend(watcher.close(status));
            }
        }
    }
}

/// Returns why a broker must be disconnected, if it must.
fn disconnect_reason(
    watcher: &BrokerWatcher,
    now: MonotonicTime,
    lease: Duration,
) -> Option<(StreamCloseReason, Status)> {
    if watcher.silent(now) > lease + SILENCE_MARGIN {
        let status = Status::deadline_exceeded("the broker was silent for longer than a lease");
        return Some((StreamCloseReason::Silent, status));
    }
    let stall_timeout = if watcher.sending().is_some() { SNAPSHOT_STALL_TIMEOUT } else { STALL_TIMEOUT };
    let stalls = watcher.stalled(now) > stall_timeout;
    stalls.then(|| (StreamCloseReason::Stalled, Status::aborted("the broker does not read its stream")))
}

#[cfg(test)]
mod tests {
    use revoq_credentials::NodeId;
    use revoq_lease::IncarnationId;
    use revoq_proto::v1::broker_message::Hello;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_and_stalled_brokers_are_disconnected() {
        let watcher = BrokerWatcher::new(NodeId(7), IncarnationId([1; 16]), &Hello::default());
        let short = Duration::from_secs(5);
        let long = Duration::from_secs(60);
        let after = |seconds, lease| {
            disconnect_reason(&watcher, moment() + Duration::from_secs(seconds), lease).map(|(why, _)| why)
        };
        assert_eq!(after(14, short), None);
        assert_eq!(after(16, short), Some(StreamCloseReason::Silent));
        watcher.taken();
        assert_eq!(after(29, long), None);
        assert_eq!(after(31, long), Some(StreamCloseReason::Stalled));
        watcher.record_polled();
        assert_eq!(after(31, long), None, "the broker reads again");
    }
}
