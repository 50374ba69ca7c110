//! Suspends, reactivates, revokes and deletes credentials.

use axum::Json;
use revoq_api::ApiError;
use revoq_api::view::{CommandTarget, TransitionResult};
use revoq_credentials::{RevocationReason, Transition};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Deserialize;
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, RestPathExtractor};

/// The desired state.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PutState)]
pub(super) struct DesiredStateBody {
    pub(super) state: DesiredCredentialState,
    /// The revocation reason (RFC 5280).
    #[serde(default)]
    pub(super) reason: RevocationReasonParameter,
    /// A comment for the audit log, at most 256 bytes.
    #[serde(default)]
    pub(super) comment: String,
    /// The number of credentials that an administrator expects to revoke or delete. The request fails if it
    /// differs. The setting `revocation_threshold` can require it.
    pub(super) expected_count: Option<u64>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Wanted)]
pub(super) enum DesiredCredentialState {
    /// Reactivates a suspended credential.
    Active,
    /// Rejected until reactivated. Its sessions are cut.
    Suspended,
    /// Rejected permanently.
    Revoked,
    Deleted,
}

/// A revocation reason (RFC 5280). Spellings such as `key-compromise` are accepted too.
#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Reason)]
pub(crate) enum RevocationReasonParameter {
    #[default]
    Unspecified = v1::RevocationReason::Unspecified as isize,
    #[serde(alias = "key-compromise", alias = "key_compromise")]
    KeyCompromise = v1::RevocationReason::KeyCompromise as isize,
    #[serde(rename = "cACompromise")]
    #[serde(alias = "ca-compromise", alias = "ca_compromise")]
    CaCompromise = v1::RevocationReason::CaCompromise as isize,
    #[serde(alias = "affiliation-changed", alias = "affiliation_changed")]
    AffiliationChanged = v1::RevocationReason::AffiliationChanged as isize,
    Superseded = v1::RevocationReason::Superseded as isize,
    #[serde(alias = "cessation-of-operation", alias = "cessation_of_operation")]
    CessationOfOperation = v1::RevocationReason::CessationOfOperation as isize,
    /// Always refused, because a revocation is permanent. Use the state `suspended`.
    #[serde(alias = "certificate-hold", alias = "certificate_hold")]
    CertificateHold = v1::RevocationReason::CertificateHold as isize,
    #[serde(alias = "privilege-withdrawn", alias = "privilege_withdrawn")]
    PrivilegeWithdrawn = v1::RevocationReason::PrivilegeWithdrawn as isize,
    #[serde(rename = "aACompromise")]
    #[serde(alias = "aa-compromise", alias = "aa_compromise")]
    AaCompromise = v1::RevocationReason::AaCompromise as isize,
}

/// Change the state of all credentials of a device.
#[utoipa::path(put, path = "/api/v1/devices/{name}/state", params(("name" = String, Path), TenantParameter, DryRun), request_body = DesiredStateBody, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_device_state(
    client: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(wanted): JsonBodyExtractor<DesiredStateBody>,
) -> JsonResult<TransitionResult> {
    let selector = Selector::Device(v1::DeviceName { tenant: client.tenant.clone(), name });
    put_state(client, selector, wanted, dry_run).await
}

/// Change the state of a certificate.
#[utoipa::path(put, path = "/api/v1/certificates/{id}/state", params(("id" = String, Path, pattern = "^[0-9a-f]{32}$"), DryRun), request_body = DesiredStateBody, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_certificate_state(
    client: ApiClient,
    RestPathExtractor(id): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(wanted): JsonBodyExtractor<DesiredStateBody>,
) -> JsonResult<TransitionResult> {
    put_state(client, Selector::CertificateId(id), wanted, dry_run).await
}

/// Change the state of a username's password.
#[utoipa::path(put, path = "/api/v1/passwords/{username}/state", params(("username" = String, Path), TenantParameter, DryRun), request_body = DesiredStateBody, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_password_state(
    client: ApiClient,
    RestPathExtractor(username): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(wanted): JsonBodyExtractor<DesiredStateBody>,
) -> JsonResult<TransitionResult> {
    let selector = Selector::Password(v1::PasswordName { tenant: client.tenant.clone(), username });
    put_state(client, selector, wanted, dry_run).await
}

/// Change the state of a device token.
#[utoipa::path(put, path = "/api/v1/tokens/{id}/state", params(("id" = String, Path, pattern = "^[0-9a-f]{32}$"), DryRun), request_body = DesiredStateBody, responses((status = 200, body = TransitionResult)))]
pub(super) async fn put_token_state(
    client: ApiClient,
    RestPathExtractor(id): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(wanted): JsonBodyExtractor<DesiredStateBody>,
) -> JsonResult<TransitionResult> {
    put_state(client, Selector::TokenId(id), wanted, dry_run).await
}

async fn put_state(
    ApiClient { api, caller, .. }: ApiClient,
    selector: Selector,
    wanted: DesiredStateBody,
    dry_run: bool,
) -> JsonResult<TransitionResult> {
    let selector = v1::Selector { selector: Some(selector) };
    let target = revoq_credentials::Selector::try_from(selector.clone()).map_err(ApiError::from)?.into();
    let api = api.with_expected_count(wanted.expected_count);
    let (transition, message) = wire(selector, wanted, dry_run);
    let answer = api.ensure_state(caller, message).await?;
    Ok(Json(result(transition, &target, dry_run, answer)))
}

/// Builds the gRPC request for a desired state.
pub(super) fn wire(
    selector: v1::Selector,
    DesiredStateBody { state, reason, comment, .. }: DesiredStateBody,
    dry_run: bool,
) -> (Transition, v1::TransitionRequest) {
    let transition = match state {
        DesiredCredentialState::Active => Transition::Reactivate,
        DesiredCredentialState::Suspended => Transition::Suspend,
        DesiredCredentialState::Revoked => Transition::Revoke(RevocationReason::Unspecified),
        DesiredCredentialState::Deleted => Transition::Delete,
    };
    let message = v1::TransitionRequest {
        transition: values::to_transition(transition).0.into(),
        selector: Some(selector),
        reason: reason as i32,
        comment,
        dry_run,
        ..Default::default()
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
