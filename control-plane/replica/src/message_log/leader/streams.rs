//! The streams of broker nodes, between the gRPC service and the leader's driver.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{Stream, unfold};
use revoq_message_log::{FrameDecoder, NodeToLeader, Process};
use revoq_proto::v1::MessagesFrame;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};

/// The maximum number of incoming frames, from all streams, that wait for the driver. Beyond it, streams are
/// not read.
const INBOUND_FRAMES_MAX: usize = 64;
/// The maximum total size of the queued incoming frames, in bytes. A larger frame takes the whole budget.
const INBOUND_BYTES_MAX: u32 = 8 * 1024 * 1024;
/// The maximum number of outgoing frames buffered per stream. The rest stay with the leader, which may skip
/// messages.
const OUTBOUND_FRAMES_MAX: usize = 4;
/// An idle stream carries an empty frame at this interval. Otherwise the node would send a ping, which on a slow
/// link waits behind a large command until the connection is closed as dead.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts streams for the driver. Clones share one queue.
#[derive(Clone)]
pub(crate) struct StreamAcceptor {
    events: mpsc::Sender<BrokerStreamEvent>,
    renewals: mpsc::Sender<(Process, u64)>,
    /// The free part of [`INBOUND_BYTES_MAX`].
    inbound_bytes: Arc<Semaphore>,
    /// The number of the next stream.
    last: Arc<AtomicU64>,
    /// Notified when a stream has room again.
    room: Arc<Notify>,
}

/// An event on the stream of a broker node.
pub(super) enum BrokerStreamEvent {
    /// A process has opened its stream, with this first frame.
    Opened(Process, BrokerStreamHandle, Bytes),
    /// A frame has arrived.
    Frame { node: u64, stream: u64, items: Bytes },
    /// The stream has ended.
    Closed { node: u64, stream: u64 },
}

/// The driver's end of the queue that a [`StreamAcceptor`] fills.
pub(crate) struct StreamEventReceiver {
    pub(super) events: mpsc::Receiver<BrokerStreamEvent>,
    /// Urgent lease renewals, which the driver reads even while it accepts no commands.
    pub(super) renewals: mpsc::Receiver<(Process, u64)>,
    pub(super) room: Arc<Notify>,
}

/// The driver's end of a stream. Dropping it tells the node that this replica is not the leader.
pub(super) struct BrokerStreamHandle {
    /// The unique number of the stream.
    pub(super) stream: u64,
    pub(super) frames: mpsc::Sender<Vec<u8>>,
    end: oneshot::Sender<Status>,
    _over: DropGuard,
}

impl BrokerStreamHandle {
    /// Ends the stream with a status.
    pub(super) fn end(self, why: Status) {
        // The node may already have closed the stream.
        let _ = self.end.send(why);
    }
}

/// The outgoing half of a stream.
struct OutboundFrames {
    frames: mpsc::Receiver<Vec<u8>>,
    /// Whether the driver has sent a frame. Until then, an empty frame means that the node's first frame is
    /// still arriving.
    is_served: bool,
    ended: Option<oneshot::Receiver<Status>>,
    room: Arc<Notify>,
    _over: DropGuard,
}

impl OutboundFrames {
    /// Returns the next frame, and finally the status that ended the stream.
    async fn next(&mut self) -> Option<Result<MessagesFrame, Status>> {
        let items = if self.is_served {
            timeout(KEEPALIVE_INTERVAL, self.frames.recv()).await.unwrap_or(Some(Vec::new()))
        } else {
            self.frames.recv().await
        };
        if let Some(items) = items {
            self.is_served |= !items.is_empty();
            // The driver waits only if the buffer was full.
            if self.frames.capacity() <= 1 {
                self.room.notify_one();
            }
            return Some(Ok(MessagesFrame { items: items.into(), ..MessagesFrame::default() }));
        }
        let ended = self.ended.take()?.await;
        Some(Err(ended.unwrap_or_else(|_| {
            Status::failed_precondition("this replica stopped leading; its log has the cause")
        })))
    }
}

impl StreamAcceptor {
    /// Creates both ends of the queue.
    pub(crate) fn new() -> (StreamAcceptor, StreamEventReceiver) {
        let (sender, events) = mpsc::channel(INBOUND_FRAMES_MAX);
        let (urgent, renewals) = mpsc::channel(INBOUND_FRAMES_MAX);
        let room = Arc::new(Notify::new());
        let inbound_bytes = Arc::new(Semaphore::new(INBOUND_BYTES_MAX as usize));
        let acceptor = StreamAcceptor {
            events: sender,
            renewals: urgent,
            inbound_bytes,
            last: Arc::default(),
            room: Arc::clone(&room),
        };
        (acceptor, StreamEventReceiver { events, renewals, room })
    }

    /// Serves the stream of a broker node until either side ends it.
    pub(crate) fn serve(
        &self,
        node: u64,
        inbound: Streaming<MessagesFrame>,
    ) -> impl Stream<Item = Result<MessagesFrame, Status>> + use<> {
        let (frames, taken) = mpsc::channel(OUTBOUND_FRAMES_MAX);
        let (end, ended) = oneshot::channel();
        let over = CancellationToken::new();
        let stream = self.last.fetch_add(1, Ordering::Relaxed);
        let link = BrokerStreamHandle { stream, frames, end, _over: over.clone().drop_guard() };
        let room = Arc::clone(&self.room);
        let replies = OutboundFrames {
            frames: taken,
            is_served: false,
            ended: Some(ended),
            room,
            _over: over.clone().drop_guard(),
        };
        tokio::spawn(forward_frames(self.clone(), node, inbound, link, over));
        unfold(replies, |mut replies| async { replies.next().await.map(|reply| (reply, replies)) })
    }
}

/// A frame that counts against [`INBOUND_BYTES_MAX`] until it is dropped.
struct BudgetedFrame {
    items: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for BudgetedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.items
    }
}

/// Waits until there is room for a frame.
async fn counted(free: &Arc<Semaphore>, items: Bytes) -> Bytes {
    let bytes = u32::try_from(items.len()).unwrap_or(u32::MAX).min(INBOUND_BYTES_MAX);
    // The semaphore is never closed.
    Bytes::from_owner(BudgetedFrame { items, _permit: Arc::clone(free).acquire_many_owned(bytes).await.ok() })
}

/// Forwards a node's frames until the stream ends.
async fn forward_frames(
    StreamAcceptor { events, renewals, inbound_bytes, .. }: StreamAcceptor,
    node: u64,
    mut inbound: Streaming<MessagesFrame>,
    link: BrokerStreamHandle,
    over: CancellationToken,
) {
    let stream = link.stream;
    let opening = over.run_until_cancelled(first(&mut inbound, &link.frames)).await;
    let MessagesFrame { incarnation, items } = match opening {
        Some(Ok(first)) => first,
        Some(Err(status)) => return link.end(status),
        None => return,
    };
    if let Ok(Some(NodeToLeader::UrgentRenew { incarnation, sequence })) = FrameDecoder::new(&items).take() {
        over.run_until_cancelled(renewals.send((Process { node, incarnation }, sequence))).await;
        return link.end(Status::cancelled("the grant is sent on the main stream"));
    }
    let Ok(incarnation) = <[u8; 16]>::try_from(&incarnation[..]) else {
        let len = incarnation.len();
        return link.end(Status::invalid_argument(format!("incarnation has {len} bytes: it must have 16")));
    };
    let forward = async {
        events.send(BrokerStreamEvent::Opened(Process { node, incarnation }, link, items)).await?;
        while let Ok(Some(MessagesFrame { items, .. })) = inbound.message().await {
            events
                .send(BrokerStreamEvent::Frame { node, stream, items: counted(&inbound_bytes, items).await })
                .await?;
        }
        Ok::<_, SendError<BrokerStreamEvent>>(())
    };
    // Without a driver the replica is shutting down.
    if !matches!(over.run_until_cancelled(forward).await, Some(Err(_))) {
        let _ = events.send(BrokerStreamEvent::Closed { node, stream }).await;
    }
}

/// Reads the first frame, which identifies the node's process, and sends keepalives meanwhile.
async fn first(
    inbound: &mut Streaming<MessagesFrame>,
    outbound: &mpsc::Sender<Vec<u8>>,
) -> Result<MessagesFrame, Status> {
    let mut reading = pin!(inbound.message());
    loop {
        match timeout(KEEPALIVE_INTERVAL, &mut reading).await {
            Ok(frame) => return frame?.ok_or_else(|| Status::invalid_argument("the stream is empty")),
            Err(_) => _ = outbound.try_send(Vec::new()),
        }
    }
}
