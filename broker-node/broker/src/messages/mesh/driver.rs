//! Streams between two nodes. The node that joined later connects, and both ends then run the same code.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::Stream;
use prometheus_client::metrics::counter::Counter;
use revoq_proto::v1::MeshFrame;
use tokio::time::{Instant, interval, sleep_until};
use tonic::{Status, Streaming};

use super::peer::Peer;
use super::{Ack, Inbound, Mesh};

/// Each node sends a frame at least this often, as a heartbeat.
const WORD_INTERVAL: Duration = Duration::from_millis(500);
/// A stream that receives nothing for this long is considered dead.
const SILENCE_MAX: Duration = Duration::from_millis(1_800);
/// The maximum delay before received items are acknowledged. Items that the peer is waiting on are
/// acknowledged immediately.
const ACK_DELAY: Duration = Duration::from_millis(20);

/// The outgoing half of a stream.
pub(super) struct Outgoing {
    pub(super) peer: Arc<Peer>,
    pub(super) stream: u64,
    /// Counts sent frames.
    pub(super) frames: Counter,
}

impl Stream for Outgoing {
    type Item = MeshFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MeshFrame>> {
        let frame = ready!(self.peer.sending.lock().poll_frame(cx, self.stream));
        self.frames.inc_by(frame.is_some().into());
        Poll::Ready(frame)
    }
}

/// Reads a stream until it ends.
pub(super) async fn listen(
    mesh: &Mesh,
    inbound: &dyn Inbound,
    peer: &Arc<Peer>,
    stream: u64,
    mut frames: Streaming<MeshFrame>,
) -> Result<(), Status> {
    let mut words = interval(WORD_INTERVAL);
    let mut heard = Instant::now();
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
                heard = Instant::now();
                let has_items = frame.last > 0;
                match mesh.receive(inbound, peer, stream, frame)? {
                    Ack::Now => {
                        peer.sending.lock().owe_word();
                        ack_at = None;
                    }
                    Ack::Soon if has_items => _ = ack_at.get_or_insert(heard + ACK_DELAY),
                    Ack::Soon => {}
                }
            }
            () = ack => {
                peer.sending.lock().owe_word();
                ack_at = None;
            }
            _ = words.tick() => {
                if heard.elapsed() > SILENCE_MAX {
                    return Err(Status::unavailable("the other node is silent"));
                }
                peer.sending.lock().owe_word();
            }
            () = peer.gone.cancelled() => return Ok(()),
        }
    }
}
