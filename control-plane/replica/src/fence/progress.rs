//! Follows a fence from any replica, at the current leader and across leader changes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::{Stream, once, unfold};
use revoq_credentials::Revision;
use revoq_proto::v1;
use revoq_state::recovery::epoch;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;
use tonic::{Code, Status};
use tracing::debug;

use crate::error::Error;
use crate::fence::Fencing;
use crate::fence::stored::stored_fence;

/// How long a fence waits for a leader before it gives up.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between attempts. An election takes a few hundred milliseconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

type FenceUpdateStream = Pin<Box<dyn Stream<Item = Result<v1::FenceUpdate, Status>> + Send>>;

struct FenceSubscription {
    fencing: Arc<Fencing>,
    revision: u64,
    updates: Option<FenceUpdateStream>,
    done: bool,
}

impl Fencing {
    /// Streams the fence of a revision. Fails immediately if the revision is not committed, or was lost.
    pub async fn fence(
        self: &Arc<Self>,
        Revision(revision): Revision,
    ) -> Result<impl Stream<Item = Result<v1::FenceUpdate, Status>> + use<>, Status> {
        let updates = open_updates(self, revision).await?;
        let fencing = Arc::clone(self);
        let following = FenceSubscription { fencing, revision, updates: Some(updates), done: false };
        Ok(unfold(following, |mut following| async {
            let update = following.next().await?;
            Some((update, following))
        }))
    }
}

impl FenceSubscription {
    async fn next(&mut self) -> Option<Result<v1::FenceUpdate, Status>> {
        while !self.done {
            let updates = match &mut self.updates {
                Some(updates) => updates,
                None => match open_updates(&self.fencing, self.revision).await {
                    Ok(updates) => self.updates.insert(updates),
                    Err(status) => {
                        self.done = true;
                        return Some(Err(status));
                    }
                },
            };
            match updates.next().await {
                Some(Ok(update)) => {
                    self.done = update.complete;
                    return Some(Ok(update));
                }
                Some(Err(status)) if !is_retryable(&status) => {
                    self.done = true;
                    return Some(Err(status));
                }
                Some(Err(_)) | None => self.updates = None,
            }
        }
        None
    }
}

/// Returns whether a retry, at this or another replica, may succeed.
fn is_retryable(status: &Status) -> bool {
    let codes =
        [Code::FailedPrecondition, Code::Unavailable, Code::Cancelled, Code::Unknown, Code::DeadlineExceeded];
    codes.contains(&status.code())
}

/// Returns the stored fence, or else follows it at the leader, waiting for an election if necessary.
async fn open_updates(fencing: &Arc<Fencing>, revision: u64) -> Result<FenceUpdateStream, Status> {
    if let Some(over) = stored_fence(&fencing.state, revision)? {
        return Ok(Box::pin(once(ready(Ok(over)))));
    }
    let lost = epoch::lost_by(&fencing.state.stale_read()?, Revision(revision)).map_err(Error::from)?;
    if let Some(epoch::Epoch { time, kept, .. }) = lost {
        return Err(Status::out_of_range(format!(
            "revision {revision} was lost when the cluster was recovered from revision {kept} at {time}; check \
             whether the change is in force, and repeat it if not"
        )));
    }
    let end = Instant::now() + LEADER_WAIT_TIMEOUT;
    loop {
        let status = match at_leader(fencing, revision).await {
            Ok(updates) => return Ok(updates),
            Err(status) if !is_retryable(&status) || Instant::now() > end => return Err(status),
            Err(status) => status,
        };
        debug!(revision, reason = status.message(), "cannot follow a fence at the leader; retrying");
        sleep(RETRY_INTERVAL).await;
    }
}

async fn at_leader(fencing: &Arc<Fencing>, revision: u64) -> Result<FenceUpdateStream, Status> {
    let leadership = fencing.state.group.leadership().borrow().clone();
    if leadership.is_leader {
        return Ok(Box::pin(fencing.leases.fence(revision).await?));
    }
    let address = leadership.leader_address.ok_or_else(|| Status::unavailable("no leader is known"))?;
    let group = fencing.state.group.clone();
    let mut succeeded = Box::pin(async move { group.until_succeeded(leadership.term).await });
    let mut leader = fencing.state.peers.client(&address)?;
    let updates = tokio::select! {
        updates = leader.fence(v1::PeerFenceRequest { revision }) => updates?.into_inner(),
        () = &mut succeeded => return Err(Status::unavailable("the leader has changed")),
    };
    Ok(Box::pin(futures_util::StreamExt::take_until(updates, succeeded)))
}
