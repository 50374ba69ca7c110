//! CRL sources, which follow the revocations of external authorities.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequest as _, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use revoq_api::view::{CommittedChange, CrlImport, CrlSourceList};
use revoq_api::{AdminAction, UPLOAD_TIMEOUT, has_role};
use revoq_proto::{CRL_BYTES_MAX, v1};
use serde::Deserialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, RestPathExtractor, Ttl};
use super::texts::{NameText, PemText};
use super::{JsonResult, Problem};

/// List a tenant's CRL sources, and the issuers that no CRL covers.
#[utoipa::path(get, path = AdminAction::ListCrlSources.path(), params(TenantParameter), responses((status = 200, body = CrlSourceList)))]
pub(super) async fn crl_sources(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<CrlSourceList> {
    Ok(Json(api.list_crl_sources(caller, v1::ListCrlSourcesRequest { tenant }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CrlSourceOptions {
    /// The URL of the full CRL. Omit it if you upload the CRLs.
    #[serde(default)]
    url: String,
    /// The URL of the delta CRL, if the full CRL does not name it.
    #[serde(default)]
    delta_url: String,
    /// The time between downloads. Defaults to the current value, or else to `5m`.
    interval: Option<Ttl>,
    /// Suspend all certificates of the issuer this long after the CRL's `nextUpdate`. By default, never.
    #[serde(default)]
    lockout_after: Ttl,
    /// The certificate of the CA that signs the CRLs. Defaults to the current one, or else to the authority or
    /// registered intermediate that signed the CRL at `url`.
    issuer: Option<PemText>,
}

/// Create or replace a CRL source. If its URLs are new, their CRLs are imported first.
#[utoipa::path(put, path = AdminAction::ConfigureCrlSource.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = CrlSourceOptions, responses((status = 200, body = CrlImport)))]
pub(super) async fn put_crl_source(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(options): JsonBodyExtractor<CrlSourceOptions>,
) -> JsonResult<CrlImport> {
    let message = v1::ConfigureCrlSourceRequest {
        tenant,
        name,
        issuer: options.issuer.unwrap_or_default().0.into(),
        url: Some(options.url),
        delta_url: Some(options.delta_url),
        interval_ms: options.interval.map(|Ttl(ms)| ms),
        lockout_after_ms: Some(options.lockout_after.0),
        dry_run,
    };
    Ok(Json(CrlImport::new(dry_run, api.configure_crl_source(caller, message).await?)))
}

/// One CRL in DER or PEM, of at most 96 MiB.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "only describes the request body")]
struct CrlFile(Vec<u8>);

/// Whether a request uploads a CRL, whose body only its handler may read.
pub(super) fn is_upload(path: &str, parts: &Parts) -> bool {
    let kind = parts.headers.get(header::CONTENT_TYPE);
    path == AdminAction::ImportCrl.path() && kind.is_none_or(|kind| kind != "application/json")
}

/// Import a full or delta CRL, and create the source if it does not exist.
#[utoipa::path(put, path = AdminAction::ImportCrl.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body(content = inline(CrlFile), content_type = "application/octet-stream"), responses((status = 200, body = CrlImport)))]
pub(super) async fn import_crl(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    request: Request,
) -> JsonResult<CrlImport> {
    let _slot = api.admit_upload(&caller).await;
    // The operation rejects any other caller, whose file need not be read.
    let is_wanted = has_role(&caller, AdminAction::ImportCrl.role());
    let crl = if is_wanted { read_file(request).await? } else { Bytes::new() };
    let message = v1::ImportCrlRequest { tenant, name, crl, issuer: Bytes::new(), dry_run };
    Ok(Json(CrlImport::new(dry_run, api.import_crl(caller, message).await?)))
}

async fn read_file(mut request: Request) -> Result<Bytes, Problem> {
    DefaultBodyLimit::max(CRL_BYTES_MAX).apply(&mut request);
    match timeout(UPLOAD_TIMEOUT, Bytes::from_request(request, &())).await {
        Err(_) => Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "the upload took too long; repeat it")),
        Ok(Err(rejection)) if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let text = format!("the CRL is larger than the limit of {} MiB", CRL_BYTES_MAX >> 20);
            Err(Problem::new(rejection.status(), text))
        }
        Ok(read) => Ok(read?),
    }
}

/// Download and import the CRLs of a source now.
#[utoipa::path(post, path = AdminAction::RefreshCrlSource.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), responses((status = 200, body = CrlImport)))]
pub(super) async fn refresh_crl_source(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
) -> JsonResult<CrlImport> {
    let response =
        api.refresh_crl_source(caller, v1::RefreshCrlSourceRequest { tenant, name, dry_run }).await?;
    Ok(Json(CrlImport::new(dry_run, response)))
}

/// Make a source accept its next full CRL, whatever its number, date and scope.
#[utoipa::path(post, path = AdminAction::ResetCrlSource.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn reset_crl_source(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.reset_crl_source(caller, v1::CrlSourceName { tenant, name }).await?.into()))
}

/// Remove a source and lift its holds. Registered certificates that it revoked stay revoked.
#[utoipa::path(delete, path = AdminAction::RemoveCrlSource.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn remove_crl_source(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.remove_crl_source(caller, v1::CrlSourceName { tenant, name }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CrlDiscovery {
    enabled: bool,
}

/// Set whether sources are created for the CRL distribution points in a tenant's certificates.
#[utoipa::path(put, path = AdminAction::SetCrlDiscovery.path(), params(TenantParameter), request_body = CrlDiscovery, responses((status = 200, body = CommittedChange)))]
pub(super) async fn put_crl_discovery(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(CrlDiscovery { enabled }): JsonBodyExtractor<CrlDiscovery>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.set_crl_discovery(caller, v1::SetCrlDiscoveryRequest { tenant, enabled }).await?.into()))
}
