//! Streams between two nodes. The node that joined later connects, and both ends then run the same code.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use prometheus_client::metrics::counter::Counter;
use revoq_proto::v1::MeshFrame;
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

/// Reads a stream until it ends.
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
    let mut ack_at = None;
    loop {
        let ack = async {
            match ack_at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            frame = frames.message() => {
                let frame = frame?.ok_or_else(|| Status::unavailable("the other node ended the stream"))?;
                let has_items = frame.last > 0;
                match mesh.receive(inbound, peer, stream, frame)? {
                    AckUrgency::Now => {
                        peer.sending.lock().schedule_frame();
                        ack_at = None;
                    }
                    AckUrgency::Soon if has_items => _ = ack_at.get_or_insert_with(|| Instant::now() + ACK_DELAY),
                    AckUrgency::Soon => {}
                }
            }
            () = ack => {
                peer.sending.lock().schedule_acknowledgement();
                ack_at = None;
            }
            _ = heartbeats.tick() => {
                if progress.silence() > IDLE_TIMEOUT {
                    return Err(Status::unavailable("the other node is silent"));
                }
                peer.sending.lock().schedule_frame();
            }
            () = peer.gone.cancelled() => return Ok(()),
        }
    }
}
