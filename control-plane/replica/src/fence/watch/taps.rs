//! The open taps of this replica, and the routing of their copies.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use revoq_credentials::{NodeId, TenantName};
use revoq_proto::v1::PeerTapped;
use revoq_proto::v1::broker_message::Tapped;
use tokio::sync::mpsc;

use crate::slots::{SharedSlots, Slot};

/// The maximum number of administrators that follow messages. Further ones are rejected.
///
/// Each tap exists on every replica, so the limit is cluster-wide.
pub const FOLLOWERS_MAX: usize = 32; // limit: inspection
/// The maximum number of batches queued for a follower. Further ones are dropped.
const QUEUED_BATCHES_MAX: usize = 64;
/// The maximum size of a batch, in bytes. The messages of a larger batch are dropped and counted.
const BYTES_MAX: usize = 512 * 1024;

/// The open taps, by number.
pub struct MessageTaps {
    open: Mutex<OpenTaps>,
    slots: SharedSlots,
}

impl Default for MessageTaps {
    fn default() -> MessageTaps {
        MessageTaps { open: Mutex::default(), slots: SharedSlots::beside_cluster(FOLLOWERS_MAX) }
    }
}

#[derive(Default)]
struct OpenTaps {
    last: u64,
    queues: HashMap<u64, TapQueue>,
}

struct TapQueue {
    copies: mpsc::Sender<PeerTapped>,
    /// The number of messages dropped because the queue was full.
    left_out: u64,
}

/// A tap, which is closed when this is dropped.
pub struct MessageTap {
    taps: Arc<MessageTaps>,
    pub(crate) slot: Slot,
    pub number: u64,
    /// The queue for batches from broker nodes.
    pub(crate) copies: mpsc::Sender<PeerTapped>,
}

impl MessageTaps {
    /// Opens a tap for a tenant's administrator or a cluster administrator, unless their share is used up.
    pub fn open(
        self: &Arc<MessageTaps>,
        holder: Option<&TenantName>,
    ) -> Option<(MessageTap, mpsc::Receiver<PeerTapped>)> {
        let slot = self.slots.try_acquire(holder.cloned(), 1)?;
        let mut open = self.open.lock();
        let (copies, tapped) = mpsc::channel(QUEUED_BATCHES_MAX);
        open.last += 1;
        let number = open.last;
        open.queues.insert(number, TapQueue { copies: copies.clone(), left_out: 0 });
        Some((MessageTap { taps: Arc::clone(self), slot, number, copies }, tapped))
    }

    /// Forwards a batch from a broker node without blocking.
    pub(crate) fn forward(&self, node: NodeId, mut tapped: Tapped) {
        let mut open = self.open.lock();
        let Some(queue) = open.queues.get_mut(&tapped.tap) else { return };
        if tapped.encoded_len() > BYTES_MAX {
            tapped.left_out += tapped.messages.len() as u64;
            tapped.messages.clear();
        }
        tapped.left_out += queue.left_out;
        let all = tapped.left_out + tapped.messages.len() as u64;
        let is_sent = queue.copies.try_send(PeerTapped { node: node.0, tapped: Some(tapped) }).is_ok();
        queue.left_out = if is_sent { 0 } else { all };
    }
}

impl Drop for MessageTap {
    fn drop(&mut self) {
        self.taps.open.lock().queues.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use revoq_proto::v1::FollowedMessage;

    use super::*;

    fn tapped(tap: u64, payload: usize) -> Tapped {
        let message = FollowedMessage { payload: vec![0; payload].into(), ..FollowedMessage::default() };
        Tapped { tap, messages: vec![message], left_out: 0 }
    }

    fn counts(received: PeerTapped) -> (usize, u64) {
        let tapped = received.tapped.expect("a batch");
        (tapped.messages.len(), tapped.left_out)
    }

    #[test]
    fn a_slow_follower_learns_how_many_messages_were_dropped() {
        let taps = Arc::new(MessageTaps::default());
        let (tap, mut received) = taps.open(None).expect("room");
        for _ in 0..QUEUED_BATCHES_MAX + 3 {
            taps.forward(NodeId(1), tapped(tap.number, 1));
        }
        for _ in 0..QUEUED_BATCHES_MAX {
            assert_eq!(counts(received.try_recv().expect("a queued batch")), (1, 0));
        }
        taps.forward(NodeId(1), tapped(tap.number, BYTES_MAX));
        assert_eq!(counts(received.try_recv().expect("there is room")), (0, 4));
        taps.forward(NodeId(1), tapped(tap.number + 1, 1));
        assert!(received.try_recv().is_err(), "the batch belongs to another tap");
    }

    #[test]
    fn the_number_of_open_taps_is_limited() {
        let taps = Arc::new(MessageTaps::default());
        let mut open: Vec<_> = (0..FOLLOWERS_MAX).map(|_| taps.open(None).expect("room")).collect();
        assert!(taps.open(None).is_none());
        open.pop();
        assert!(taps.open(None).is_some(), "one was closed");
    }
}
