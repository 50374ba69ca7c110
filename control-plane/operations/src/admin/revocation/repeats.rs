//! State changes that repeat an earlier one.
//!
//! The caller may have lost the first response. A fence covers every earlier revision, so the caller can use
//! the current revision to wait for the original change.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Refusal, Revision, Selector, State, Transition};
use revoq_replica::Error;
use revoq_state::plan::DenialTarget;

use super::doubts::withhold_success;
use super::transitions::TransitionOutcome;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Finishes the retry of a transition that was committed at `revision`. It fails if that revision has no fence.
    pub(crate) async fn finish_transition(
        &self,
        caller: &AuthenticatedCaller,
        revision: Revision,
    ) -> Result<Revision, Error> {
        let permit = self.access.permit(caller, AdminAction::Fence)?;
        self.state.including(revision).await?;
        let targets = self.targets_to_assess(revision, permit.tenant().cloned()).await?;
        let linked = Box::pin(self.relink_for_older_nodes(permit, &targets)).await?;
        let assessment = self.assess_denial(targets, revision, false).await?;
        withhold_success(&assessment.doubts, false).map_err(|error| {
            Error::Precondition(format!("{error}. To repeat the denial, use a new idempotency key"))
        })?;
        Ok(revision.max(linked))
    }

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
                let revision =
                    if dry_run { Revision(0) } else { Revision(self.read(permit).await?.applied()) };
                Ok(TransitionOutcome { revision, unchanged: 1, repeat: Some(refusal), ..Default::default() })
            }
            result => result,
        }
    }

    /// Adds the current revision to the error for deleting something that does not exist, unless its fence would
    /// prove too little. Most deletions leave no record, so a repeat is indistinguishable from a wrong name and
    /// remains an error.
    pub(super) async fn or_nothing_to_delete(
        &self,
        permit: AuthorizationProof<'_>,
        deleted: Option<Selector>,
        result: Result<TransitionOutcome, Error>,
    ) -> Result<TransitionOutcome, Error> {
        match (result, deleted) {
            (
                Err(error @ (Error::NotFound { .. } | Error::Refused(Refusal::NotFound { .. }))),
                Some(selector),
            ) => {
                // The assessment reads the local state, which must include the first attempt.
                self.read(permit).await?;
                let target = DenialTarget::Selected(selector, Transition::Delete);
                // The first attempt may have had any revision.
                if !self.assess_denial(vec![target], Revision(0), false).await?.doubts.is_empty() {
                    return Err(error);
                }
                Err(Error::NothingToDelete {
                    cause: Box::new(error),
                    revision: self.covering_revision(permit).await?,
                })
            }
            (result, _) => result,
        }
    }
}

pub(crate) fn is_repeat(refusal: &Refusal) -> bool {
    let Refusal::Illegal { from, to, .. } = refusal else { return false };
    // Reactivating a credential that was never used makes it inactive.
    from == to || (*from, *to) == (State::Inactive, State::Active)
}
