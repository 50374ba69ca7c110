//! State changes that repeat an earlier one.
//!
//! The caller may have lost the first response. A fence covers every earlier revision, so the caller can use
//! the current revision to wait for the original change.

use revoq_credentials::{Outcome, Refusal, State};
use revoq_replica::Error;

use super::transitions::TransitionOutcome;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::pipeline::Executed;

impl AdminOperations {
    /// The result of a transition that was refused as a repeat.
    pub(super) async fn repeated(
        &self,
        permit: AuthorizationProof<'_>,
        dry_run: bool,
    ) -> Result<Executed, Error> {
        let mut outcome = Outcome { unchanged: 1, ..Outcome::default() };
        if !dry_run {
            outcome.revision = match self.store_unchanged_outcome(permit).await? {
                Some(stored) => stored,
                None => self.covering_revision(permit).await?,
            };
        }
        Ok(Executed { outcome, ..Executed::default() })
    }

    /// Adds the current revision to the error for deleting something that does not exist. Most deletions leave no
    /// record, so a repeat is indistinguishable from a wrong name and remains an error.
    pub(super) async fn or_nothing_to_delete(
        &self,
        permit: AuthorizationProof<'_>,
        is_deletion: bool,
        result: Result<TransitionOutcome, Error>,
    ) -> Result<TransitionOutcome, Error> {
        match result {
            Err(error @ (Error::NotFound { .. } | Error::Refused(Refusal::NotFound { .. })))
                if is_deletion =>
            {
                Err(Error::NothingToDelete {
                    cause: Box::new(error),
                    revision: self.covering_revision(permit).await?,
                })
            }
            result => result,
        }
    }
}

pub(crate) fn is_repeat(refusal: &Refusal) -> bool {
    let Refusal::Illegal { from, to, .. } = refusal else { return false };
    // Reactivating a credential that was never used makes it inactive.
    from == to || (*from, *to) == (State::Inactive, State::Active)
}
