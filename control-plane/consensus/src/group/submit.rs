//! Pipelined, ordered proposals on the leader.
use std::pin::pin;

use bytes::Bytes;
use openraft::errors::RaftError;
use openraft::impls::ProgressResponder;
use tokio::time::{Instant, timeout_at};

use super::forward::{check_size, proposal_timed_out, proposed, write_error};
use super::{Group, Proposed};
use crate::Error;
use crate::config::PROPOSE_TIMEOUT;
use crate::types::OpaquePayload;

impl Group {
    /// Submits a command to the log of this replica, which must be the leader, without waiting for the
    /// commit.
    ///
    /// The returned future resolves to the outcome. The command proceeds whether or not the future is polled.
    /// It does not time out while earlier entries are being applied.
    ///
    /// Commands that are submitted in sequence appear in the log in that order. After a leader change, an
    /// earlier command may be missing from the log although a later command is present.
    ///
    /// # Errors
    /// An immediate error means that the command had no effect: [`Error::NotLeader`], [`Error::Refused`] if
    /// it is too large, or the reason why this replica stopped. The future fails like [`Group::propose`], or
    /// with [`Error::NotLeader`] if the replica lost its leadership before the command was appended.
    pub async fn submit(
        &self,
        command: Bytes,
    ) -> Result<impl Future<Output = Result<Proposed, Error>> + Send + use<>, Error> {
        check_size(&command, self.config().command_size_max)?;
        self.running()?;
        self.check_leader()?;
        let mut deadline = Instant::now() + PROPOSE_TIMEOUT;
        let applied = self.applied();
        let mut reached = *applied.borrow();
        let (responder, outcome) = ProgressResponder::complete_only();
        let handed = self.raft().client_write_ff(OpaquePayload(command), Some(responder)).await;
        handed.map_err(|fatal| Error::Stopped(fatal.to_string()))?;
        Ok(async move {
            let mut outcome = pin!(outcome);
            loop {
                match timeout_at(deadline, &mut outcome).await {
                    Ok(Ok(Ok(written))) => return Ok(proposed(&written)),
                    Ok(Ok(Err(error))) => return Err(write_error(RaftError::APIError(error))),
                    Ok(Err(_)) => {
                        return Err(Error::Unknown("the leader stopped before it responded".to_owned()));
                    }
                    Err(_) if *applied.borrow() == reached => return Err(proposal_timed_out()),
                    Err(_) => {
                        deadline = Instant::now() + PROPOSE_TIMEOUT;
                        reached = *applied.borrow();
                    }
                }
            }
        })
    }

    /// Fails with [`Error::NotLeader`] unless this replica believes that it is the leader.
    pub(crate) fn check_leader(&self) -> Result<(), Error> {
        let leadership = self.leadership();
        let known = leadership.borrow();
        if known.is_leader { Ok(()) } else { Err(Error::NotLeader { leader: known.leader }) }
    }
}
