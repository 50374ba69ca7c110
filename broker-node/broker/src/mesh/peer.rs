//! The state of one peer: its address, its send queue and its receive state.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use revoq_credentials::Peer as PeerRecord;
use revoq_proto::v1::mesh_frame::Hello;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::inbox::MeshInbox;
use super::link::MeshLinkSendState;
use super::outbox::OutboxLimit;

/// The version of the item encoding. See [`super::stream`].
const VERSION: u32 = 1;

/// Identifies a process to one peer, from when the process learns of that peer until the process forgets the
/// peer. Both sides restart their item count with a new incarnation.
pub(super) type Incarnation = [u8; 16];

/// Another broker node, for as long as the control plane lists it.
#[derive(Debug)]
pub(crate) struct MeshPeer {
    /// The control plane's record of the node.
    pub(super) listed: PeerRecord,
    /// Its slot in the interest table.
    pub(super) slot: u8,
    /// Our incarnation for this peer.
    pub(super) own: Incarnation,
    pub(super) sending: Mutex<MeshLinkSendState>,
    /// Locked while a frame is handled or messages are delivered, so that a frame of an older stream is never
    /// handled after a frame of a newer stream.
    pub(super) receiving: Mutex<MeshLinkReceiveState>,
    /// Notified when a delivery leaves room in the inbox.
    pub(super) has_room: Notify,
    /// Cancelled when the node is gone.
    pub(super) gone: CancellationToken,
    /// Counts the peer's incarnations.
    pub(super) processes: AtomicU64,
}

/// The receive state of a link.
#[derive(Debug, Default)]
pub(super) struct MeshLinkReceiveState {
    stream: u64,
    /// The peer's current incarnation, and the number of its last item.
    process: Option<(Incarnation, u64)>,
    /// The messages of that incarnation. It outlasts a stream, because the next one does not replace them.
    pub(super) inbox: MeshInbox,
}

impl MeshPeer {
    pub(super) fn new(listed: PeerRecord, slot: u8, limit: OutboxLimit) -> MeshPeer {
        MeshPeer {
            listed,
            slot,
            own: rand::random(),
            sending: Mutex::new(MeshLinkSendState::new(limit)),
            receiving: Mutex::default(),
            has_room: Notify::new(),
            gone: CancellationToken::new(),
            processes: AtomicU64::new(0),
        }
    }

    /// Returns a number that identifies the peer's current process.
    pub(super) fn process(&self) -> u64 {
        self.processes.load(Ordering::Relaxed)
    }

    /// Starts a new stream, replacing any previous one, and returns its number.
    pub(super) fn begin_stream(&self) -> u64 {
        let mut receiving = self.receiving.lock();
        receiving.stream += 1;
        let heard = receiving.process.map_or_default(|(process, _)| process.to_vec().into());
        let hello = Hello { version: VERSION, incarnation: self.own.to_vec().into(), heard };
        self.sending.lock().begin(receiving.stream, hello, receiving.inbox.completed());
        receiving.stream
    }

    /// Ends the current stream when the peer is removed. Frames that still arrive belong to no stream.
    pub(super) fn end_stream(&self) {
        let mut receiving = self.receiving.lock();
        let stream = receiving.stream;
        receiving.stream += 1;
        self.sending.lock().end(stream);
    }
}

impl MeshLinkReceiveState {
    /// Whether this stream is the newest.
    pub(super) fn is_current(&self, stream: u64) -> bool {
        self.stream == stream
    }

    /// Handles the peer's hello. Returns `true` for a new incarnation, which has received nothing from us
    /// yet.
    pub(super) fn handle_hello(&mut self, hello: &Hello) -> Result<bool, &'static str> {
        if hello.version != VERSION {
            return Err("the peer uses an unsupported version of the mesh protocol");
        }
        let process =
            Incarnation::try_from(&hello.incarnation[..]).map_err(|_| "invalid incarnation in hello")?;
        let is_new = self.process.is_none_or(|(known, _)| known != process);
        if is_new {
            self.process = Some((process, 0));
        }
        Ok(is_new)
    }

    /// Records the arrival of items up to `last`. Returns `false` if they are duplicates.
    pub(super) fn record_received(&mut self, last: u64) -> bool {
        match &mut self.process {
            Some((_, received)) if last > *received => {
                *received = last;
                true
            }
            _ => false,
        }
    }
}
