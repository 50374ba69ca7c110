//! Idempotency: a request that is retried after a lost response takes effect only once, on every transport.
//!
//! An operation that [`recall`] lists commits its key together with its change, and any replica can rebuild its
//! response. Every other operation goes through [`claim`], and needs no code of its own.

mod claim;
mod recall;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use prost::Message;
use revoq_api::{AdminAction, ApiError, ApiFuture, IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_MAX};
use revoq_credentials::{Fingerprint, Outcome, Revision, TenantName};
use revoq_replica::Error;
use revoq_state::{Command, IdempotentRequest, Operation, query};

use super::{AdminOperations, commit_marker};
use crate::access::{AccessTarget, AuthorizationProof};
use recall::Recall;

/// A request may contain a password, so keyed hashes with these purposes prevent guessing it from the log.
const KEYS: &[u8] = b"revoq: keys of requests";
const REQUESTS: &[u8] = b"revoq: requests";

/// The idempotency key of a request.
#[derive(Clone)]
pub(super) struct RequestKey {
    key: [u8; 32],
    /// The hash of the request, if the transport defines its content.
    content: Option<[u8; 32]>,
    is_repeated: Arc<AtomicBool>,
}

impl RequestKey {
    pub(super) fn is_repeated(&self) -> bool {
        self.is_repeated.load(Ordering::Relaxed)
    }
}

/// A call of any operation. Its messages are encoded, so that the code here is compiled only once.
pub(super) struct EncodedCall {
    pub(super) action: AdminAction,
    pub(super) request: Vec<u8>,
    pub(super) denies: bool,
    pub(super) method: for<'a> fn(&'a AdminOperations, &EncodedCall) -> ApiFuture<'a, Vec<u8>>,
}

impl EncodedCall {
    fn run<'a>(&self, operations: &'a AdminOperations) -> ApiFuture<'a, Vec<u8>> {
        (self.method)(operations, self)
    }

    /// Whether the call withdraws access. It then runs without its key if there is no room for that.
    fn is_denial(&self) -> bool {
        use AdminAction as A;
        self.denies
            || matches!(
                self.action,
                A::RemoveAdministrator | A::UnmapSsoGroup | A::EndSsoSessions | A::DeleteEnrolmentToken
            )
    }
}

/// An encoded response, and when its operation ran.
enum Executed {
    Now(Vec<u8>),
    Earlier(Vec<u8>),
}

pub(super) fn decode<M: Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).expect("a replica encoded the message for the same operation")
}

impl AdminOperations {
    /// See [`revoq_api::Operations::with_idempotency_key`].
    pub(super) fn for_idempotent_request(
        &self,
        key: &[u8],
        content: Option<&[u8]>,
    ) -> Result<AdminOperations, ApiError> {
        let is_printable = key.iter().all(|byte| byte.is_ascii_graphic() || b" \t".contains(byte));
        if !is_printable || !(1..=IDEMPOTENCY_KEY_MAX).contains(&key.len()) {
            let remedy = format!("use 1 to {IDEMPOTENCY_KEY_MAX} printable ASCII characters");
            return Err(ApiError::invalid(IDEMPOTENCY_KEY, key.escape_ascii(), remedy));
        }
        // No caller's name has a space.
        let key = [self.caller().to_string().as_bytes(), key].join(&b' ');
        let key = RequestKey {
            key: self.key_encryption_key.keyed_hash(KEYS, &key),
            content: content.map(|content| self.key_encryption_key.keyed_hash(REQUESTS, content)),
            is_repeated: Arc::default(),
        };
        Ok(self.with(|request| request.key = Some(key)))
    }

    /// Runs the call unless an earlier one had the same key, and returns the encoded response.
    pub(super) fn call_once(&self, key: RequestKey, call: EncodedCall) -> ApiFuture<'static, Vec<u8>> {
        let request = key.content.unwrap_or_else(|| {
            let scope = format!("{} {}", call.action, self.caller().scope().map_or("", TenantName::as_str));
            self.key_encryption_key.keyed_hash(REQUESTS, &[scope.as_bytes(), &call.request].join(&b'\n'))
        });
        let tenant = self.caller().bound_to().map(|tenant| Fingerprint::of(tenant.as_str().as_bytes()));
        let once = IdempotentRequest { key: key.key, request, tenant };
        let operations = self.with(|request| request.key = None);
        let call = Arc::new(call);
        Box::pin(async move {
            let executed = match Recall::of(call.action) {
                Some(recall) => operations.run_or_recall(once, &call, recall).await,
                None => operations.claim_and_run(once, Arc::clone(&call)).await,
            };
            let executed = match executed {
                Err(error) if error.details.lacks_room_for_key && call.is_denial() => {
                    Executed::Now(call.run(&operations).await?)
                }
                executed => executed?,
            };
            key.is_repeated.store(matches!(executed, Executed::Earlier(_)), Ordering::Relaxed);
            let (Executed::Now(response) | Executed::Earlier(response)) = executed;
            Ok(response)
        })
    }

    async fn run_or_recall(
        &self,
        once: IdempotentRequest,
        call: &EncodedCall,
        recall: Recall,
    ) -> Result<Executed, ApiError> {
        let keyed = self.with(|request| request.once = Some(once));
        let outcome = match self.previous_outcome(&once).await? {
            Some(outcome) => outcome,
            None => match call.run(&keyed).await {
                Ok(response) => return Ok(Executed::Now(response)),
                Err(error) => error.details.outcome.ok_or(error)?,
            },
        };
        self.permit_on(call.action, AccessTarget::Visible)?;
        self.recall(recall, call, outcome).await.map(Executed::Earlier).map_err(commit_marker::after_commit)
    }

    /// Drops the idempotency key, for a change that is separate from the requested one.
    pub(super) fn without_idempotency_key(&self) -> AdminOperations {
        self.with(|request| request.once = None)
    }

    /// Returns the outcome of the request, if it has already been executed.
    async fn previous_outcome(&self, once: &IdempotentRequest) -> Result<Option<Outcome>, Error> {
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
        if self.request.once.is_none() {
            return Ok(None);
        }
        // Every release accepts this command, and counts the unknown credential as unchanged.
        let operation = Operation::RecordUsage { used: vec![Fingerprint([0; 32])], time: self.now() };
        Ok(Some(self.change_idempotently(permit, operation).await?.revision))
    }

    /// Proposes the requested change under the idempotency key, if there is one. A retry skips the rest of the
    /// operation, so any step that its success depends on also belongs in [`recall`].
    ///
    /// # Errors
    /// [`Error::Repeated`] if the request has already been executed, even concurrently at another replica.
    pub(super) async fn change_idempotently(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Outcome, Error> {
        self.propose_idempotently(permit, self.command(permit, operation)).await
    }

    /// Like [`change_idempotently`](AdminOperations::change_idempotently), for a command.
    pub(super) async fn propose_idempotently(
        &self,
        permit: AuthorizationProof<'_>,
        command: Command,
    ) -> Result<Outcome, Error> {
        let (revision, outcome) =
            self.propose(permit, Command { idempotency: self.request.once, ..command }).await?;
        if outcome.revision != revision { Err(Error::Repeated(outcome)) } else { Ok(outcome) }
    }
}
