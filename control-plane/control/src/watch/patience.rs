//! Disconnects brokers that are silent or do not read.
use std::sync::Arc;
use std::time::Duration;

use revoq_lease::Moment;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::links::Links;
use super::watcher::Watcher;
use crate::counts::CutOff;
use crate::lease::moment;

/// A broker renews three times per lease. One that is silent for a lease plus this time is presumed dead.
const SILENCE: Duration = Duration::from_secs(10);

/// A broker that reads no pending message for this long is disconnected, so that it reconnects and resyncs.
const STALL: Duration = Duration::from_secs(30);

/// The stall timeout during a snapshot. It is shorter because other brokers may be waiting for the permit.
const STALL_SNAPSHOT: Duration = Duration::from_secs(5);

/// How often silence and stalls are checked.
const LOOK: Duration = Duration::from_secs(2);

/// Checks all brokers until `stop`. One shared timer is cheaper than one per broker.
pub(crate) async fn patience(links: Arc<Links>, stop: CancellationToken) {
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = looks.tick() => {}
            () = stop.cancelled() => return,
        }
        let (now, lease) = (moment(), links.liaison.lease());
        // Hold the permits until all streams are closed, so that a broker waiting for one sees no partial
        // result.
        let mut permits = Vec::new();
        for watcher in links.watchers.all() {
            if let Some((why, status)) = over(&watcher, now, lease) {
                links.counts.cut_off(why);
                permits.extend(watcher.close(status));
            }
        }
    }
}

/// Returns why a broker must be disconnected, if it must.
fn over(watcher: &Watcher, now: Moment, lease: Duration) -> Option<(CutOff, Status)> {
    if watcher.silent(now) > lease + SILENCE {
        let status = Status::deadline_exceeded("the broker was silent for longer than a lease");
        return Some((CutOff::Silent, status));
    }
    let patience = if watcher.sending().is_some() { STALL_SNAPSHOT } else { STALL };
    let stalls = watcher.stalled(now) > patience;
    stalls.then(|| (CutOff::Stalled, Status::aborted("the broker does not read its stream")))
}

#[cfg(test)]
mod tests {
    use revoq_credentials::NodeId;
    use revoq_lease::IncarnationId;
    use revoq_proto::v1::broker_message::Hello;

    use super::*;

    #[test]
    fn silent_and_stalled_brokers_are_disconnected() {
        let watcher = Watcher::new(NodeId(7), IncarnationId([1; 16]), &Hello::default());
        let (short, long) = (Duration::from_secs(5), Duration::from_secs(60));
        let after = |seconds, lease| {
            over(&watcher, moment() + Duration::from_secs(seconds), lease).map(|(why, _)| why)
        };
        assert_eq!(after(14, short), None);
        assert_eq!(after(16, short), Some(CutOff::Silent));
        watcher.taken();
        assert_eq!(after(29, long), None);
        assert_eq!(after(31, long), Some(CutOff::Stalled));
        watcher.asked();
        assert_eq!(after(31, long), None, "the broker reads again");
    }
}
