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

/// Each node sends a frame at least this often, as a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A stream that receives nothing for this long is considered dead.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1_800);
/// See [`IdleTimeout`].
const IDLE_DOUBLINGS_MAX: u32 = 6;
/// The maximum delay before received items are acknowledged. Items that the peer is waiting on are
/// acknowledged immediately.
const ACK_DELAY: Duration = Duration::from_millis(20);

/// The idle timeout of a peer's streams. A large frame on a slow link looks like silence, and every new stream
/// sends it again. The timeout therefore doubles each time it expires, until frames arrive promptly again.
#[derive(Default, Debug)]
pub(super) struct IdleTimeout {
    doublings: u32,
}

impl IdleTimeout {
    /// Returns whether a stream must be closed after this much silence.
    fn expire(&mut self, silence: Duration) -> bool {
        let has_expired = silence > IDLE_TIMEOUT * (1_u32 << self.doublings);
        self.doublings = (self.doublings + u32::from(has_expired)).min(IDLE_DOUBLINGS_MAX);
        has_expired
    }

    /// Records a frame that ended `silence`. The first frames of a stream precede the large one, so they do not count.
    fn record_frame(&mut self, stream_age: Duration, silence: Duration) {
        if stream_age > IDLE_TIMEOUT && silence <= IDLE_TIMEOUT {
            self.doublings = 0;
        }
    }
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
    mut frames: Streaming<MeshFrame>,
) -> Result<(), Status> {
    // The heartbeats of all links are in phase, so that they wake the node only once.
    let mut heartbeats = interval_at(mesh.created, HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let opened = Instant::now();
    let mut last_frame_at = opened;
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
                let previous = std::mem::replace(&mut last_frame_at, Instant::now());
                peer.idle_timeout.lock().record_frame(last_frame_at - opened, last_frame_at - previous);
                let has_items = frame.last > 0;
                match mesh.receive(inbound, peer, stream, frame)? {
                    AckUrgency::Now => {
                        peer.sending.lock().schedule_frame();
                        ack_at = None;
                    }
                    AckUrgency::Soon if has_items => _ = ack_at.get_or_insert(last_frame_at + ACK_DELAY),
                    AckUrgency::Soon => {}
                }
            }
            () = ack => {
                peer.sending.lock().schedule_acknowledgement();
                ack_at = None;
            }
            _ = heartbeats.tick() => {
                if peer.idle_timeout.lock().expire(last_frame_at.elapsed()) {
                    return Err(Status::unavailable("the other node is silent"));
                }
                peer.sending.lock().schedule_frame();
            }
            () = peer.gone.cancelled() => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_timeout_grows_until_a_slow_frame_arrives() {
        let (mut timeout, transfer) = (IdleTimeout::default(), 3 * IDLE_TIMEOUT);
        for expires in [true, true, false] {
            timeout.record_frame(Duration::ZERO, Duration::ZERO);
            assert_eq!(timeout.expire(transfer), expires);
        }
        timeout.record_frame(transfer, transfer);
        assert!(!timeout.expire(transfer));
        timeout.record_frame(transfer + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        assert!(timeout.expire(IDLE_TIMEOUT + HEARTBEAT_INTERVAL));
    }
}
