//! State changes that repeat an earlier one.
//!
//! The caller may have lost the first response. A fence covers every earlier revision, so the caller can use
//! the current revision to wait for the original change.

use revoq_credentials::{Refusal, Revision, State};
use revoq_replica::Error;

use super::transitions::TransitionOutcome;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Passes on the result of a transition, with the current revision if the transition was refused as a
    /// repeat.
    pub(super) async fn or_repeat(
        &self,
        permit: AuthorizationProof<'_>,
        dry_run: bool,
        result: Result<TransitionOutcome, Error>,
    ) -> Result<TransitionOutcome, Error> {
        match result {
            Err(Error::Refused(refusal)) if is_repeat(&refusal) => {
                let revision = if dry_run { Revision(0) } else { self.covering_revision(permit).await? };
                Ok(TransitionOutcome { revision, unchanged: 1, repeat: Some(refusal), ..Default::default() })
            }
            result => result,
        }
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
