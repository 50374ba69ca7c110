//! Drives [`NoticeSchedule`] on the leader: tells broker nodes that their messages do not arrive.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::NodeId;
use revoq_lease::{DueNotices, MonotonicTime, NoticeSchedule};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use tonic::Status;

use super::Fencing;
use crate::clock::moment;

/// The pause between a cause and its check, during which healthy nodes acknowledge an event.
const CHECK_PAUSE: Duration = Duration::from_millis(20);
/// The delay after a check that failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The open requests for a notice, at most one per broker node.
#[derive(Default)]
pub(crate) struct NoticeRequests {
    open: Mutex<HashMap<u64, OpenRequest>>,
    arrived: Notify,
}

struct OpenRequest {
    arrived: MonotonicTime,
    notice: oneshot::Sender<()>,
}

/// Removes a request when its caller leaves.
struct Registration<'a> {
    requests: &'a NoticeRequests,
    node: u64,
    notice: oneshot::Receiver<()>,
}

impl NoticeRequests {
    /// Waits until the node is overdue at this replica. Fails if the node sends another request meanwhile.
    pub(crate) async fn until_overdue(&self, NodeId(node): NodeId) -> Result<(), Status> {
        let (sender, notice) = oneshot::channel();
        let mut registration = Registration { requests: self, node, notice };
        self.open.lock().insert(node, OpenRequest { arrived: moment(), notice: sender });
        self.arrived.notify_one();
        (&mut registration.notice).await.map_err(|_| Status::aborted("the node has sent another request"))
    }

    fn notify(&self, nodes: &[u64]) {
        let mut open = self.open.lock();
        for request in nodes.iter().filter_map(|node| open.remove(node)) {
            // The caller may have left.
            _ = request.notice.send(());
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.notice.close();
        let mut open = self.requests.open.lock();
        if open.get(&self.node).is_some_and(|request| request.notice.is_closed()) {
            open.remove(&self.node);
        }
    }
}

/// Sends notices whenever this replica leads.
pub(crate) async fn run(fencing: Arc<Fencing>) {
    let mut leadership = fencing.state.group.leadership();
    while let Ok(term) = leadership.wait_for(|now| now.is_leader).await.map(|now| now.term) {
        tokio::select! {
            () = lead(&fencing) => {}
            _ = leadership.wait_for(|now| !now.is_leader || now.term != term) => {}
        }
    }
}

async fn lead(fencing: &Fencing) {
    let mut schedule = NoticeSchedule::default();
    let mut applied = fencing.feed.applied();
    loop {
        applied.mark_unchanged();
        let Ok(next_check) = send_due(fencing, &mut schedule).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        tokio::select! {
            () = sleep(next_check.saturating_sub(moment())) => {}
            _ = applied.changed() => sleep(CHECK_PAUSE).await,
            () = fencing.notices.arrived.notified() => sleep(CHECK_PAUSE).await,
        }
    }
}

/// Returns the time of the next check.
async fn send_due(fencing: &Fencing, schedule: &mut NoticeSchedule) -> Result<MonotonicTime, Status> {
    fencing.leases.settle(0).await?;
    let DueNotices { mut nodes, next_check } = check(fencing, schedule)?;
    if !nodes.is_empty() {
        fencing.state.group.prove_leadership().await.map_err(crate::Error::from)?;
        // An acknowledgement that a follower relays takes one hop more than a request, and has arrived meanwhile.
        let still_due = check(fencing, schedule)?.nodes;
        nodes.retain(|node| still_due.binary_search(node).is_ok());
        fencing.notices.notify(&nodes);
    }
    Ok(next_check)
}

fn check(fencing: &Fencing, schedule: &mut NoticeSchedule) -> Result<DueNotices, Status> {
    let target = fencing.feed.last_event(fencing.feed.revision());
    fencing.leases.leases(|leases| {
        let open = fencing.notices.open.lock();
        schedule.check(moment(), leases, target, |node| Some(open.get(&node)?.arrived))
    })
}
