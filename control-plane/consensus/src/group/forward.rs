//! Requests that only the leader can handle. The leader runs them locally, and other replicas forward them.
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use openraft::LinearizerOption;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResponse;
use revoq_proto::v1::raft_call::Kind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::{Group, Proof, Proposed};
use crate::Error;
use crate::config::{NO_LEADER_TIMEOUT, PROOF_TIMEOUT, PROPOSE_TIMEOUT};
use crate::network::channels::{ANY_NODE, CallError, TrafficClass};
use crate::types::{OpaquePayload, TypeConfig, decode};

/// A membership change, as forwarded to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MembershipChange {
    Add { node: u64, address: String },
    Remove { node: u64 },
}

impl Group {
    /// Replicates a command, and returns its result once the leader has committed and applied it.
    ///
    /// # Errors
    /// After [`Error::Unknown`], the command may have taken effect. After any other error, the command has
    /// not taken effect and never will.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Proposed, Error> {
        self.propose_bytes(command.into()).await
    }

    #[boxed]
    async fn propose_bytes(&self, command: Bytes) -> Result<Proposed, Error> {
        check_size(&command, self.config().command_size_max)?;
        let local = || self.propose_local(command.clone());
        self.at_leader(local, Kind::Propose, || command.to_vec(), PROPOSE_TIMEOUT).await
    }

    /// Waits until the local state includes every command that was acknowledged, on any replica, before this
    /// call. Returns an index that covers those commands and that the local state has reached.
    ///
    /// # Errors
    /// Fails if no leader can confirm its leadership, or if the local state does not catch up in time.
    #[boxed]
    pub async fn read_barrier(&self) -> Result<u64, Error> {
        let local = || self.read_index();
        let index = self.at_leader(local, Kind::ReadIndex, Vec::new, PROOF_TIMEOUT).await?;
        self.wait_applied(index, PROPOSE_TIMEOUT).await?;
        Ok(index)
    }

    pub(crate) async fn read_index(&self) -> Result<u64, Error> {
        Ok(self.prove_leadership().await?.index)
    }

    /// Confirms with a quorum, after this call has started, that this replica is the leader.
    ///
    /// # Errors
    /// [`Error::NotLeader`] on any other replica, or [`Error::NoLeader`] if no quorum responds.
    #[boxed]
    pub async fn prove_leadership(&self) -> Result<Proof, Error> {
        // A slow quorum gets the whole response timeout, but requests fail sooner during an outage.
        let limit = self.config().response_timeout();
        let wait = limit.saturating_sub(self.quorum_silence().unwrap_or(limit));
        // An age of zero selects ReadIndex: no earlier acknowledgement counts.
        let option = LinearizerOption::new(Some(Duration::ZERO), true)
            .with_wait_timeout(wait.max(self.config().election_max));
        // openraft's own timeout does not fire while its task waits for the disk.
        let confirmed = timeout(2 * limit, self.raft().get_read_linearizer(option)).await;
        match confirmed.map_err(|_| Error::NoLeader)? {
            Ok(linearizer) => {
                let read = linearizer.read_log_id();
                Ok(Proof { term: read.committed_leader_id().term, index: read.index() })
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(Error::NotLeader { leader: forward.leader_id })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(Error::NoLeader),
            Err(RaftError::Fatal(fatal)) => Err(Error::Stopped(fatal.to_string())),
        }
    }

    /// Like [`Group::propose`], but without forwarding.
    pub(crate) async fn propose_local(&self, command: Bytes) -> Result<Proposed, Error> {
        self.running()?;
        // If the quorum may be gone, a refusal is more useful than an unknown outcome.
        let doubtful = self.config().election_max..self.config().response_timeout();
        if self.quorum_silence().is_some_and(|silence| doubtful.contains(&silence)) {
            self.prove_leadership().await?;
        }
        match timeout(PROPOSE_TIMEOUT, self.raft().client_write(OpaquePayload(command))).await {
            Ok(Ok(written)) => Ok(proposed(&written)),
            Ok(Err(error)) => Err(write_error(error)),
            Err(_) => Err(proposal_timed_out()),
        }
    }

    /// Runs `local` if this replica is the leader, and otherwise forwards the request to the leader.
    ///
    /// Retries briefly while there is no leader, the leader is unreachable, or the leader has not yet heard
    /// from a quorum.
    pub(crate) async fn at_leader<T, F>(
        &self,
        local: impl Fn() -> F,
        kind: Kind,
        payload: impl Fn() -> Vec<u8>,
        request_timeout: Duration,
    ) -> Result<T, Error>
    where
        T: DeserializeOwned,
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Instant::now() + NO_LEADER_TIMEOUT;
        let mut leadership = self.leadership();
        loop {
            let known = leadership.borrow_and_update().clone();
            let result = match known.leader_address {
                _ if known.is_leader => local().await,
                Some(address) => self.forward_to(&address, kind, payload(), request_timeout).await,
                None => Err(Error::NoLeader),
            };
            let Err(error @ (Error::NoLeader | Error::NotLeader { .. })) = result else { return result };
            let now = Instant::now();
            if now >= deadline {
                tracing::debug!(%error, "no leader responded");
                return self.running().and(Err(Error::NoLeader));
            }
            // Poll as well as watch: no notification is sent when a new leader first hears from a quorum.
            let _ = timeout(RETRY_DELAY.min(deadline - now), leadership.changed()).await;
        }
    }

    async fn forward_to<T: DeserializeOwned>(
        &self,
        address: &str,
        kind: Kind,
        payload: Vec<u8>,
        request_timeout: Duration,
    ) -> Result<T, Error> {
        match self.channels().call(address, ANY_NODE, TrafficClass::Log, kind, payload, request_timeout).await
        {
            Ok(bytes) => match decode(&bytes) {
                // The leader stopped before it accepted the request.
                Ok(Err(Error::Stopped(_))) => Err(Error::NoLeader),
                Ok(result) => result,
                Err(error) => Err(Error::Unknown(format!("cannot decode the leader's response: {error}"))),
            },
            Err(CallError::Unsent(_)) => Err(Error::NoLeader),
            Err(CallError::Rejected(reason)) => Err(Error::Peer(reason)),
            Err(error) if kind == Kind::ReadIndex => {
                tracing::debug!(%error, "the leader did not respond");
                Err(Error::NoLeader)
            }
            Err(error) => Err(Error::Unknown(format!("the leader did not respond: {error}"))),
        }
    }
}

/// The delay between retries while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) fn check_size(command: &Bytes, size_max: usize) -> Result<(), Error> {
    let (limit, actual) = (size_max as u64, command.len() as u64);
    if actual <= limit {
        return Ok(());
    }
    Err(Error::Refused { what: "the size of the command in bytes".to_owned(), limit, actual })
}

pub(crate) fn proposed(written: &ClientWriteResponse<TypeConfig>) -> Proposed {
    Proposed { index: written.log_id.index, response: written.data.0.to_vec() }
}

/// Returns the error for a proposal that timed out, whose outcome is unknown.
pub(crate) fn proposal_timed_out() -> Error {
    Error::Unknown(format!("not committed within {PROPOSE_TIMEOUT:?}"))
}

/// Maps openraft's error for a failed write to the error for the proposer.
pub(crate) fn write_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Error::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            Error::Unknown("the leader changed before the command was committed".to_owned())
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            Error::Membership(error.to_string())
        }
        RaftError::APIError(ClientWriteError::PreconditionFailed(error)) => {
            Error::Membership(error.to_string())
        }
        RaftError::Fatal(fatal) => Error::Unknown(format!("the leader stopped: {fatal}")),
    }
}
