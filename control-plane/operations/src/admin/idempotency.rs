//! Idempotency: a request that is retried after a lost response takes effect only once.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::{Fingerprint, Outcome, Revision};
use revoq_replica::Error;
use revoq_state::{IdempotentRequest, Operation, query};

use super::AdminOperations;
use crate::access::AuthorizationProof;

impl AdminOperations {
    /// Returns the operations for one request with the idempotency key `key`. `request` is its entire
    /// content.
    pub(crate) fn for_idempotent_request(
        &self,
        caller: &AuthenticatedCaller,
        key: &str,
        request: &[u8],
    ) -> AdminOperations {
        // The request may contain a password, so a keyed hash prevents guessing it from the log.
        let hash = |purpose: &[u8], message: &[u8]| self.key_encryption_key.keyed_hash(purpose, message);
        // No caller's name has a space.
        let key = hash(b"revoq: keys of requests", format!("{caller} {key}").as_bytes());
        let once = IdempotentRequest { key, request: hash(b"revoq: requests", request) };
        AdminOperations { once: Some(once), ..self.clone() }
    }

    /// Drops the idempotency key, for a change that is separate from the requested one.
    pub(super) fn without_idempotency_key(&self) -> AdminOperations {
        AdminOperations { once: None, ..self.clone() }
    }

    /// Returns the outcome of the request, if it has already been executed.
    pub(crate) async fn previous_outcome(&self) -> Result<Option<Outcome>, Error> {
        let Some(once) = &self.once else { return Ok(None) };
        Ok(query::stored_outcome(&self.state.read().await?, once, self.state.clock.stamp())?)
    }

    /// Stores the idempotency key of a request that has succeeded although its command was refused as a repeat. A retry
    /// would otherwise undo a later change. Returns the revision of the stored outcome, if the request has a key.
    ///
    /// # Errors
    /// [`Error::Repeated`] if a concurrent attempt has stored its outcome first.
    pub(super) async fn store_unchanged_outcome(
        &self,
        permit: AuthorizationProof<'_>,
    ) -> Result<Option<Revision>, Error> {
        if self.once.is_none() {
            return Ok(None);
        }
        // Every release accepts this command, and counts the unknown credential as unchanged.
        let operation = Operation::RecordUsage { used: vec![Fingerprint([0; 32])], time: self.now() };
        Ok(Some(self.change_idempotently(permit, operation).await?.revision))
    }

    /// Proposes the requested change under the idempotency key, if there is one. A retry skips the rest of the
    /// operation, so any step that its success depends on also belongs in [`revoq_api::WebBackend::finish_retry`].
    ///
    /// # Errors
    /// [`Error::Repeated`] if the request has already been executed, even concurrently at another replica.
    pub(super) async fn change_idempotently(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Outcome, Error> {
        let (revision, outcome) = self.propose(permit, operation, self.once).await?;
        if outcome.revision != revision { Err(Error::Repeated(outcome)) } else { Ok(outcome) }
    }
}
