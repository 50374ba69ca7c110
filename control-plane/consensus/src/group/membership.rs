//! Adding and removing replicas. A new replica joins as a learner and becomes a voter once it has caught up.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Instant as _, RaftMetrics};
use revoq_proto::v1::raft_call::Kind;
use tokio::time::{sleep, timeout};

use super::forward::{MembershipChange, write_error};
use super::{Group, Member};
use crate::Error;
use crate::config::{LEARNER_RESPONSE_TIMEOUT, MEMBERSHIP_TIMEOUT};
use crate::types::{TypeConfig, encode};

/// The delay between retries while another membership change, or a new leader's first entry, is uncommitted.
const RETRY_DELAY: Duration = Duration::from_millis(50);

async fn with_timeout<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = || Error::Membership(format!("the change did not finish within {MEMBERSHIP_TIMEOUT:?}"));
    timeout(MEMBERSHIP_TIMEOUT, work).await.unwrap_or_else(|_| Err(late()))
}

impl Group {
    /// Adds replica `node` at `address`, or updates its address. Returns once it is a voter.
    ///
    /// # Errors
    /// Fails if the replica does not catch up in time. It then remains a learner, and the call can be
    /// retried.
    #[boxed]
    pub async fn add_replica(&self, node: u64, address: &str) -> Result<(), Error> {
        self.request_change(&MembershipChange::Add { node, address: address.to_owned() }).await
    }

    /// Adds replicas as learners, and promotes them together if all have caught up. Returns whether they are
    /// voters. If not, replication continues, and the caller should call again. Must be called on the leader.
    ///
    /// A single replica can thus grow to three without ever depending on one other replica for its quorum.
    ///
    /// # Errors
    /// Fails if this replica is not the leader, or if a change is not committed in time.
    #[boxed]
    pub async fn add_replicas(&self, replicas: &[(u64, &str)]) -> Result<bool, Error> {
        self.check_leader()?;
        with_timeout(async { self.promote(self.add_learners(replicas).await?).await }).await
    }

    /// Ends a joint configuration, which remains if a leader fails during a membership change. While the
    /// configuration is joint, a quorum needs a majority of both the old and the new voters. Must be called
    /// on the leader.
    ///
    /// # Errors
    /// As for [`Group::add_replicas`].
    #[boxed]
    pub async fn finish_membership_change(&self) -> Result<(), Error> {
        if self.progress().voter_sets.len() < 2 {
            return Ok(());
        }
        with_timeout(self.commit(ChangeMembers::AddVoterIds(BTreeSet::new()))).await
    }

    /// Removes replica `node`. Succeeds if it is not a member.
    ///
    /// # Errors
    /// Fails if it is the last replica, or if the change is not committed in time.
    #[boxed]
    pub async fn remove_replica(&self, node: u64) -> Result<(), Error> {
        self.request_change(&MembershipChange::Remove { node }).await
    }

    /// Removes these voters in one change, so that no intermediate set of voters needs a quorum. Must be
    /// called on the leader.
    ///
    /// # Errors
    /// Fails if no voter would remain, or as for [`Group::add_replicas`].
    #[boxed]
    pub async fn remove_voters(&self, nodes: &[u64]) -> Result<(), Error> {
        self.check_leader()?;
        with_timeout(self.commit(ChangeMembers::RemoveVoters(nodes.iter().copied().collect()))).await
    }

    async fn request_change(&self, change: &MembershipChange) -> Result<(), Error> {
        let payload = encode(change)?;
        let local = || self.change_local(change.clone());
        // Let the leader time out first, so that the caller gets the leader's error.
        let request_timeout = MEMBERSHIP_TIMEOUT + Duration::from_secs(5);
        let remote = |leader| self.forward(leader, Kind::Membership, payload.clone(), request_timeout);
        self.at_leader(local, remote).await
    }

    /// Like [`Group::add_replica`] and [`Group::remove_replica`], but without forwarding.
    pub(crate) async fn change_local(&self, change: MembershipChange) -> Result<(), Error> {
        self.check_leader()?;
        match change {
            MembershipChange::Add { node, address } => with_timeout(self.add_local(node, &address)).await,
            MembershipChange::Remove { node } => with_timeout(self.remove_local(node)).await,
        }
    }

    async fn add_local(&self, node: u64, address: &str) -> Result<(), Error> {
        let learners = self.add_learners(&[(node, address)]).await?;
        while !self.promote(learners.clone()).await? {
            self.check_leader()?;
            self.wait_for_response(node).await?;
        }
        Ok(())
    }

    /// Makes the replicas members at these addresses, and returns those that are not voters yet.
    async fn add_learners(&self, replicas: &[(u64, &str)]) -> Result<BTreeSet<u64>, Error> {
        let mut learners = BTreeSet::new();
        for &(node, address) in replicas {
            let member = self.member(node);
            if member.as_ref().is_none_or(|member| member.address != address) {
                self.commit(ChangeMembers::SetNodes(BTreeMap::from([(node, BasicNode::new(address))])))
                    .await?;
            }
            if member.is_none_or(|member| !member.voter) {
                learners.insert(node);
            }
        }
        Ok(learners)
    }

    /// Promotes the learners if they replicate the current log within one election timeout (Ongaro's
    /// dissertation, section 4.2.1), and returns whether they were promoted.
    ///
    /// Measuring lag in entries is not enough: a few hundred entries can hold gigabytes, and a voter that is
    /// still receiving them can neither acknowledge writes nor become the leader.
    async fn promote(&self, learners: BTreeSet<u64>) -> Result<bool, Error> {
        if learners.is_empty() {
            return Ok(true);
        }
        let target = self.status().last_log;
        let round = self.config().election_max;
        let have_caught_up = |metrics: &RaftMetrics<TypeConfig>| {
            learners.iter().all(|node| {
                let matched = metrics.replication.as_ref().and_then(|all| all.get(node)?.as_ref());
                let acknowledged = metrics.heartbeat.as_ref().and_then(|all| all.get(node)?.as_ref());
                matched.is_some_and(|id| id.index >= target)
                    && acknowledged.is_some_and(|at| at.elapsed() < round)
            })
        };
        if self.raft().wait(Some(round)).metrics(have_caught_up, "learners to catch up").await.is_err() {
            return self.running().map(|()| false);
        }
        self.commit(ChangeMembers::AddVoterIds(learners)).await.map(|()| true)
    }

    /// Fails if the learner has never responded to this leader.
    async fn wait_for_response(&self, node: u64) -> Result<(), Error> {
        let has_responded = |metrics: &RaftMetrics<TypeConfig>| {
            metrics
                .heartbeat
                .as_ref()
                .and_then(|acknowledged| acknowledged.get(&node))
                .is_some_and(Option::is_some)
        };
        let wait = self.raft().wait(Some(LEARNER_RESPONSE_TIMEOUT));
        match wait.metrics(has_responded, "a response from the learner").await {
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Membership(format!(
                "replica {node} did not respond within {LEARNER_RESPONSE_TIMEOUT:?}"
            ))),
        }
    }

    async fn remove_local(&self, node: u64) -> Result<(), Error> {
        match self.member(node) {
            None => Ok(()),
            Some(member) if member.voter => {
                self.commit(ChangeMembers::RemoveVoters(BTreeSet::from([node]))).await
            }
            Some(_) => self.commit(ChangeMembers::RemoveNodes(BTreeSet::from([node]))).await,
        }
    }

    async fn commit(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), Error> {
        loop {
            match self.raft().change_membership(change.clone(), false).await {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                ))) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(write_error(error)),
            }
        }
    }

    fn member(&self, node: u64) -> Option<Member> {
        self.status().members.into_iter().find(|member| member.node == node)
    }
}
