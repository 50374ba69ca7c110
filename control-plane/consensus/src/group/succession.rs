//! Finds out what became of a command that was forwarded to a leader that never responded.
//!
//! The leader accepts the command only in the term for which it was sent. Once an entry of a later term is committed, no
//! further entry of that term can be. A command that is not in the log by then never takes effect, and can be sent again.
use bytes::Bytes;
use openraft::EntryPayload;

use super::{Group, Leadership};
use crate::Error;

/// A command for the leader of one term.
pub(crate) struct TermProposal {
    pub(crate) term: u64,
    pub(crate) command: Bytes,
}

impl TermProposal {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.term.to_be_bytes()[..], &self.command].concat()
    }

    pub(crate) fn decode(payload: &Bytes) -> Option<TermProposal> {
        let (term, command) = payload.split_first_chunk()?;
        Some(TermProposal { term: u64::from_be_bytes(*term), command: payload.slice_ref(command) })
    }
}

impl Leadership {
    /// Whether the leader of a term after `term` is known.
    pub(super) fn succeeds(&self, term: u64) -> bool {
        self.term > term && self.leader.is_some()
    }
}

impl Group {
    /// Resolves once this replica knows the leader of a term after `term`. A call to the earlier leader should then end,
    /// because a leader that hangs never responds.
    pub async fn until_succeeded(&self, term: u64) {
        if self.leadership().wait_for(|now| now.succeeds(term)).await.is_err() {
            // This replica has stopped.
            std::future::pending::<()>().await;
        }
    }

    /// Waits for the end of the proposal's term, and returns whether it certainly had no effect. `applied` is an index
    /// that was committed before it was sent.
    pub(super) async fn is_lost(&self, proposal: &TermProposal, applied: u64) -> Result<bool, Error> {
        self.until_succeeded(proposal.term).await;
        let is_later = |id: &crate::types::LogId| id.committed_leader_id().term > proposal.term;
        let wait = self.raft().wait(None);
        let settled =
            wait.metrics(|now| now.last_applied.as_ref().is_some_and(is_later), "a later term").await;
        let last =
            settled.map_err(|error| Error::Stopped(error.to_string()))?.last_applied.map_or(0, |id| id.index);
        for (index, entry) in (applied + 1..).zip(self.inner.log.entries(applied + 1, last + 1)) {
            let entry = entry?;
            // Entries that were purged or replaced by a snapshot may have contained the command.
            let is_complete = entry.log_id.index == index;
            if !is_complete || is_later(&entry.log_id) {
                return Ok(is_complete);
            }
            if matches!(&entry.payload, EntryPayload::Normal(payload) if payload.0 == proposal.command) {
                break;
            }
        }
        Ok(false)
    }
}
