//! Decides whether a broker's view belongs to this cluster's current epoch.
use std::time::Duration;

use revoq_proto::v1::broker_message::{Hello, Message};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::context::WatchContext;

/// How long to spend verifying a resume point that is ahead of this replica.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
const BARRIER_RETRY: Duration = Duration::from_millis(50);

/// The steps that a broker must take before the revisions that it reports count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EpochChange {
    /// Nothing: it has no view, or one of this epoch.
    None,
    /// Acknowledge a snapshot.
    Snapshot,
}

impl EpochChange {
    /// Fails if the view is ahead of this replica, and no leader can tell whether the cluster has reached it.
    pub(super) async fn of(context: &WatchContext, hello: &Hello) -> Result<EpochChange, Status> {
        let revision = hello.revision;
        let is_foreign = revision > 0
            && (context.stored.is_of_earlier_epoch(revision)?
                || (revision > context.feed.revision() && revision > commit_index(context).await?));
        Ok(if is_foreign { EpochChange::Snapshot } else { EpochChange::None })
    }

    /// Clears the revision in a message from the broker, until the change is complete.
    pub(super) fn filter(&mut self, message: &mut Message) {
        match (*self, message) {
            (EpochChange::Snapshot, Message::Ack(_)) => *self = EpochChange::None,
            (EpochChange::Snapshot, Message::Renew(renew)) => renew.revision = 0,
            _ => {}
        }
    }
}

async fn commit_index(context: &WatchContext) -> Result<u64, Status> {
    let index = async {
        loop {
            match context.stored.barrier().await {
                Ok(index) => return index,
                Err(_) => sleep(BARRIER_RETRY).await,
            }
        }
    };
    let behind =
        |_| Status::unavailable("this replica is behind the broker's view and has no leader; try another");
    timeout(BARRIER_TIMEOUT, index).await.map_err(behind)
}
