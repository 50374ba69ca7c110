//! Requests that only the leader can handle. The leader runs them locally, and other replicas forward them.
use std::pin::pin;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use openraft::LinearizerOption;
use openraft::alias::CommittedLeaderIdOf;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use revoq_proto::v1::raft_call::Kind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::succession::TermProposal;
use super::{Group, Proof, Proposed};
use crate::Error;
use crate::config::{NO_LEADER_TIMEOUT, PROOF_TIMEOUT, PROPOSE_TIMEOUT};
use crate::features::PROPOSE_IN_TERM;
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
        let local = || self.propose_local(command.clone(), None);
        self.at_leader(local, |leader| self.forward_command(leader, command.clone())).await
    }

    /// Waits until the local state includes every command that was acknowledged, on any replica, before this
    /// call. Returns an index that covers those commands and that the local state has reached.
    ///
    /// # Errors
    /// Fails if no leader can confirm its leadership, or if the local state does not catch up in time.
    #[boxed]
    pub async fn read_barrier(&self) -> Result<u64, Error> {
        let local = || self.read_index();
        let remote = |leader| self.forward(leader, Kind::ReadIndex, Vec::new(), PROOF_TIMEOUT);
        let index = self.at_leader(local, remote).await?;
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

    /// Like [`Group::propose`], but without forwarding. With a `term`, this replica must be the leader of that term.
    pub(crate) async fn propose_local(&self, command: Bytes, term: Option<u64>) -> Result<Proposed, Error> {
        self.running()?;
        // If the quorum may be gone, a refusal is more useful than an unknown outcome.
        let doubtful = self.config().election_max..self.config().leader_lease();
        if self.quorum_silence().is_some_and(|silence| doubtful.contains(&silence)) {
            self.prove_leadership().await?;
        }
        let (responder, outcome) = ProgressResponder::complete_only();
        let mut write = self.raft().write(OpaquePayload(command)).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(CommittedLeaderIdOf::<TypeConfig>::new(term));
        }
        let written = async {
            write.await.map_err(|fatal| Error::Stopped(fatal.to_string()))?;
            let stopped = |_| Error::Unknown("the leader stopped before it responded".to_owned());
            outcome.await.map_err(stopped)?.map_err(|error| write_error(RaftError::APIError(error)))
        };
        Ok(proposed(&timeout(PROPOSE_TIMEOUT, written).await.map_err(|_| proposal_timed_out())??))
    }

    /// Runs `local` if this replica is the leader, and otherwise `remote`.
    ///
    /// Retries briefly while there is no leader, the leader is unreachable, or the leader has not yet heard
    /// from a quorum. A leader that was elected in the meantime is always tried.
    pub(crate) async fn at_leader<T, L, R>(
        &self,
        local: impl Fn() -> L,
        remote: impl Fn(RemoteLeader) -> R,
    ) -> Result<T, Error>
    where
        L: Future<Output = Result<T, Error>>,
        R: Future<Output = Result<T, Error>>,
    {
        let mut deadline = Instant::now() + NO_LEADER_TIMEOUT;
        let mut leadership = self.leadership();
        let mut is_extended = false;
        loop {
            let known = leadership.borrow_and_update().clone();
            let result = match known.leader_address {
                _ if known.is_leader => local().await,
                // A replica that is cut off would learn of neither the result nor a successor.
                Some(address) if !self.is_cut_off(2 * self.config().election_max) => {
                    remote(RemoteLeader { address, term: known.term }).await
                }
                _ => Err(Error::NoLeader),
            };
            let Err(error @ (Error::NoLeader | Error::NotLeader { .. })) = result else { return result };
            let now = Instant::now();
            if !is_extended && leadership.borrow().succeeds(known.term) {
                is_extended = true;
                deadline = now + NO_LEADER_TIMEOUT;
            }
            if now >= deadline {
                tracing::debug!(%error, "no leader responded");
                return self.running().and(Err(Error::NoLeader));
            }
            // Poll as well as watch: no notification is sent when a new leader first hears from a quorum.
            let _ = timeout(RETRY_DELAY.min(deadline - now), leadership.changed()).await;
        }
    }

    /// Forwards a request that is not a command, and stops waiting once the leader has a successor.
    pub(crate) async fn forward<T: DeserializeOwned>(
        &self,
        leader: RemoteLeader,
        kind: Kind,
        payload: Vec<u8>,
        limit: Duration,
    ) -> Result<T, Error> {
        let is_read = kind == Kind::ReadIndex;
        let abandoned = async {
            self.until_succeeded(leader.term).await;
            sleep(if is_read { Duration::ZERO } else { DEPOSED_LEADER_TIMEOUT }).await;
        };
        let call = self.channels().call(&leader.address, ANY_NODE, TrafficClass::Log, kind, payload, limit);
        let reply = tokio::select! {
            biased;
            reply = call => reply,
            () = abandoned => Err(deposed()),
        };
        match reply {
            Err(error @ (CallError::Broken(_) | CallError::Timeout(_))) if is_read => {
                tracing::debug!(%error, "the leader did not respond");
                Err(Error::NoLeader)
            }
            reply => parse_reply(reply),
        }
    }

    /// Forwards a command. If the leader fails, [`Error::NoLeader`] means that the command was lost with it.
    async fn forward_command(&self, leader: RemoteLeader, command: Bytes) -> Result<Proposed, Error> {
        let applied = *self.applied().borrow();
        let proposal = TermProposal { term: leader.term, command };
        let mut call = self.channels().request(ANY_NODE, Kind::Propose, proposal.encode());
        call.needed.push(PROPOSE_IN_TERM.to_owned());
        let sending =
            timeout(PROPOSE_TIMEOUT, self.channels().send(&leader.address, TrafficClass::Log, call));
        let mut reply = pin!(async { sending.await.unwrap_or(Err(CallError::Timeout(PROPOSE_TIMEOUT))) });
        let mut is_lost = pin!(async { self.is_lost(&proposal, applied).await.unwrap_or(false) });
        tokio::select! {
            biased;
            reply = &mut reply => match reply {
                Err(error @ CallError::Broken(_)) => match timeout(3 * self.config().election_max, is_lost).await {
                    Ok(true) => Err(Error::NoLeader),
                    Ok(false) | Err(_) => parse_reply(Err(error)),
                },
                reply => parse_reply(reply),
            },
            is_lost = &mut is_lost => match is_lost {
                true => Err(Error::NoLeader),
                false => parse_reply(timeout(DEPOSED_LEADER_TIMEOUT, reply).await.unwrap_or_else(|_| Err(deposed()))),
            },
        }
    }
}

/// Another replica, which leads `term` as far as this one knows.
#[derive(Clone)]
pub(crate) struct RemoteLeader {
    address: String,
    term: u64,
}

fn deposed() -> CallError {
    CallError::Broken("another leader was elected".to_owned())
}

fn parse_reply<T: DeserializeOwned>(reply: Result<Bytes, CallError>) -> Result<T, Error> {
    match reply {
        Ok(bytes) => match decode(&bytes) {
            // The leader stopped before it accepted the request.
            Ok(Err(Error::Stopped(_))) => Err(Error::NoLeader),
            Ok(result) => result,
            Err(error) => Err(Error::Unknown(format!("cannot decode the leader's response: {error}"))),
        },
        Err(CallError::Unsent(_)) => Err(Error::NoLeader),
        Err(CallError::Rejected(reason)) => Err(Error::Peer(reason)),
        Err(error) => Err(Error::Unknown(format!("the leader did not respond: {error}"))),
    }
}

/// How long a deposed leader may still take to report the result of a change. It does so after a planned handover.
const DEPOSED_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between retries while there is no leader.
const RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) fn check_size(command: &Bytes, size_max: usize) -> Result<(), Error> {
    let limit = size_max as u64;
    let actual = command.len() as u64;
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
