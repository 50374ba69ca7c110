//! Suspends, reactivates, revokes and deletes credentials.

use axum::Json;
use axum::extract::State;
use revoq_credentials::{RevocationReason, Transition};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_view::{CommandTarget, TransitionResult};
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{Body, Path};
use super::{JsonResult, RestState};
use crate::access::Caller;
use crate::api::call_as;
use crate::error::Error;

/// The desired state.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PutState)]
pub(super) struct PutState {
    pub(super) state: Wanted,
    /// The revocation reason (RFC 5280).
    #[serde(default)]
    pub(super) reason: Reason,
    /// A comment for the audit log, at most 256 bytes.
    #[serde(default)]
    pub(super) comment: String,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Wanted)]
pub(super) enum Wanted {
    /// Reactivates a suspended credential.
    Active,
    /// Rejected until reactivated. Its sessions are cut.
    Suspended,
    /// Rejected permanently.
    Revoked,
    Deleted,
}

#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Reason)]
pub(crate) enum Reason {
    #[default]
    Unspecified,
    KeyCompromise,
    #[serde(rename = "cACompromise")]
    CaCompromise,
    AffiliationChanged,
    Superseded,
    CessationOfOperation,
    CertificateHold,
    PrivilegeWithdrawn,
    #[serde(rename = "aACompromise")]
    AaCompromise,
}

impl From<Reason> for v1::RevocationReason {
    fn from(reason: Reason) -> v1::RevocationReason {
        match reason {
            Reason::Unspecified => v1::RevocationReason::Unspecified,
            Reason::KeyCompromise => v1::RevocationReason::KeyCompromise,
            Reason::CaCompromise => v1::RevocationReason::CaCompromise,
            Reason::AffiliationChanged => v1::RevocationReason::AffiliationChanged,
            Reason::Superseded => v1::RevocationReason::Superseded,
            Reason::CessationOfOperation => v1::RevocationReason::CessationOfOperation,
            Reason::CertificateHold => v1::RevocationReason::CertificateHold,
            Reason::PrivilegeWithdrawn => v1::RevocationReason::PrivilegeWithdrawn,
            Reason::AaCompromise => v1::RevocationReason::AaCompromise,
        }
    }
}

/// Change the state of all credentials of a device.
#[utoipa::path(put, path = "/api/v1/devices/{name}/state", params(("name" = String, Path), TenantParameter, DryRun), request_body = PutState, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_device_state(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    Path(name): Path<String>,
    TenantParameter { tenant }: TenantParameter,
    DryRun { dry_run }: DryRun,
    Body(wanted): Body<PutState>,
) -> JsonResult<TransitionResult> {
    let selector = Selector::Device(v1::DeviceName { tenant, name });
    put_state(&rest, caller, selector, wanted, dry_run).await
}

/// Change the state of a certificate.
#[utoipa::path(put, path = "/api/v1/certificates/{id}/state", params(("id" = String, Path, pattern = "^[0-9a-f]{32}$"), DryRun), request_body = PutState, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_certificate_state(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    Path(id): Path<String>,
    DryRun { dry_run }: DryRun,
    Body(wanted): Body<PutState>,
) -> JsonResult<TransitionResult> {
    put_state(&rest, caller, Selector::CertificateId(id), wanted, dry_run).await
}

/// Change the state of a username's password.
#[utoipa::path(put, path = "/api/v1/passwords/{username}/state", params(("username" = String, Path), TenantParameter, DryRun), request_body = PutState, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_password_state(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    Path(username): Path<String>,
    TenantParameter { tenant }: TenantParameter,
    DryRun { dry_run }: DryRun,
    Body(wanted): Body<PutState>,
) -> JsonResult<TransitionResult> {
    let selector = Selector::Password(v1::PasswordName { tenant, username });
    put_state(&rest, caller, selector, wanted, dry_run).await
}

/// Change the state of a device token.
#[utoipa::path(put, path = "/api/v1/tokens/{id}/state", params(("id" = String, Path, pattern = "^[0-9a-f]{32}$"), DryRun), request_body = PutState, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_token_state(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    Path(id): Path<String>,
    DryRun { dry_run }: DryRun,
    Body(wanted): Body<PutState>,
) -> JsonResult<TransitionResult> {
    put_state(&rest, caller, Selector::TokenId(id), wanted, dry_run).await
}

async fn put_state(
    rest: &RestState,
    caller: Caller,
    selector: Selector,
    wanted: PutState,
    dry_run: bool,
) -> JsonResult<TransitionResult> {
    let selector = v1::Selector { selector: Some(selector) };
    let target = revoq_credentials::Selector::try_from(selector.clone()).map_err(Error::from)?.into();
    let (transition, message) = wire(selector, wanted, dry_run);
    let answer = call_as(caller, message, |request| rest.api.ensure_state(request)).await?;
    Ok(Json(result(transition, &target, dry_run, answer)))
}

/// Builds the gRPC request for a desired state.
pub(super) fn wire(
    selector: v1::Selector,
    PutState { state, reason, comment }: PutState,
    dry_run: bool,
) -> (Transition, v1::TransitionRequest) {
    let transition = match state {
        Wanted::Active => Transition::Reactivate,
        Wanted::Suspended => Transition::Suspend,
        Wanted::Revoked => Transition::Revoke(RevocationReason::Unspecified),
        Wanted::Deleted => Transition::Delete,
    };
    let message = v1::TransitionRequest {
        transition: values::to_transition(transition).0.into(),
        selector: Some(selector),
        reason: v1::RevocationReason::from(reason).into(),
        comment,
        dry_run,
    };
    (transition, message)
}

/// The response as `revoqctl --output json` prints it.
pub(super) fn result(
    transition: Transition,
    target: &CommandTarget,
    dry_run: bool,
    answer: v1::TransitionResponse,
) -> TransitionResult {
    let selected = target.text(&answer.serial);
    TransitionResult::new(transition.to_string(), selected, target.noun(), dry_run, answer)
}
