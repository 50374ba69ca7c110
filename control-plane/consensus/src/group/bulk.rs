//! Paces bulk changes, so that an urgent command waits for at most one batch on every replica.
//!
//! A commit needs only that followers append an entry. Batches that are proposed one at a time would therefore
//! still pile up on a follower that applies them more slowly than the leader.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use revoq_proto::v1::raft_call::Kind;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::{Group, Member};
use crate::network::channels::TrafficClass;
use crate::types::encode_extended;

/// The last request to each replica that has not responded in time. It resolves to whether it was prompt.
pub(super) type LateReplicas = BTreeMap<u64, JoinHandle<bool>>;

/// The permission to propose one batch of a bulk change. Dropping it passes the turn on at once.
pub struct BulkTurn {
    group: Group,
    late: OwnedMutexGuard<LateReplicas>,
}

impl Group {
    /// Waits until the earlier batches from this replica have had their turns. It is safe to cancel.
    pub async fn bulk_turn(&self) -> BulkTurn {
        let late = Arc::clone(&self.inner.bulk_turn).lock_owned().await;
        BulkTurn { group: self.clone(), late }
    }
}

impl BulkTurn {
    /// Passes the turn on once every replica has applied the batch at `index`, without delaying the caller.
    ///
    /// That takes at most half a heartbeat interval. A replica that is silent for so long delays no further
    /// batch until it responds promptly again.
    pub fn end(self, index: u64) {
        self.group.clone().spawn_until_closed(self.wait_for_replicas(index));
    }

    async fn wait_for_replicas(mut self, index: u64) {
        let deadline = Instant::now() + 2 * self.apply_wait();
        let mut earlier = std::mem::take(&mut *self.late);
        let mut awaited = Vec::new();
        let own = self.group.config().node;
        for member in self.group.status().members.into_iter().filter(|member| member.node != own) {
            let node = member.node;
            let mut is_prompt = true;
            if let Some(mut request) = earlier.remove(&node) {
                let Some(outcome) = (&mut request).now_or_never() else {
                    self.late.insert(node, request);
                    continue;
                };
                is_prompt = outcome.unwrap_or(false);
            }
            let request = self.request_progress(member, index, deadline);
            if is_prompt {
                awaited.push((node, request));
            } else {
                self.late.insert(node, request);
            }
        }
        _ = self.group.wait_applied(index, self.apply_wait()).await;
        for (node, mut request) in awaited {
            if timeout_at(deadline, &mut request).await.is_err() {
                self.late.insert(node, request);
            }
        }
    }

    /// Returns how long a replica may apply before it responds anyway, which distinguishes it from a silent one.
    fn apply_wait(&self) -> Duration {
        self.group.config().heartbeat / 4
    }

    /// Asks a replica to respond once it has applied `index`.
    fn request_progress(&self, member: Member, index: u64, deadline: Instant) -> JoinHandle<bool> {
        let channels = Arc::clone(&self.group.inner.channels);
        let timeout = self.group.config().response_timeout();
        let payload = encode_extended(&index, Some(&self.apply_wait()));
        tokio::spawn(async move {
            let Ok(payload) = payload else { return false };
            let Member { node, address, .. } = member;
            _ = channels.call(&address, node, TrafficClass::Log, Kind::Digest, payload, timeout).await;
            Instant::now() < deadline
        })
    }
}
