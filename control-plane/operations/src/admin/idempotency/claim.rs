//! Runs any operation at most once, by committing its key first and keeping its response in memory.
//!
//! A committed key cannot be withdrawn. If an attempt fails without effect, the next one therefore claims a key that is
//! derived from the caller's.

use std::sync::Arc;

use prost::Message;
use revoq_api::{AdminAction, ApiError, ErrorCode};
use revoq_credentials::limits::REQUESTS_KEPT_MAX;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{IdempotentRequest, query};

use super::{EncodedCall, Executed, KEYS, decode};
use crate::access::AccessTarget;
use crate::admin::AdminOperations;

/// How often a request may fail with the same idempotency key.
const ATTEMPTS_MAX: u8 = 64; // limit: lists

enum Attempt {
    Ran(Vec<u8>),
    /// An earlier attempt claimed the key at this revision.
    Claimed(u64),
}

impl AdminOperations {
    pub(super) async fn claim_and_run(
        &self,
        mut once: IdempotentRequest,
        call: Arc<EncodedCall>,
    ) -> Result<Executed, ApiError> {
        for _ in 0..ATTEMPTS_MAX {
            // In its own task, so that the response is kept even if the caller disconnects.
            let attempt = tokio::spawn(self.clone().attempt(once, Arc::clone(&call))).await;
            let interrupted = |_| ApiError::new(ErrorCode::Unknown, "the request was interrupted");
            let revision = match attempt.map_err(interrupted)?? {
                Attempt::Ran(response) => return Ok(Executed::Now(response)),
                Attempt::Claimed(revision) => revision,
            };
            match self
                .responses
                .find_anywhere(&self.state, once.key, revision)
                .await
                .map(|kept| kept.response)
            {
                Some(Some(response)) => return Ok(Executed::Earlier(response.into())),
                Some(None) => once.key = self.key_encryption_key.keyed_hash(KEYS, &once.key),
                None if is_safe_to_repeat(call.action) => return call.run(self).await.map(Executed::Earlier),
                None => {
                    let text = format!(
                        "an earlier request with this idempotency key began at revision {revision}, but its result \
                         is lost; check whether it took effect, and use a new key to run it again"
                    );
                    return Err(ApiError::new(ErrorCode::Aborted, text).with_reason("result_lost"));
                }
            }
        }
        let text =
            format!("the request has failed {ATTEMPTS_MAX} times with this idempotency key; use a new key");
        Err(ApiError::new(ErrorCode::FailedPrecondition, text))
    }

    async fn attempt(self, once: IdempotentRequest, call: Arc<EncodedCall>) -> Result<Attempt, ApiError> {
        let permit = self.permit_on(call.action, AccessTarget::Visible)?;
        if let Some(outcome) = self.previous_outcome(&once).await? {
            return Ok(Attempt::Claimed(outcome.revision.0));
        }
        if call.action == AdminAction::PublishMessage {
            self.check_room_for_message_key()?;
        }
        // Locked before the claim, so that any attempt that sees the claim waits for the response.
        let slot = self.responses.slot(&once);
        let mut kept = slot.lock().await;
        let keyed = self.with(|request| request.once = Some(once));
        let revision = match keyed.store_unchanged_outcome(permit).await {
            Err(Error::Repeated(outcome)) => return Ok(Attempt::Claimed(outcome.revision.0)),
            stored => stored?.unwrap_or_default().0,
        };
        let result = call.run(&self).await;
        *kept = match &result {
            Ok(response) => {
                self.responses.charge(&once, response.len());
                Some(v1::KeptResponse {
                    revision,
                    response: Some(without_secret(call.action, response).into()),
                })
            }
            Err(error) if error.may_have_taken_effect() => None,
            Err(_) => Some(v1::KeptResponse { revision, response: None }),
        };
        result.map(Attempt::Ran)
    }

    fn check_room_for_message_key(&self) -> Result<(), Error> {
        if query::has_room_for_message_key(&self.state.stale_read()?, self.state.clock.stamp())? {
            return Ok(());
        }
        let name = "requests_kept_max";
        self.state.counts.state_limit(name);
        let remedy =
            "nothing was published, because messages may use only 90% of it; omit the idempotency key";
        Err(Error::Limit { name, limit: REQUESTS_KEPT_MAX, remedy })
    }
}

/// Whether running the operation again can only complete the work of an earlier attempt.
fn is_safe_to_repeat(action: AdminAction) -> bool {
    use AdminAction as A;
    matches!(action, A::ImportCertificates | A::BulkRevoke | A::RevokeJwt | A::RemoveJwtKey)
        || matches!(action, A::RefreshCrlSource | A::RefreshJwtIssuer | A::PruneAudit | A::DeclareNodeDead)
}

fn without_secret(action: AdminAction, response: &[u8]) -> Vec<u8> {
    fn edited<M: Message + Default>(response: &[u8], edit: fn(&mut M)) -> Vec<u8> {
        let mut message = decode(response);
        edit(&mut message);
        message.encode_to_vec()
    }
    match action {
        AdminAction::CreateJoinToken => {
            edited::<v1::CreateJoinTokenResponse>(response, |of| of.token.clear())
        }
        AdminAction::CreateEnrolmentToken => {
            edited::<v1::CreateEnrolmentTokenResponse>(response, |of| of.text.clear())
        }
        AdminAction::IssueAdministrator | AdminAction::ReissueAdministrator => {
            edited::<v1::IssueAdministratorResponse>(response, |of| of.private_key.clear())
        }
        _ => response.to_vec(),
    }
}
