//! Changes the state of the credentials that a selector matches.

use axum::Json;
use revoq_api::view::{CommandTarget, IssuerName, Timestamp, TransitionResult};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::{Issuer, Selector, TenantName, pem, x509};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::JsonBodyExtractor;
use super::states::{DesiredCredentialState, DesiredStateBody, RevocationReasonParameter, result, wire};
use super::texts::{DeviceText, IdText, LabelledText, NameText, UsernameText};

/// The desired state of the selected credentials.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTransition {
    selector: CredentialSelectorBody,
    state: DesiredCredentialState,
    /// The revocation reason (RFC 5280).
    #[serde(default)]
    reason: RevocationReasonParameter,
    /// A comment for the audit log, at most 256 bytes.
    #[serde(default)]
    #[schema(max_length = 256)]
    comment: String,
    /// The number of credentials that an administrator expects to revoke or delete. The request fails if it
    /// differs. The setting `revocation_threshold` can require it.
    expected_count: Option<u64>,
    /// The `selection` of a dry run. The request changes nothing if it would select something else by now.
    #[serde(default)]
    selection: String,
    /// Succeed although the denial of a CA may miss certificates, because their issuers are unknown.
    #[serde(default)]
    accept_unknown_issuers: bool,
}

/// The credentials to change. Specify exactly one selector.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = Selected)]
pub(super) enum CredentialSelectorBody {
    /// A certificate, by its id or its SHA-256 fingerprint.
    Certificate(IdText),
    /// A certificate, by its issuer and serial number.
    #[serde(rename = "serial")]
    SerialNumberSelector(SerialNumberSelector),
    /// A device with all its credentials.
    Device(DeviceText),
    /// The credentials of all devices with this label, `key=value`.
    Label(LabelledText),
    /// An authority with everything that it issued.
    Authority(NameText),
    /// A tenant with everything in it.
    Tenant(NameText),
    /// Certificates that were issued or registered before a time.
    IssuedBefore(IssuedBeforeSelector),
    /// A password, by its username.
    Password(UsernameText),
    /// A token, by its id.
    Token(IdText),
    /// The tokens of a device, without its other credentials.
    DeviceTokens(DeviceText),
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Numbered)]
pub(super) struct SerialNumberSelector {
    /// The serial number as OpenSSL, Windows or browsers print it. Prefix `0x` if the digits could be
    /// decimal.
    number: String,
    /// A distinguished name, or the issuer's certificate in PEM to distinguish authorities of the same name.
    issuer: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = IssuedBefore)]
pub(super) struct IssuedBeforeSelector {
    time: Timestamp,
    /// Only certificates issued by this authority.
    #[serde(default)]
    authority: Option<NameText>,
}

impl CredentialSelectorBody {
    pub(super) fn target(self, tenant: &str) -> Result<CommandTarget, ApiError> {
        let tenant: TenantName = tenant.parse()?;
        let selector = match self {
            Self::Certificate(IdText(text)) => match text.parse() {
                Ok(id) => Selector::Id(id),
                Err(_) => Selector::Fingerprint(text.parse()?),
            },
            Self::SerialNumberSelector(SerialNumberSelector { number, issuer: name }) => {
                return Ok(CommandTarget::serial(issuer(&name)?, &number.parse()?));
            }
            Self::Device(DeviceText(name)) => Selector::Device { tenant, name: name.parse()? },
            Self::Label(LabelledText(label)) => {
                let missing = || ApiError::invalid("label", &label, "use key=value");
                let (key, value) = label.split_once('=').ok_or_else(missing)?;
                Selector::Label { tenant, key: key.parse()?, value: value.parse()? }
            }
            Self::Authority(NameText(name)) => Selector::Authority { tenant, name: name.parse()? },
            Self::Tenant(NameText(name)) => Selector::Tenant(name.parse()?),
            Self::IssuedBefore(IssuedBeforeSelector { time, authority }) => {
                let authority = authority.map(|NameText(name)| name.parse()).transpose()?;
                Selector::IssuedBefore { tenant, authority, time: time.0.unwrap_or_default() }
            }
            Self::Password(UsernameText(username)) => {
                Selector::Password { tenant, username: username.parse()? }
            }
            Self::DeviceTokens(DeviceText(name)) => Selector::DeviceTokens { tenant, name: name.parse()? },
            Self::Token(IdText(id)) => Selector::Token(id.parse()?),
        };
        Ok(selector.into())
    }
}

pub(super) fn issuer(text: &str) -> Result<IssuerName, ApiError> {
    if !text.contains("-----BEGIN") {
        let text = x509::without_label(text).to_owned();
        return Ok(IssuerName { issuer: Issuer::Text(text.clone()), text, certificate: Vec::new() });
    }
    let wrong = |error: &dyn std::error::Error| ApiError::invalid("issuer", "PEM", error.to_string());
    let certificate =
        pem::der_or_pem("issuer", pem::CERTIFICATE, text.as_bytes()).map_err(|error| wrong(&error))?;
    let x509::ParsedCertificate { subject, subject_text, .. } =
        x509::parse(&certificate).map_err(|error| wrong(&error))?;
    Ok(IssuerName { issuer: Issuer::Der(subject), text: subject_text, certificate })
}

/// Change the state of the credentials that a selector matches.
#[utoipa::path(post, path = AdminAction::Transition.path(), params(TenantParameter, DryRun), request_body = NewTransition, responses((status = 200, body = TransitionResult)))]
pub(super) async fn transition(
    DryRun { dry_run }: DryRun,
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<NewTransition>,
) -> JsonResult<TransitionResult> {
    let NewTransition { selector, state, reason, comment, expected_count, selection, accept_unknown_issuers } =
        new;
    let api = api.with_expected_count(expected_count);
    let target = selector.target(&tenant)?;
    let (transition, message) =
        wire(target.wire.clone(), DesiredStateBody { state, reason, comment, expected_count }, dry_run);
    let message = v1::TransitionRequest { selection, accept_unknown_issuers, ..message };
    Ok(Json(result(transition, &target, dry_run, api.ensure_state(caller, message).await?)))
}
