//! Streams between two nodes. The node that joined later connects, and both ends then run the same code.

use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{FutureExt, Stream};
use prometheus_client::metrics::counter::Counter;
use revoq_proto::v1::MeshFrame;
use tokio::task::yield_now;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tonic::{Status, Streaming};

use super::peer::MeshPeer;
use super::{AckUrgency, Mesh, MeshInboundHandler};
use crate::receive_progress::ReceiveProgress;

/// Each node sends a frame at least this often, as a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A link that receives no byte for this long is considered dead. The next link resumes where it ended.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_800); // limit: mesh
/// The maximum delay before received items are acknowledged. Items that the peer is waiting on are
/// acknowledged immediately.
const ACK_DELAY: Duration = Duration::from_millis(20);

/// The incoming half of a stream.
pub(super) struct IncomingMeshFrames {
    pub(super) frames: Streaming<MeshFrame>,
    pub(super) progress: ReceiveProgress,
}

/// The outgoing half of a stream.
pub(super) struct OutgoingMeshFrames {
    pub(super) peer: Arc<MeshPeer>,
    pub(super) stream: u64,
    /// Counts sent frames.
    pub(super) frames: Counter,
}

impl Stream for OutgoingMeshFrames {
    type Item = MeshFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MeshFrame>> {
        let frame = ready!(self.peer.sending.lock().poll_frame(cx, self.stream));
        self.frames.inc_by(frame.is_some().into());
        Poll::Ready(frame)
    }
}

/// Reads a stream and delivers its messages, until it ends. [`deliver_rest`] must follow.
pub(super) async fn read_stream(
    mesh: &Mesh,
    inbound: &dyn MeshInboundHandler,
    peer: &Arc<MeshPeer>,
    stream: u64,
    IncomingMeshFrames { mut frames, progress }: IncomingMeshFrames,
) -> Result<(), Status> {
    // The heartbeats of all links are in phase, so that they wake the node only once.
    let mut heartbeats = interval_at(mesh.created, HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let receive = |frame: Result<Option<MeshFrame>, Status>| {
        let frame = frame?.ok_or_else(|| Status::unavailable("the other node ended the stream"))?;
        mesh.receive(inbound, peer, stream, frame)
    };
    let mut ack_at = None;
    let mut has_backlog = false;
    // The work since the task has last yielded.
    let mut steps = 0;
    loop {
        let may_read = !has_backlog || mesh.may_read(peer);
        tokio::select! {
            frame = frames.message(), if may_read => steps += receive(frame)?,
            () = ready(()), if has_backlog => {}
            () = sleep_until_some(ack_at) => {
                peer.sending.lock().schedule_acknowledgement();
                ack_at = None;
            }
            _ = heartbeats.tick() => {
                if may_read && progress.silence() > IDLE_TIMEOUT {
                    return Err(Status::unavailable("the other node is silent"));
                }
                peer.sending.lock().schedule_frame();
            }
            () = peer.gone.cancelled() => return Ok(()),
        }
        // The frames behind a backlog may have the messages of other tenants.
        while has_backlog
            && steps < mesh.steps_max()
            && mesh.may_read(peer)
            && let Some(frame) = frames.message().now_or_never()
        {
            steps += receive(frame)?;
        }
        let delivered = mesh.deliver(inbound, peer);
        has_backlog = delivered.has_more;
        schedule_acknowledgement(peer, delivered.ack, &mut ack_at);
        steps += delivered.steps;
        if steps >= mesh.steps_max() {
            steps = 0;
            yield_now().await;
        }
    }
}

/// Delivers the messages that a stream has left behind. The peer may never open another one.
pub(super) async fn deliver_rest(mesh: Arc<Mesh>, inbound: Arc<dyn MeshInboundHandler>, peer: Arc<MeshPeer>) {
    loop {
        let delivered = mesh.deliver(&*inbound, &peer);
        if delivered.ack.is_some() {
            peer.sending.lock().schedule_acknowledgement();
        }
        if !delivered.has_more {
            return;
        }
        yield_now().await;
    }
}

/// Sends an urgent acknowledgement now, and sets `ack_at` for any other.
fn schedule_acknowledgement(peer: &MeshPeer, urgency: Option<AckUrgency>, ack_at: &mut Option<Instant>) {
    match urgency {
        Some(AckUrgency::Now) => {
            peer.sending.lock().schedule_frame();
            *ack_at = None;
        }
        Some(AckUrgency::Soon) => _ = ack_at.get_or_insert_with(|| Instant::now() + ACK_DELAY),
        None => {}
    }
}

async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}
