//! JWT issuers, their keys and their revocations.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{JwtChange, JwtCheck, JwtIssuer, RevokedJwt};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{
    BoundedU32, JsonBodyExtractor, Page, PageCursor, RestPathExtractor, RestQueryExtractor, Ttl,
};
use super::states::{DesiredStateBody, RevocationReasonParameter, wire};
use super::texts::NameText;

/// List a tenant's JWT issuers, with their keys.
#[utoipa::path(get, path = AdminAction::ListJwtIssuers.path(), params(TenantParameter), responses((status = 200, body = Page<JwtIssuer>)))]
pub(super) async fn jwt_issuers(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<Page<JwtIssuer>> {
    let found = api.list_jwt_issuers(caller, v1::ListJwtIssuersRequest { tenant }).await?;
    Ok(Json(Page::new(found.revision, found.issuers, String::new())))
}

/// A new issuer needs `issuer`, `audiences`, and either `jwks_url` or `keys` and `secrets`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JwtIssuerOptions {
    /// The exact value of the `iss` claim.
    issuer: Option<String>,
    /// The claim that names the audience, such as `client_id`. `aud` in a new issuer.
    audience_claim: Option<String>,
    /// The audience claim must contain one of these.
    #[serde(default)]
    audiences: Vec<String>,
    /// Names such as `RS256`. A new issuer defaults to those of its keys.
    #[serde(default)]
    algorithms: Vec<String>,
    /// The claim that names the device, or a JSON Pointer to it. `sub` in a new issuer.
    device_claim: Option<String>,
    /// `string`, `integer`, or the SPIFFE ID that the device claim must be within. `string` in a new issuer.
    device_format: Option<String>,
    /// Whether a valid JWT creates its device.
    create_devices: Option<bool>,
    /// The URL from which the keys are fetched.
    jwks_url: Option<String>,
    /// The time between fetches. `5m` in a new issuer.
    interval: Option<Ttl>,
    /// Further CA certificates in PEM that are trusted for `jwks_url`. An empty string removes them.
    jwks_ca: Option<String>,
    /// The `Authorization` header for `jwks_url`, such as `Bearer TOKEN`. An empty string removes it. If the issuer
    /// has one, a URL with another scheme, host or port needs this field.
    authorization: Option<String>,
    /// The text of key files: a JWKS, a JWK, or PEM. With `secrets`, they replace all keys and the URL.
    #[serde(default)]
    keys: Vec<String>,
    /// HMAC secrets of at least 32 bytes.
    #[serde(default)]
    secrets: Vec<String>,
}

/// Create or change a JWT issuer. Omitted fields keep their values.
#[utoipa::path(put, path = AdminAction::ConfigureJwtIssuer.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = JwtIssuerOptions, responses((status = 200, body = JwtChange)))]
pub(super) async fn put_jwt_issuer(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(options): JsonBodyExtractor<JwtIssuerOptions>,
) -> JsonResult<JwtChange> {
    let message = v1::ConfigureJwtIssuerRequest {
        tenant,
        name,
        issuer: options.issuer,
        audiences: options.audiences,
        algorithms: options.algorithms,
        device_claim: options.device_claim,
        create_devices: options.create_devices,
        jwks_url: options.jwks_url,
        interval_ms: options.interval.map(|Ttl(ms)| ms),
        jwks_ca: options.jwks_ca,
        keys: options.keys.into_iter().map(Into::into).collect(),
        secrets: options.secrets.into_iter().map(Into::into).collect(),
        create_only: false,
        dry_run,
        audience_claim: options.audience_claim,
        device_format: options.device_format,
        authorization: options.authorization,
    };
    Ok(Json(JwtChange::new(dry_run, api.configure_jwt_issuer(caller, message).await?)))
}

/// Fetch an issuer's JWKS now.
#[utoipa::path(post, path = AdminAction::RefreshJwtIssuer.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), responses((status = 200, body = JwtChange)))]
pub(super) async fn refresh_jwt_issuer(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
) -> JsonResult<JwtChange> {
    let message = v1::RefreshJwtIssuerRequest { tenant, name, dry_run };
    Ok(Json(JwtChange::new(dry_run, api.refresh_jwt_issuer(caller, message).await?)))
}

/// Change the state of a JWT issuer.
#[utoipa::path(put, path = AdminAction::TransitionJwtIssuer.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = DesiredStateBody, responses((status = 200, body = JwtChange)))]
pub(super) async fn put_jwt_issuer_state(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(wanted): JsonBodyExtractor<DesiredStateBody>,
) -> JsonResult<JwtChange> {
    let (_, v1::TransitionRequest { transition, reason, comment, .. }) =
        wire(v1::Selector::default(), wanted, dry_run);
    let message = v1::TransitionJwtIssuerRequest { tenant, name, transition, reason, comment, dry_run };
    Ok(Json(JwtChange::new(dry_run, api.transition_jwt_issuer(caller, message).await?)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JwtKeyRemoval {
    /// The key's ID or thumbprint.
    key: String,
}

/// Remove a signing key permanently, even if the JWKS still lists it.
#[utoipa::path(post, path = AdminAction::RemoveJwtKey.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = JwtKeyRemoval, responses((status = 200, body = JwtChange)))]
pub(super) async fn remove_jwt_key(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(JwtKeyRemoval { key }): JsonBodyExtractor<JwtKeyRemoval>,
) -> JsonResult<JwtChange> {
    let message = v1::RemoveJwtKeyRequest { tenant, name, key, dry_run };
    Ok(Json(JwtChange::new(dry_run, api.remove_jwt_key(caller, message).await?)))
}

/// Give either `jti` or `jwt`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JwtRevocation {
    /// The `jti` claim.
    #[serde(default)]
    jti: String,
    /// The whole JWT, which needs no `jti`.
    #[serde(default)]
    jwt: String,
    /// The revocation reason (RFC 5280).
    #[serde(default)]
    reason: RevocationReasonParameter,
    /// A comment for the audit log, at most 256 bytes.
    #[serde(default)]
    comment: String,
}

/// Revoke one JWT permanently. The request is safe to repeat.
#[utoipa::path(post, path = AdminAction::RevokeJwt.path(), params(("name" = inline(NameText), Path), TenantParameter, DryRun), request_body = JwtRevocation, responses((status = 200, body = JwtChange)))]
pub(super) async fn revoke_jwt(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(JwtRevocation { jti, jwt, reason, comment }): JsonBodyExtractor<JwtRevocation>,
) -> JsonResult<JwtChange> {
    let message = v1::RevokeJwtRequest { tenant, name, jti, jwt, reason: reason as i32, comment, dry_run };
    Ok(Json(JwtChange::new(dry_run, api.revoke_jwt(caller, message).await?)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RevokedJwtsQuery {
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: PageCursor,
}

/// List the revoked JWTs of an issuer.
#[utoipa::path(get, path = AdminAction::ListRevokedJwts.path(), params(("name" = inline(NameText), Path), TenantParameter, RevokedJwtsQuery), responses((status = 200, body = Page<RevokedJwt>)))]
pub(super) async fn revoked_jwts(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    RestQueryExtractor(query): RestQueryExtractor<RevokedJwtsQuery>,
) -> JsonResult<Page<RevokedJwt>> {
    let message =
        v1::ListRevokedJwtsRequest { tenant, name, page_size: query.limit.0, page_token: query.cursor.0 };
    let found = api.list_revoked_jwts(caller, message).await?;
    Ok(Json(Page::new(found.revision, found.revoked, found.next_page_token)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct JwtToCheck {
    jwt: String,
}

/// Explain whether a JWT is accepted. This changes nothing, and is a POST to keep the JWT out of URLs.
#[utoipa::path(post, path = AdminAction::CheckJwt.path(), params(TenantParameter), request_body = JwtToCheck, responses((status = 200, body = JwtCheck)))]
pub(super) async fn check_jwt(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(JwtToCheck { jwt }): JsonBodyExtractor<JwtToCheck>,
) -> JsonResult<JwtCheck> {
    Ok(Json(api.check_jwt(caller, v1::CheckJwtRequest { tenant, jwt }).await?.into()))
}
