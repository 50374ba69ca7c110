//! Recognizes the occasional messages of a large fleet. Each would need a log entry of its own, which costs far
//! more than the message. They can wait for each other, because their clients have nothing else to send.

use std::sync::atomic::{AtomicU64, Ordering};

/// A message is occasional if its client has stored none for this long.
const CLIENT_PAUSE_MS: u64 = 5_000;
/// It waits only if the node had another one this recently, so that it is likely to get company.
const NODE_PAUSE_MS: u64 = 100;

/// The time of the latest message of a client, or of the latest occasional message of a node, in milliseconds.
#[derive(Default)]
pub(crate) struct LastMessage(AtomicU64);

impl LastMessage {
    pub(crate) fn at(now: u64) -> LastMessage {
        LastMessage(now.into())
    }

    /// Records a client's message, and returns whether it may wait for others.
    #[inline]
    pub(super) fn may_defer(&self, node: &LastMessage, now: u64) -> bool {
        let pause = |last: &LastMessage| now.saturating_sub(last.0.swap(now, Ordering::Relaxed));
        pause(self) >= CLIENT_PAUSE_MS && pause(node) < NODE_PAUSE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_occasional_messages_on_a_busy_node_wait() {
        let [node, first, second] = [0; 3].map(LastMessage::at);
        assert!(!first.may_defer(&node, 60_000), "the node is quiet");
        assert!(second.may_defer(&node, 60_010));
        assert!(!second.may_defer(&node, 60_040), "the client has more to send");
    }
}
