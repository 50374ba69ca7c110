//! Streams between two nodes. The node that joined later connects, and both ends then run the same code.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use prometheus_client::metrics::counter::Counter;
use revoq_credentials::TenantName;
use revoq_overload::Share;
use revoq_proto::v1::MeshFrame;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};
use tonic::{Status, Streaming};

use super::peer::MeshPeer;
use super::{Mesh, MeshInboundHandler};
use crate::receive_progress::ReceiveProgress;
use crate::scheduler::{Owner, Scheduler, is_slice_over, requeue};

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

/// The receiving side of all links.
#[derive(Clone)]
pub(super) struct MeshReceiver {
    pub(super) mesh: Arc<Mesh>,
    pub(super) inbound: Arc<dyn MeshInboundHandler>,
    pub(super) scheduler: Arc<Scheduler>,
}

impl MeshReceiver {
    /// Reads a stream until it ends.
    pub(super) async fn read_stream(
        &self,
        peer: &Arc<MeshPeer>,
        stream: u64,
        IncomingMeshFrames { mut frames, progress }: IncomingMeshFrames,
    ) -> Result<(), Status> {
        // The heartbeats of all links are in phase, so that they wake the node only once.
        let mut heartbeats = interval_at(self.mesh.created, HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut ack_at = None;
        let has_backlog = || peer.receiving.lock().inbox.backlog().is_some();
        loop {
            let may_read = self.mesh.has_room(&peer.receiving.lock().inbox);
            tokio::select! {
                frame = frames.message(), if may_read => {
                    let frame = frame?.ok_or_else(|| Status::unavailable("the other node ended the stream"))?;
                    if frame.last > 0 {
                        ack_at.get_or_insert_with(|| Instant::now() + ACK_DELAY);
                    }
                    self.mesh.receive(&*self.inbound, peer, stream, frame, |tenant| self.start_delivery(peer, tenant))?;
                    consume_budget().await;
                }
                () = peer.has_room.notified(), if !may_read => {}
                () = sleep_until_some(ack_at) => {
                    ack_at = has_backlog().then(|| Instant::now() + ACK_DELAY);
                    peer.sending.lock().schedule_acknowledgement();
                }
                _ = heartbeats.tick() => {
                    if may_read && progress.silence() > IDLE_TIMEOUT {
                        return Err(Status::unavailable("the other node is silent"));
                    }
                    peer.sending.lock().schedule_frame();
                }
                () = peer.gone.cancelled() => return Ok(()),
            }
        }
    }

    /// Delivers a tenant's messages in a task that outlasts the stream. It takes turns with the tenant's subscribers,
    /// and so cannot fill their mailboxes faster than they get CPU time.
    fn start_delivery(&self, peer: &Arc<MeshPeer>, tenant: TenantName) {
        let MeshReceiver { mesh, inbound, .. } = self.clone();
        let peer = peer.clone();
        self.scheduler.spawn(Owner::of(Share::of(&tenant)), async move {
            while mesh.deliver(&*inbound, &peer, &tenant, is_slice_over) {
                requeue().await;
            }
        });
    }
}

async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}
