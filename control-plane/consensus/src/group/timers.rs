//! Sends heartbeats and starts elections, in place of openraft's timers.
//!
//! openraft uses its heartbeat interval and election timeouts as response timeouts too, so it cannot both detect
//! a dead leader quickly and wait for a slow peer. It is configured for the slow peer, and
//! [`ElectionTimer`] detects the dead leader.
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use revoq_proto::v1::raft_call::Kind;
use tokio::time::sleep;

use super::election::ElectionTimer;
use super::heartbeat::HeartbeatPacer;
use super::leadership::RoleWatch;
use super::{Group, WeakGroup};
use crate::network::channels::ANY_NODE;
use crate::types::{Membership, TypeConfig, Vote};

/// The delay before a removed leader steps down. openraft transfers the leadership after 150 ms, but would then
/// wait for a whole response timeout.
const STEP_DOWN_DELAY: Duration = Duration::from_millis(250);

/// Runs until the replica stops.
pub(super) async fn run_timers(group: WeakGroup, mut role: RoleWatch, mut pacer: HeartbeatPacer) {
    let mut timed_vote = None;
    while let Some(group) = Group::upgrade(&group) {
        let now = role.borrow_and_update().clone();
        let heartbeat = group.config().heartbeat;
        let pause = match now.state {
            _ if group.disk_stall().is_some() => Some(heartbeat),
            ServerState::Leader => group.lead(&now, &mut pacer).await,
            _ => group.campaign_if_due(&mut timed_vote).await.ok(),
        };
        drop(group);
        let due = Instant::now() + pause.unwrap_or_default();
        tokio::select! {
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {
                // This process was starved of CPU, so heartbeats may be waiting in its sockets.
                if now.state != ServerState::Leader && due.elapsed() > heartbeat {
                    sleep(heartbeat).await;
                }
            }
            changed = role.changed() => if changed.is_err() { return },
        }
    }
}

/// A request of the leader that this replica is handling.
pub(crate) struct LeaderContact<'a>(&'a Mutex<ElectionTimer>);

impl Drop for LeaderContact<'_> {
    fn drop(&mut self) {
        self.0.lock().end_request(Instant::now());
    }
}

impl Group {
    /// Holds the election timer until the result is dropped, unless `leader` was deposed.
    pub(crate) fn leader_contact(&self, leader: &Vote) -> Option<LeaderContact<'_>> {
        let is_current = self.inner.election.lock().begin_request(leader.leader_id.term);
        is_current.then(|| LeaderContact(&self.inner.election))
    }

    /// Responds to a vote or pre-vote request. A live leader is replaced only at its own request (Ongaro's
    /// dissertation, section 4.2.3).
    pub(crate) async fn handle_vote(
        &self,
        kind: Kind,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Fatal<TypeConfig>> {
        let vote = self.current_vote().await?;
        let has_leader = vote.committed && self.inner.election.lock().has_leader(Instant::now());
        // A request does not name the leader that asked for it, but a successor campaigns in the term after that
        // leader's. A request from any other term must not depose the current leader.
        let is_successor = vote.committed && request.vote.leader_id.term == vote.leader_id.term + 1;
        request.leadership_transfer_from = request.leadership_transfer_from.and(is_successor.then_some(vote));
        if has_leader && request.leadership_transfer_from.is_none() {
            return Ok(VoteResponse::new(vote, None, false));
        }
        self.release_leader(vote).await?;
        if kind != Kind::PreVote {
            return self.raft().vote(request).await.map_err(|_| Fatal::Stopped);
        }
        let rival = request.vote.leader_id;
        let rival_log = request.last_log_id;
        let mut response = self.raft().pre_vote(request).await.map_err(|_| Fatal::Stopped)?;
        if response.last_log_id == rival_log
            && self.inner.election.lock().has_precedence(Instant::now(), rival.voted_for, rival.term)
        {
            response.vote_granted = false;
        }
        Ok(response)
    }

    /// Sends heartbeats. Returns the time until the next ones, or `None` if there is no other member.
    async fn lead(
        &self,
        now: &RaftServerMetrics<TypeConfig>,
        pacer: &mut HeartbeatPacer,
    ) -> Option<Duration> {
        let own = self.config().node;
        now.membership_config.membership().nodes().find(|(node, _)| **node != own)?;
        let silence = self.quorum_silence();
        let interval = pacer.next_interval(Instant::now(), self.last_log_index(), silence);
        if silence.is_some() {
            self.inner.election.lock().record_leader(now.vote.leader_id.term);
        }
        if silence.is_none_or(|silence| silence > self.config().election_max) {
            // Commits are waiting, so a follower that returns must not wait for its next retry.
            self.raft().trigger().reset_backoff([]).await.ok()?;
        }
        self.raft().trigger().heartbeat().await.ok()?;
        let is_removed = |members: &Membership| members.membership().get_node(&own).is_none();
        if is_removed(&now.membership_config) && is_removed(&now.committed_membership_config) {
            sleep(STEP_DOWN_DELAY).await;
            let removal = *now.membership_config.log_id();
            self.raft().trigger().refresh_server_state(Some(now.vote), removal).await.ok()?;
        }
        Some(interval)
    }

    /// Starts a pre-vote if the timer has expired, and returns the time until the next check. `timed_vote` is the
    /// vote at the previous check.
    async fn campaign_if_due(&self, timed_vote: &mut Option<Vote>) -> Result<Duration, Fatal<TypeConfig>> {
        let vote = self.current_vote().await?;
        let remaining = || self.inner.election.lock().remaining(Instant::now());
        let restart = || self.inner.election.lock().restart(Instant::now(), vote.leader_id.term, jitter());
        if timed_vote.replace(vote) != Some(vote) {
            restart();
        } else if remaining().is_zero() {
            self.inner.election.lock().record_attempt(Instant::now());
            self.release_leader(vote).await?;
            self.raft().trigger().elect(true).await?;
            restart();
        }
        // The end of a backoff brings the deadline forward.
        Ok(remaining().min(self.config().election_max))
    }

    fn last_log_index(&self) -> u64 {
        self.raft().metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// Unlike the metrics, this includes a vote that was being flushed when the call began.
    async fn current_vote(&self) -> Result<Vote, Fatal<TypeConfig>> {
        self.raft().with_raft_state(|state| *state.vote_ref()).await
    }

    /// Ends the lease during which openraft refuses elections. A transfer to no replica has only this effect.
    async fn release_leader(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        self.raft().handle_transfer_leader(TransferLeaderRequest::new(vote, ANY_NODE, None)).await.map(drop)
    }
}

/// Returns a random number from 0 to 1.
fn jitter() -> f64 {
    RandomState::new().hash_one(0_u8) as f64 / u64::MAX as f64
}
