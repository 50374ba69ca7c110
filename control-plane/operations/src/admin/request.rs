//! The context of one request: its caller, what its transport has stated, and what it has done so far.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt as _;
use revoq_api::{AdminAction, ApiError, ApiFuture, AuthenticatedCaller};
use revoq_credentials::TenantName;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{ConfigurationRun, IdempotentRequest};

use super::AdminOperations;
use super::change_rate::Metering;
use super::commit_marker::CommitMarker;
use super::idempotency::RequestKey;
use crate::access::{AccessTarget, AuthorizationProof};

/// The default is the context of work that no administrator has requested.
#[derive(Clone, Default)]
pub(super) struct RequestContext {
    /// Without one, nothing is permitted.
    pub(super) caller: Option<AuthenticatedCaller>,
    /// The idempotency key, until the request is dispatched.
    pub(super) key: Option<RequestKey>,
    /// The key under which the running operation makes its change.
    pub(super) once: Option<IdempotentRequest>,
    /// The number of credentials that the caller expects to revoke or delete.
    pub(super) expected_count: Option<u64>,
    /// The run of `revoqctl apply` that the request belongs to.
    pub(super) run: Option<ConfigurationRun>,
    pub(super) committed: CommitMarker,
    pub(super) metering: Metering,
    /// Receives the revision of the request's denial, if its transport waits for the fence.
    pub(super) denial: Option<Arc<AtomicU64>>,
}

impl AdminOperations {
    /// Returns the operations in another context, for a request or a step of one.
    pub(super) fn with(&self, change: impl FnOnce(&mut RequestContext)) -> AdminOperations {
        let mut operations = self.clone();
        change(&mut operations.request);
        operations
    }

    /// Returns the operations for a request of `caller`.
    #[must_use]
    pub fn acting_for(&self, caller: &AuthenticatedCaller) -> AdminOperations {
        self.with(|request| request.caller = Some(caller.clone()))
    }

    pub(super) fn caller(&self) -> &AuthenticatedCaller {
        self.request.caller.as_ref().unwrap_or(&AuthenticatedCaller::Anonymous)
    }

    pub(super) fn permit(&self, action: AdminAction) -> Result<AuthorizationProof<'_>, Error> {
        self.access.permit(self.caller(), action)
    }

    pub(super) fn permit_in(
        &self,
        action: AdminAction,
        tenant: &TenantName,
    ) -> Result<AuthorizationProof<'_>, Error> {
        self.access.permit_in(self.caller(), action, tenant)
    }

    pub(super) fn permit_on(
        &self,
        action: AdminAction,
        target: AccessTarget<'_>,
    ) -> Result<AuthorizationProof<'_>, Error> {
        self.access.permit_on(self.caller(), action, target)
    }
}

impl RequestContext {
    /// Records the revision of a response, if it is to a denial.
    pub(super) fn track<'a, T: Any>(&self, denies: bool, response: ApiFuture<'a, T>) -> ApiFuture<'a, T> {
        let Some(denial) = self.denial.clone().filter(|_| denies) else { return response };
        Box::pin(response.inspect(move |result| {
            let revision = revision_of(result.as_ref().map(|response| response as &dyn Any));
            denial.fetch_max(revision.unwrap_or_default(), Ordering::Relaxed);
        }))
    }
}

/// Whether a request suspends, revokes or deletes.
pub(super) fn is_denial(action: AdminAction, request: &dyn Any) -> bool {
    let lifts = |transition| transition == v1::Transition::Reactivate;
    let suspends = |of: &v1::ChangeSuspensionsRequest| {
        matches!(of.action, Some(v1::change_suspensions_request::Action::Suspend(_)))
    };
    action.may_deny()
        && !request.downcast_ref().is_some_and(|of: &v1::TransitionRequest| lifts(of.transition()))
        && !request.downcast_ref().is_some_and(|of: &v1::TransitionJwtIssuerRequest| lifts(of.transition()))
        && request.downcast_ref().is_none_or(suspends)
}

/// An error can confirm a denial too, such as that of a repeat.
fn revision_of(result: Result<&dyn Any, &ApiError>) -> Option<u64> {
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            return error.details.unchanged.as_ref().map(|of| of.revision).or(error.details.revision);
        }
    };
    None.or(response.downcast_ref().map(|of: &v1::TransitionResponse| of.revision))
        .or(response.downcast_ref().map(|of: &v1::ChangeSuspensionsResponse| of.revision))
        .or(response.downcast_ref().map(|of: &v1::BulkRevokeResponse| of.revision))
        .or(response.downcast_ref().map(|of: &v1::JwtChangeResponse| of.revision))
        .or(response.downcast_ref().map(|of: &v1::CrlImportResponse| of.revision))
}
