//! Silences a leader for as long as it cannot reach a quorum, and no longer.
//!
//! Its append requests would keep the followers that it still reaches from voting. They therefore wait at a
//! gate, while the leader looks for a quorum with pre-votes that no replica grants, which hold no election timer.
//! openraft's `quorum_loss_probe_interval` is silent for a fixed time instead, even if the quorum has returned.
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant as _, RaftMetrics, ServerState};
use revoq_proto::v1::raft_call::Kind;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Group;
use super::leadership::RoleWatch;
use crate::format::Format as _;
use crate::network::channels::{ReplicaChannels, TrafficClass};
use crate::types::{TypeConfig, Vote};

/// The task that closes and opens the gate.
pub(super) struct QuorumCheck {
    heartbeat: Duration,
    response_timeout: Duration,
    channels: Arc<ReplicaChannels>,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    /// Whether append requests may be sent.
    gate: watch::Sender<bool>,
}

impl QuorumCheck {
    pub(super) fn new(group: &Group, gate: watch::Sender<bool>) -> Self {
        Self {
            heartbeat: group.config().heartbeat,
            response_timeout: group.config().response_timeout(),
            channels: Arc::clone(&group.inner.channels),
            metrics: group.raft().metrics(),
            gate,
        }
    }

    /// Runs until the replica stops.
    pub(super) async fn run(self, mut role: RoleWatch) {
        loop {
            let now = role.borrow_and_update().clone();
            tokio::select! {
                never = self.lead(&now), if now.state == ServerState::Leader => never,
                changed = role.changed() => if changed.is_err() { return },
            }
            self.gate.send_replace(true);
        }
    }

    async fn lead(&self, role: &RaftServerMetrics<TypeConfig>) -> ! {
        if is_quorum(role, &BTreeSet::from([role.id])) {
            pending::<!>().await;
        }
        loop {
            sleep(self.response_timeout).await;
            while let Some(remaining) = self.remaining() {
                sleep(remaining).await;
            }
            self.gate.send_replace(false);
            // Each round starts afresh, because a replica that has responded can fail again.
            while timeout(self.response_timeout, self.find_quorum(role)).await.is_err() {}
            self.gate.send_replace(true);
        }
    }

    /// Returns the time until the quorum counts as lost, or `None` if it does.
    fn remaining(&self) -> Option<Duration> {
        let acknowledged = self.metrics.borrow_watched().last_quorum_acked?;
        self.response_timeout.checked_sub(acknowledged.elapsed())
    }

    /// Returns once a quorum responds, or a replica has a later term, which the next heartbeat then reports.
    async fn find_quorum(&self, role: &RaftServerMetrics<TypeConfig>) {
        let others = role.membership_config.membership().nodes().filter(|(node, _)| **node != role.id);
        let mut probes: FuturesUnordered<_> = others
            .map(|(node, at)| async move { (*node, self.probe(*node, &at.addr, role.vote).await) })
            .collect();
        let mut reached = BTreeSet::from([role.id]);
        let mut metrics = self.metrics.clone();
        // On a slow link, the response to an earlier append request can arrive first.
        while !is_quorum(role, &reached) && self.remaining().is_none() {
            tokio::select! {
                Some((node, vote)) = probes.next() => {
                    if vote.leader_id.term > role.vote.leader_id.term {
                        return;
                    }
                    reached.insert(node);
                }
                Ok(()) = metrics.changed() => {}
                else => return,
            }
        }
    }

    /// Asks a replica for its vote until it responds.
    async fn probe(&self, node: u64, address: &str, own: Vote) -> Vote {
        loop {
            match self.request_vote(node, address, own).await {
                Some(vote) => return vote,
                None => sleep(self.heartbeat).await,
            }
        }
    }

    async fn request_vote(&self, node: u64, address: &str, own: Vote) -> Option<Vote> {
        let request = VoteRequest::<TypeConfig>::new(Vote { committed: false, ..own }, None);
        let call = self.channels.request(node, Kind::PreVote, request.encode().ok()?);
        let response = self.channels.send(address, TrafficClass::Heartbeat, call).await.ok()?;
        Some(VoteResponse::<TypeConfig>::decode(&response).ok()?.vote)
    }
}

fn is_quorum(role: &RaftServerMetrics<TypeConfig>, nodes: &BTreeSet<u64>) -> bool {
    let mut voter_sets = role.membership_config.membership().get_joint_config().iter();
    voter_sets.all(|voters| 2 * voters.intersection(nodes).count() > voters.len())
}
