//! Imports and revokes many certificates. These requests are safe to repeat without an idempotency key.

use axum::Json;
use revoq_api::view::{BulkRevocationResult, CertificatesImported};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::{Fingerprint, ParsedSerialNumber};
use revoq_proto::v1;
use revoq_proto::v1::bulk_revoke_request::entry::Target;
use revoq_proto::v1::{bulk_revoke_request as revoke, import_certificates_request as import};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::map_entries::MapEntries;
use super::response::LargeJsonBodyExtractor;
use super::states::RevocationReasonParameter;
use super::transitions::issuer;
use super::{JsonResult, Problem};

/// The result of a bulk request.
#[derive(Serialize, ToSchema)]
pub(super) struct BulkResult<T> {
    #[serde(flatten)]
    counts: T,
    /// Dry run: the entries that would make the request fail.
    rejected: Vec<RejectedEntry>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct RejectedEntry {
    /// The position in `entries`, from 0.
    index: u32,
    reason: String,
}

fn result<T>(counts: T, rejected: Vec<v1::RejectedEntry>) -> Json<BulkResult<T>> {
    let rejected =
        rejected.into_iter().map(|v1::RejectedEntry { index, reason }| RejectedEntry { index, reason });
    Json(BulkResult { counts, rejected: rejected.collect() })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CertificateImport {
    #[schema(min_items = 1)]
    entries: Vec<CertificateImportEntry>,
    /// The template for device names. Without any template, the authority's first-use rule applies, or else
    /// `${cn}`.
    #[serde(default)]
    device_name: String,
    /// Label templates for new devices.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    device_labels: MapEntries,
    /// Lets certificates with different keys join one device if the template gives them its name.
    #[serde(default)]
    several_keys: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CertificateImportEntry {
    /// The certificate in PEM, optionally followed by its intermediates.
    certificate: String,
    /// Defaults to the result of the template.
    #[serde(default)]
    device: String,
    /// Registers the certificate in this state, so that it is never accepted.
    #[serde(default)]
    #[schema(inline)]
    state: Option<ImportedState>,
}

#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ImportedState {
    Suspended,
    Revoked,
}

/// Register up to 1,000 existing certificates. If any entry is rejected, nothing changes.
#[utoipa::path(post, path = AdminAction::ImportCertificates.path(), params(TenantParameter, DryRun), request_body = CertificateImport, responses((status = 200, body = BulkResult<CertificatesImported>)))]
pub(super) async fn import_certificates(
    ApiClient { api, caller, tenant, .. }: ApiClient,
    DryRun { dry_run }: DryRun,
    LargeJsonBodyExtractor(body): LargeJsonBodyExtractor<CertificateImport>,
) -> JsonResult<BulkResult<CertificatesImported>> {
    let entry = |CertificateImportEntry { certificate, device, state }| import::Entry {
        certificate: certificate.into(),
        intermediates: Vec::new(),
        device,
        state: i32::from(match state {
            None => v1::State::Unspecified,
            Some(ImportedState::Suspended) => v1::State::Suspended,
            Some(ImportedState::Revoked) => v1::State::Revoked,
        }),
    };
    let entries = body.entries.into_iter().map(entry).collect();
    let naming = v1::FirstUse {
        device: body.device_name,
        labels: body.device_labels.into_labels(),
        several_keys: body.several_keys.then_some(true),
        ..Default::default()
    };
    let naming = (naming != v1::FirstUse::default()).then_some(naming);
    let response = api
        .import_certificates(caller, v1::ImportCertificatesRequest { tenant, entries, naming, dry_run })
        .await?;
    let mut counts = CertificatesImported { dry_run, ..Default::default() };
    counts.add(&response);
    Ok(result(counts, response.rejected))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BulkRevocation {
    #[schema(min_items = 1)]
    entries: Vec<BulkRevocationEntry>,
    /// The issuer of the serial numbers: a distinguished name, or its certificate in PEM.
    #[serde(default)]
    issuer: String,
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
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum BulkRevocationEntry {
    /// The SHA-256 fingerprint of a registered certificate.
    Fingerprint(String),
    /// A device with all its credentials.
    Device(String),
    /// A hexadecimal serial number. Prefix `0x` if the digits could be decimal.
    Serial(String),
}

impl BulkRevocationEntry {
    fn target(self) -> Result<Target, ApiError> {
        Ok(match self {
            Self::Fingerprint(text) => Target::Fingerprint(text.parse::<Fingerprint>()?.0.to_vec().into()),
            Self::Device(name) => Target::Device(name),
            Self::Serial(text) => match text.parse()? {
                ParsedSerialNumber { serial, in_hexadecimal: None } => {
                    Target::Serial(revoke::Serial { issuer: 0, number: serial.as_bytes().to_vec().into() })
                }
                _ => return Err(ApiError::invalid("serial", &text, "use hexadecimal, with the prefix 0x")),
            },
        })
    }
}

/// Revoke up to 1,000 certificates, devices or serial numbers. If any entry is rejected, nothing changes.
#[utoipa::path(post, path = AdminAction::BulkRevoke.path(), params(TenantParameter, DryRun), request_body = BulkRevocation, responses((status = 200, body = BulkResult<BulkRevocationResult>)))]
pub(super) async fn bulk_revoke(
    ApiClient { api, caller, tenant, .. }: ApiClient,
    DryRun { dry_run }: DryRun,
    LargeJsonBodyExtractor(body): LargeJsonBodyExtractor<BulkRevocation>,
) -> JsonResult<BulkResult<BulkRevocationResult>> {
    let mut entries = Vec::new();
    for (index, entry) in body.entries.into_iter().enumerate() {
        let target = entry.target().map_err(|error| {
            Problem::invalid_field("entries", format!("entry {index}: {}", error.message()))
        })?;
        entries.push(revoke::Entry { target: Some(target) });
    }
    let issuer = issuer(&body.issuer)?;
    let issuers = vec![revoke::Issuer { name: issuer.text, certificate: issuer.certificate.into() }];
    let reason = body.reason as i32;
    let comment = body.comment;
    let request =
        v1::BulkRevokeRequest { tenant, entries, issuers, reason, comment, dry_run, validate_only: false };
    let response = api.with_expected_count(body.expected_count).bulk_revoke(caller, request).await?;
    let mut counts = BulkRevocationResult { dry_run, ..Default::default() };
    counts.add(&response);
    Ok(result(counts, response.rejected))
}
