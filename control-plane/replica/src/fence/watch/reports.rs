//! After a recovery, keeps broker nodes that may lack a lost denial waiting while the others report.
use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::NodeId;
use revoq_lease::MonotonicTime;

/// How long running broker nodes have to find the recovered replica, from when the first node does.
const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// A report counts as finished once it has made no progress for this long.
const REPORT_PAUSE: Duration = Duration::from_secs(3);

/// The reason that a waiting node logs.
pub(super) const AWAITS_REPORTS: &str =
    "the cluster was recovered, and other broker nodes may still report lost denials; retrying shortly";

/// The progress of the reports to this replica.
#[derive(Default)]
pub struct DenialReports(Mutex<ReportProgress>);

#[derive(Default)]
struct ReportProgress {
    first_contact: Option<MonotonicTime>,
    busy_until: MonotonicTime,
    has_lost_view: bool,
    /// The nodes that have kept a view through the recovery, and whether they report its denials.
    returned: HashMap<NodeId, bool>,
}

impl DenialReports {
    /// Records that a node has a view of an earlier epoch.
    pub fn record_return(&self, now: MonotonicTime, node: NodeId, is_reporting: bool) {
        let mut progress = self.0.lock();
        progress.first_contact.get_or_insert(now);
        progress.returned.insert(node, is_reporting);
        if is_reporting {
            progress.busy_until = now + REPORT_PAUSE;
        }
    }

    /// Records that a node has a view at a revision that the recovery lost.
    pub fn record_lost_view(&self) {
        self.0.lock().has_lost_view = true;
    }

    pub(crate) fn has_lost_view(&self) -> bool {
        self.0.lock().has_lost_view
    }

    /// Records that a report is still being applied.
    pub(crate) fn record_progress(&self, now: MonotonicTime) {
        self.0.lock().busy_until = now + REPORT_PAUSE;
    }

    /// Returns whether a node must wait for its snapshot. `known` are the nodes that predate the recovery.
    pub(super) fn delays(&self, now: MonotonicTime, node: NodeId, known: &[NodeId]) -> bool {
        let mut progress = self.0.lock();
        let is_early = now < *progress.first_contact.get_or_insert(now) + RECONNECT_TIME;
        let expects_more = match progress.returned.get(&node) {
            Some(true) => return false,
            // Its clients are running out of their grace period, so it waits only for known nodes.
            Some(false) => known.iter().any(|other| !progress.returned.contains_key(other)),
            None => true,
        };
        now < progress.busy_until || (is_early && expects_more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AHEAD: NodeId = NodeId(1);
    const BEHIND: NodeId = NodeId(2);
    const RESTARTED: NodeId = NodeId(3);

    #[test]
    fn nodes_wait_until_the_others_have_reported_or_had_their_time() {
        let reports = DenialReports::default();
        let at = MonotonicTime::from_secs;
        let delayed =
            |now| [AHEAD, BEHIND, RESTARTED].map(|node| reports.delays(at(now), node, &[AHEAD, BEHIND]));
        reports.record_return(at(100), BEHIND, false);
        assert_eq!(delayed(100), [true; 3]);
        reports.record_return(at(101), AHEAD, true);
        assert_eq!(delayed(103), [false, true, true]);
        assert_eq!(delayed(104), [false, false, true]);
        reports.record_progress(at(109));
        assert_eq!(delayed(111), [false, true, true]);
        assert_eq!(delayed(112), [false; 3]);
        assert!(!reports.delays(at(112), BEHIND, &[NodeId(9)]), "a silent node has had its time");
    }
}
