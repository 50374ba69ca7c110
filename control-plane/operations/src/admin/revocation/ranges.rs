//! Suspends and reactivates a selection that is too large for one command.

use async_recursion::async_recursion as boxed;
use revoq_credentials::{Outcome, Refusal, Selector, Transition};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::{Operation, SELECTOR_LIMIT, query};

use super::parts::ChangeInParts;
use super::transitions::TransitionOutcome;
use crate::access::AuthorizationProof;
use crate::admin::{AdminOperations, random_id};

impl AdminOperations {
    /// Passes on the result of a transition, unless it was refused for its size and can be undone.
    #[boxed]
    pub(super) async fn or_in_ranges<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        operation: Operation,
        dry_run: bool,
        result: Result<TransitionOutcome, Error>,
        warnings: &'a mut Vec<String>,
    ) -> Result<TransitionOutcome, Error> {
        let Operation::Transition { selector, transition, comment } = operation else {
            return result;
        };
        let (Selector::Label { tenant, .. } | Selector::IssuedBefore { tenant, .. }) = &selector else {
            return result;
        };
        if !matches!(&result, Err(Error::Refused(Refusal::Limit { name, .. })) if name == SELECTOR_LIMIT)
            || !matches!(transition, Transition::Suspend | Transition::Reactivate)
        {
            return result;
        }
        let reader = self.read(permit).await?;
        let whole = selector.clone();
        let mut change = ChangeInParts::new(self, permit, tenant, random_id()?, dry_run);
        for range in run_blocking(move || Ok(query::selector_ranges(&reader, &whole)?)).await? {
            let selector = selector.clone();
            let comment = comment.clone();
            change.add(vec![Operation::TransitionRange { selector, range, transition, comment }]).await?;
        }
        let sessions = change.sessions(warnings).await;
        let Outcome { revision, changed: credentials, unchanged, .. } = change.total;
        Ok(TransitionOutcome { revision, credentials, unchanged, sessions, ..Default::default() })
    }
}
