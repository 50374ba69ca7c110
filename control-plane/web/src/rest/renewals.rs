//! Renewal settings and enrolment tokens.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{CommittedChange, EnrolmentToken, EnrolmentTokenCreated, RenewalSettings};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::response::{
    BoundedU32, JsonBodyExtractor, Page, PageCursor, RestPathExtractor, RestQueryExtractor, Ttl,
};
use super::texts::{NameText, given};

/// Show a tenant's renewal settings.
#[utoipa::path(get, path = AdminAction::ShowRenewal.path(), params(TenantParameter), responses((status = 200, body = RenewalSettings)))]
pub(super) async fn renewal(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<RenewalSettings> {
    Ok(Json(api.show_renewal(caller, v1::RenewalTenant { tenant }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRenewalSettings {
    /// The issuing authority. Defaults to that of the old certificate, or else the tenant's only one.
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false)]
    authority: Option<NameText>,
    /// The maximum lifetime of new certificates, 365 days by default.
    #[serde(default)]
    ttl: Ttl,
    /// Whether a registered certificate, such as a manufacturer's, can be exchanged for an issued one.
    #[serde(default)]
    accept_external: bool,
}

/// Let devices renew their certificates and enrol. Replaces all renewal settings.
#[utoipa::path(put, path = AdminAction::EnableRenewal.path(), params(TenantParameter), request_body = NewRenewalSettings, responses((status = 200, body = CommittedChange)))]
pub(super) async fn enable_renewal(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(settings): JsonBodyExtractor<NewRenewalSettings>,
) -> JsonResult<CommittedChange> {
    let NewRenewalSettings { authority, ttl: Ttl(ttl_ms), accept_external } = settings;
    let authority = authority.unwrap_or_default().0;
    let message = v1::EnableRenewalRequest { tenant, authority, ttl_ms, accept_external };
    Ok(Json(api.enable_renewal(caller, message).await?.into()))
}

/// Disable renewal and enrolment.
#[utoipa::path(delete, path = AdminAction::DisableRenewal.path(), params(TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn disable_renewal(
    ApiClient { api, caller, tenant }: ApiClient,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.disable_renewal(caller, v1::RenewalTenant { tenant }).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EnrolmentTokensQuery {
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: PageCursor,
}

/// List enrolment tokens, ordered by device.
#[utoipa::path(get, path = AdminAction::ListEnrolmentTokens.path(), params(TenantParameter, EnrolmentTokensQuery), responses((status = 200, body = Page<EnrolmentToken>)))]
pub(super) async fn enrolment_tokens(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(query): RestQueryExtractor<EnrolmentTokensQuery>,
) -> JsonResult<Page<EnrolmentToken>> {
    let message =
        v1::ListEnrolmentTokensRequest { tenant, page_size: query.limit.0, page_token: query.cursor.0 };
    let found = api.list_enrolment_tokens(caller, message).await?;
    Ok(Json(Page::new(found.revision, found.tokens, found.next_page_token)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewEnrolmentToken {
    /// How long the token is valid, 7 days by default.
    #[serde(default)]
    ttl: Ttl,
}

/// Create or replace a device's one-time enrolment token. It is returned only in this response.
#[utoipa::path(put, path = AdminAction::CreateEnrolmentToken.path(), params(("name" = String, Path), TenantParameter), request_body = NewEnrolmentToken, responses((status = 200, body = EnrolmentTokenCreated)))]
pub(super) async fn create_enrolment_token(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(device): RestPathExtractor<String>,
    JsonBodyExtractor(NewEnrolmentToken { ttl: Ttl(ttl_ms) }): JsonBodyExtractor<NewEnrolmentToken>,
) -> JsonResult<EnrolmentTokenCreated> {
    let message = v1::CreateEnrolmentTokenRequest { tenant, device, ttl_ms };
    Ok(Json(api.create_enrolment_token(caller, message).await?.into()))
}

/// Delete a device's enrolment token.
#[utoipa::path(delete, path = AdminAction::DeleteEnrolmentToken.path(), params(("name" = String, Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn delete_enrolment_token(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(device): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    let message = v1::DeleteEnrolmentTokenRequest { tenant, device };
    Ok(Json(api.delete_enrolment_token(caller, message).await?.into()))
}
