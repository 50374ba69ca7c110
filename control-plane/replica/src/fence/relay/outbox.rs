//! Messages queued for the stream to the leader.
use std::collections::VecDeque;

use parking_lot::Mutex;
use revoq_proto::v1::PeerMessage;
use tokio::sync::Notify;

/// The maximum queue length. On overflow, all messages are dropped, and the stream restarts with the latest
/// state of every broker.
const QUEUED_MAX: usize = 16_384;

/// A bounded queue of messages for the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderOutbox {
    state: Mutex<OutboxState>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct OutboxState {
    queue: VecDeque<PeerMessage>,
    overflowed: bool,
}

impl LeaderOutbox {
    /// Returns `false` if this message overflows the queue, which drops it and all earlier and later
    /// messages.
    pub(crate) fn push(&self, message: PeerMessage) -> bool {
        let mut state = self.state.lock();
        let overflows = state.queue.len() == QUEUED_MAX;
        if overflows {
            state.queue = VecDeque::new();
            state.overflowed = true;
        }
        if !state.overflowed {
            state.queue.push_back(message);
        }
        drop(state);
        self.wake.notify_one();
        !overflows
    }

    /// Returns the next message, or `None` after an overflow.
    pub(crate) async fn next(&self) -> Option<PeerMessage> {
        loop {
            {
                let mut state = self.state.lock();
                if state.overflowed {
                    return None;
                }
                if let Some(message) = state.queue.pop_front() {
                    return Some(message);
                }
            }
            self.wake.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_overflow_ends_the_stream() {
        let outbox = LeaderOutbox::default();
        assert!(outbox.push(PeerMessage::default()));
        assert!(outbox.next().await.is_some());
        let overflows_reported = (0..=QUEUED_MAX).filter(|_| !outbox.push(PeerMessage::default())).count();
        assert_eq!(overflows_reported, 1, "the overflow is reported once");
        assert_eq!(outbox.next().await, None);
        outbox.push(PeerMessage::default());
        assert_eq!(outbox.next().await, None, "the queue stays closed");
    }
}
