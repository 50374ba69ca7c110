//! The signing requests, chains and CRLs of issuing authorities.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{AuthorityCreated, AuthoritySigningRequest, CommittedChange, List, PublishedCrl};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::response::{JsonBodyExtractor, RestPathExtractor};
use super::texts::{NameText, PemText, given};
use super::{JsonResult, Problem};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAuthorityRequest {
    /// An RFC 4514 string, such as `CN=Devices,O=Acme,C=DE`. Defaults to the name as the common name.
    #[serde(default)]
    subject: String,
    /// The name of a key in the replicas' signer, to use instead of a generated one. Only for cluster administrators.
    #[serde(default, deserialize_with = "given")]
    #[schema(nullable = false, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,127}$")]
    key: Option<String>,
}

/// Get a signing request for an external CA. A key is generated only if the name is new.
#[utoipa::path(put, path = AdminAction::RequestAuthority.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = NewAuthorityRequest, responses((status = 200, body = AuthoritySigningRequest)))]
pub(super) async fn request_authority(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    JsonBodyExtractor(NewAuthorityRequest { subject, key }): JsonBodyExtractor<NewAuthorityRequest>,
) -> JsonResult<AuthoritySigningRequest> {
    let response =
        api.request_authority(caller, v1::RequestAuthorityRequest { tenant, name, subject, key }).await?;
    Ok(Json(response.request.ok_or_else(Problem::gone)?.into()))
}

/// List the authorities that await their certificate.
#[utoipa::path(get, path = AdminAction::ListAuthorityRequests.path(), params(TenantParameter), responses((status = 200, body = List<AuthoritySigningRequest>)))]
pub(super) async fn authority_requests(
    ApiClient { api, caller, tenant }: ApiClient,
) -> JsonResult<List<AuthoritySigningRequest>> {
    let found = api.list_authority_requests(caller, v1::ListAuthoritiesRequest { tenant }).await?;
    Ok(Json(List::new(found.revision, found.requests)))
}

/// Delete a pending request and its key.
#[utoipa::path(delete, path = AdminAction::CancelAuthorityRequest.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn cancel_authority_request(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.cancel_authority_request(caller, v1::AuthorityName { tenant, name }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AuthorityChain {
    /// The authority's certificate and every certificate above it, including the root, in any order.
    chain: PemText,
}

/// Install the signed chain, which creates the authority or renews it.
#[utoipa::path(put, path = AdminAction::CompleteAuthority.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = AuthorityChain, responses((status = 200, body = AuthorityCreated)))]
pub(super) async fn complete_authority(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    JsonBodyExtractor(AuthorityChain { chain }): JsonBodyExtractor<AuthorityChain>,
) -> JsonResult<AuthorityCreated> {
    let message = v1::CompleteAuthorityRequest { tenant, name, chain: chain.0.into() };
    AuthorityCreated::new(api.complete_authority(caller, message).await?).map(Json).ok_or_else(Problem::gone)
}

/// Get the revocation list of an issuing authority.
#[utoipa::path(get, path = AdminAction::ShowPublishedCrl.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = PublishedCrl)))]
pub(super) async fn published_crl(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<PublishedCrl> {
    Ok(Json(api.show_published_crl(caller, v1::AuthorityName { tenant, name }).await?.into()))
}
