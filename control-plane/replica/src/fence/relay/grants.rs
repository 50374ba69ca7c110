//! Grants queued for the stream to the replica that serves the broker.
use std::collections::HashMap;

use parking_lot::Mutex;
use revoq_proto::v1::leader_message::Grant;
use tokio::sync::Notify;

use crate::fence::lease::LeaseGrantSink;

/// The latest grant of each node, which supersedes earlier ones.
#[derive(Debug, Default)]
pub(crate) struct LeaseGrantQueue {
    waiting: Mutex<HashMap<u64, Grant>>,
    wake: Notify,
}

impl LeaseGrantQueue {
    pub(crate) async fn next(&self) -> Grant {
        loop {
            {
                let mut waiting = self.waiting.lock();
                let node = waiting.keys().next().copied();
                if let Some(grant) = node.and_then(|node| waiting.remove(&node)) {
                    return grant;
                }
            }
            self.wake.notified().await;
        }
    }
}

impl LeaseGrantSink for LeaseGrantQueue {
    fn grant(&self, grant: Grant) {
        self.waiting.lock().insert(grant.node, grant);
        self.wake.notify_one();
    }
}
