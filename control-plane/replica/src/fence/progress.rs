//! Follows a fence from any replica, at the current leader and across leader changes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::{Stream, once, unfold};
use revoq_credentials::{Millis, NodeId, Revision};
use revoq_proto::convert::values::optional_time;
use revoq_proto::v1;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;
use tonic::{Code, Status};
use tracing::debug;

use crate::fence::Fencing;
use crate::fence::stored::stored_fence;

/// How long a fence waits for a leader before it gives up.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between attempts. An election takes a few hundred milliseconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The progress of a fence.
pub struct FenceUpdate {
    pub revision: Revision,
    /// The progress on each known broker node.
    pub nodes: Vec<NodeFenceProgress>,
    /// No node is waiting: this is the last update.
    pub complete: bool,
}

impl FenceUpdate {
    /// Removes the number of sessions cut, and also the time taken to cut them, because that time would
    /// reveal the approximate number.
    pub fn without_counts(mut self) -> FenceUpdate {
        for node in &mut self.nodes {
            (node.sessions_cut, node.gate) = (0, Duration::ZERO);
        }
        self
    }
}

/// The progress of a fence on one broker node.
pub struct NodeFenceProgress {
    pub node: NodeId,
    pub name: String,
    pub state: NodeFenceState,
    pub sessions_cut: u64,
    /// The time from the node's receipt of the event until it shut its last gate.
    pub gate: Duration,
    /// The time from the leader's commit until it received the acknowledgement.
    pub confirmed: Duration,
    /// When lease and grace end, for a node that is waiting or fenced.
    pub until: Option<Millis>,
    /// The node is fenced because a successor proved that its process has exited.
    pub exited: bool,
    /// The administrator who declared the node dead, or empty.
    pub declared_dead_by: String,
}

pub enum NodeFenceState {
    /// The node has neither acknowledged the revision nor lost its lease yet.
    Waiting,
    /// Its gates for the revision are shut.
    Confirmed,
    /// It serves no clients: its lease and grace period have expired, or its process has exited.
    Fenced,
    /// Its grace period is unlimited, so it may serve indefinitely.
    Unconfirmed,
    /// An unknown state, reported by a leader of a later release.
    Other(i32),
}

type FenceUpdateStream = Pin<Box<dyn Stream<Item = Result<v1::FenceUpdate, Status>> + Send>>;

struct FenceSubscription {
    fencing: Arc<Fencing>,
    revision: u64,
    updates: Option<FenceUpdateStream>,
    done: bool,
}

/// Streams the fence of a revision. Fails immediately if the revision is not committed.
pub async fn fence(
    fencing: Arc<Fencing>,
    Revision(revision): Revision,
) -> Result<impl Stream<Item = Result<FenceUpdate, Status>> + use<>, Status> {
    let updates = open_updates(&fencing, revision).await?;
    let following = FenceSubscription { fencing, revision, updates: Some(updates), done: false };
    Ok(unfold(following, |mut following| async {
        let update = following.next().await?;
        Some((update.map(FenceUpdate::from), following))
    }))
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
async fn open_updates(fencing: &Fencing, revision: u64) -> Result<FenceUpdateStream, Status> {
    if let Some(over) = stored_fence(&fencing.state, revision)? {
        return Ok(Box::pin(once(ready(Ok(over)))));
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

async fn at_leader(fencing: &Fencing, revision: u64) -> Result<FenceUpdateStream, Status> {
    let leadership = fencing.state.group.leadership().borrow().clone();
    if leadership.is_leader {
        return Ok(Box::pin(fencing.leases.fence(revision).await?));
    }
    let address = leadership.leader_address.ok_or_else(|| Status::unavailable("no leader is known"))?;
    let updates = fencing.state.peers.client(&address)?.fence(v1::PeerFenceRequest { revision }).await?;
    Ok(Box::pin(updates.into_inner()))
}

impl From<v1::FenceUpdate> for FenceUpdate {
    fn from(wire: v1::FenceUpdate) -> FenceUpdate {
        let nodes = wire.nodes.into_iter().map(NodeFenceProgress::from).collect();
        FenceUpdate { revision: Revision(wire.revision), nodes, complete: wire.complete }
    }
}

impl From<v1::FenceNode> for NodeFenceProgress {
    fn from(wire: v1::FenceNode) -> NodeFenceProgress {
        NodeFenceProgress {
            node: NodeId(wire.node),
            name: wire.name,
            state: match v1::FenceState::try_from(wire.state) {
                Ok(v1::FenceState::Waiting) => NodeFenceState::Waiting,
                Ok(v1::FenceState::Confirmed) => NodeFenceState::Confirmed,
                Ok(v1::FenceState::Fenced) => NodeFenceState::Fenced,
                Ok(v1::FenceState::Unconfirmed) => NodeFenceState::Unconfirmed,
                Ok(v1::FenceState::Unspecified) | Err(_) => NodeFenceState::Other(wire.state),
            },
            sessions_cut: wire.sessions_cut,
            gate: Duration::from_micros(wire.gate_micros),
            confirmed: Duration::from_micros(wire.confirmed_micros),
            until: optional_time(wire.until_ms),
            exited: wire.exited,
            declared_dead_by: wire.declared_dead_by,
        }
    }
}
