//! Adding and removing replicas. A new replica joins as a learner and becomes a voter once it has caught up.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use revoq_proto::v1::raft_call::Kind;
use tokio::time::{sleep, timeout};

use crate::Error;
use crate::config::{LEARNER_RESPONSE_TIMEOUT, MEMBERSHIP_TIMEOUT};
use crate::forward::{MembershipChange, write_error};
use crate::group::{Group, Member};
use crate::machine::Machine;
use crate::types::{TypeConfig, encode};

/// The delay between retries while another membership change is in progress.
const RETRY_DELAY: Duration = Duration::from_millis(50);

async fn with_timeout(work: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let late = || Error::Membership(format!("not done within {MEMBERSHIP_TIMEOUT:?}"));
    timeout(MEMBERSHIP_TIMEOUT, work).await.unwrap_or_else(|_| Err(late()))
}

impl<M: Machine> Group<M> {
    /// Adds replica `node` at `address`, or updates its address. Returns once it is a voter.
    ///
    /// # Errors
    /// Fails if the replica does not catch up in time. It then remains a learner, and the call can be
    /// retried.
    pub async fn add_replica(&self, node: u64, address: &str) -> Result<(), Error> {
        self.request_change(&MembershipChange::Add { node, address: address.to_owned() }).await
    }

    /// Adds several replicas in one membership change. A single replica can thus grow to three without ever
    /// depending on one other replica for its quorum. Must be called on the leader.
    ///
    /// # Errors
    /// As for [`Group::add_replica`].
    pub async fn add_replicas(&self, replicas: &[(u64, &str)]) -> Result<(), Error> {
        self.check_leader()?;
        with_timeout(self.add_local(replicas)).await
    }

    /// Removes replica `node`. Succeeds if it is not a member.
    ///
    /// # Errors
    /// Fails if it is the last replica, or if the change is not committed in time.
    pub async fn remove_replica(&self, node: u64) -> Result<(), Error> {
        self.request_change(&MembershipChange::Remove { node }).await
    }

    async fn request_change(&self, change: &MembershipChange) -> Result<(), Error> {
        let payload = encode(change)?;
        let local = || self.change_local(change.clone());
        // Let the leader time out first, so that the caller gets the leader's error.
        let request_timeout = MEMBERSHIP_TIMEOUT + Duration::from_secs(5);
        self.at_leader(local, Kind::Membership, || payload.clone(), request_timeout).await
    }

    /// Like [`Group::add_replica`] and [`Group::remove_replica`], but without forwarding.
    pub(crate) async fn change_local(&self, change: MembershipChange) -> Result<(), Error> {
        self.check_leader()?;
        match change {
            MembershipChange::Add { node, address } => {
                with_timeout(self.add_local(&[(node, &address)])).await
            }
            MembershipChange::Remove { node } => with_timeout(self.remove_local(node)).await,
        }
    }

    async fn add_local(&self, replicas: &[(u64, &str)]) -> Result<(), Error> {
        let mut new = BTreeSet::new();
        for (node, address) in replicas {
            if self.add_learner(*node, address).await? {
                new.insert(*node);
            }
        }
        if new.is_empty() { Ok(()) } else { self.commit(ChangeMembers::AddVoterIds(new)).await }
    }

    /// Adds a learner and waits until it responds and lags by less than one compaction. Returns false if it is
    /// already a voter.
    async fn add_learner(&self, node: u64, address: &str) -> Result<bool, Error> {
        let at = BasicNode::new(address);
        match self.member(node) {
            Some(member) if member.address == address && member.voter => return Ok(false),
            Some(member) if member.address != address => {
                self.commit(ChangeMembers::SetNodes(BTreeMap::from([(node, at.clone())]))).await?;
            }
            _ => {}
        }
        self.raft().add_learner(node, at, true).await.map_err(write_error)?;
        self.wait_for_response(node).await?;
        Ok(true)
    }

    /// While the log is short, a learner that is down lags so little that it counts as caught up. As a voter it
    /// could cost the group its quorum.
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
                    ChangeMembershipError::InProgress(_),
                ))) => sleep(RETRY_DELAY).await,
                Err(error) => return Err(write_error(error)),
            }
        }
    }

    fn member(&self, node: u64) -> Option<Member> {
        self.status().members.into_iter().find(|member| member.node == node)
    }
}
