//! Tenants, authorities, devices and their credentials.

use axum::Json;
use revoq_api::view::{
    Authority, Certificate, CredentialExplanation, Device, DeviceDetails, List, Password, Tenant, Token,
};
use revoq_api::{AdminAction, Api, ApiError, AuthenticatedCaller};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::response::{BoundedU32, Page, PageCursor, RestPathExtractor, RestQueryExtractor, Ttl};
use super::texts::{DeviceText, LabelledText, NameText, UsernameText, given};
use super::{JsonResult, Problem};

const PAGE_SIZE_DEFAULT: usize = 100;
/// The size and the number of the pages that one request examines for a filter without an index.
const SCAN_PAGE_SIZE: u32 = 1_000;
const SCAN_PAGES_MAX: usize = 100;

/// List tenants.
#[utoipa::path(get, path = AdminAction::ListTenants.path(), responses((status = 200, body = List<Tenant>)))]
pub(super) async fn tenants(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<List<Tenant>> {
    let answer = api.list_tenants(caller, v1::ListTenantsRequest {}).await?;
    Ok(Json(List::new(answer.revision, answer.tenants)))
}

/// List a tenant's authorities.
#[utoipa::path(get, path = AdminAction::ListAuthorities.path(), params(TenantParameter), responses((status = 200, body = List<Authority>)))]
pub(super) async fn authorities(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<List<Authority>> {
    let answer = api.list_authorities(caller, v1::ListAuthoritiesRequest { tenant }).await?;
    Ok(Json(List::new(answer.revision, answer.authorities)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DevicesQuery {
    /// Only devices with this label, as `key=value`.
    #[param(inline)]
    label: Option<LabelledText>,
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: PageCursor,
}

impl DevicesQuery {
    pub(super) fn into_request(self, tenant: String) -> Result<v1::ListDevicesRequest, Problem> {
        let label = match self.label {
            None => None,
            Some(LabelledText(label)) => {
                let (key, value) =
                    label.split_once('=').ok_or_else(|| Problem::invalid_field("label", "use key=value"))?;
                Some(v1::Label { key: key.to_owned(), value: value.to_owned() })
            }
        };
        Ok(v1::ListDevicesRequest { tenant, label, page_size: self.limit.0, page_token: self.cursor.0 })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeviceStateQuery {
    /// Only devices in this state. A request examines up to 100,000 devices, so a page may be short although more
    /// follow.
    #[param(inline)]
    state: Option<StateFilter>,
}

/// List devices, ordered by name.
#[utoipa::path(get, path = AdminAction::ListDevices.path(), params(TenantParameter, DevicesQuery, DeviceStateQuery), responses((status = 200, body = Page<Device>)))]
pub(super) async fn devices(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(query): RestQueryExtractor<DevicesQuery>,
    RestQueryExtractor(DeviceStateQuery { state }): RestQueryExtractor<DeviceStateQuery>,
) -> JsonResult<Page<Device>> {
    let request = query.into_request(tenant)?;
    let answer = match state {
        None => api.list_devices(caller, request).await?,
        Some(state) => devices_in_state(&api, caller, request, state as i32).await?,
    };
    Ok(Json(Page::new(answer.revision, answer.devices, answer.next_page_token)))
}

/// Fills a page from pages of all devices.
async fn devices_in_state(
    api: &Api,
    caller: AuthenticatedCaller,
    mut request: v1::ListDevicesRequest,
    state: i32,
) -> Result<v1::ListDevicesResponse, ApiError> {
    let limit = if request.page_size == 0 { PAGE_SIZE_DEFAULT } else { request.page_size as usize };
    let mut found = v1::ListDevicesResponse::default();
    request.page_size = SCAN_PAGE_SIZE;
    for _ in 0..SCAN_PAGES_MAX {
        let page = api.list_devices(caller.clone(), request.clone()).await?;
        let surplus = (0_u32..).zip(&page.devices).filter(|(_, device)| device.state == state);
        if let Some(position) = surplus.map(|(position, _)| position).nth(limit - found.devices.len()) {
            // Only a page that ends before that device yields the cursor for it.
            request.page_size = position;
            continue;
        }
        found.devices.extend(page.devices.into_iter().filter(|device| device.state == state));
        found.revision = page.revision;
        request.page_token = page.next_page_token;
        if found.devices.len() == limit || request.page_token.is_empty() {
            break;
        }
    }
    Ok(v1::ListDevicesResponse { next_page_token: request.page_token, ..found })
}

/// Get a device and its credentials.
#[utoipa::path(get, path = AdminAction::ShowDevice.path(), params(("name" = inline(DeviceText), Path), TenantParameter), responses((status = 200, body = DeviceDetails)))]
pub(super) async fn device(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<DeviceDetails> {
    let answer = api.show_device(caller, v1::DeviceName { tenant, name }).await?;
    DeviceDetails::new(answer).map(Json).ok_or_else(|| Problem::not_found("there is no such device"))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CredentialsQuery {
    /// Only credentials of this device.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    device: Option<DeviceText>,
    /// Only credentials in this state.
    #[param(inline)]
    state: Option<StateFilter>,
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: PageCursor,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuthorityFilter {
    /// Only certificates signed by this authority.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    authority: Option<NameText>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ExpiryFilter {
    /// Only certificates that expire between now and this much later.
    #[param(inline)]
    expires_within: Option<Ttl>,
    /// Only the certificates that the cluster's status counts as expiring or expired. Overrides `expires_within`.
    #[serde(default)]
    needs_renewal: bool,
}

/// List device certificates.
#[utoipa::path(get, path = AdminAction::ListCertificates.path(), params(TenantParameter, CredentialsQuery, AuthorityFilter, ExpiryFilter), responses((status = 200, body = Page<Certificate>)))]
pub(super) async fn certificates(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(CredentialsQuery { device, state, limit, cursor: PageCursor(cursor) }): RestQueryExtractor<CredentialsQuery>,
    RestQueryExtractor(AuthorityFilter { authority }): RestQueryExtractor<AuthorityFilter>,
    RestQueryExtractor(ExpiryFilter { expires_within, needs_renewal }): RestQueryExtractor<ExpiryFilter>,
) -> JsonResult<Page<Certificate>> {
    let message = v1::ListCertificatesRequest {
        tenant,
        device: device.unwrap_or_default().0,
        authority: authority.unwrap_or_default().0,
        state: number(state),
        page_size: limit.0,
        page_token: cursor,
        expires_within_ms: expires_within.as_ref().map(|Ttl(ms)| *ms),
        needs_renewal,
    };
    let answer = api.list_certificates(caller, message).await?;
    let mut page = Page::new(answer.revision, answer.certificates, answer.next_page_token);
    if expires_within.is_some() && needs_renewal {
        page.warnings.push("`expires_within` was ignored, because `needs_renewal` overrides it".to_owned());
    }
    Ok(Json(page))
}

/// Get a certificate.
#[utoipa::path(get, path = AdminAction::ShowCertificate.path(), params(("id" = String, Path, pattern = "^[0-9a-f]{32}$")), responses((status = 200, body = Certificate)))]
pub(super) async fn certificate(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(id): RestPathExtractor<String>,
) -> JsonResult<Certificate> {
    let selector = v1::Selector { selector: Some(Selector::CertificateId(id)) };
    Ok(Json(api.show_certificate(caller, selector).await?.into()))
}

/// List usernames that have a password.
#[utoipa::path(get, path = AdminAction::ListPasswords.path(), params(TenantParameter, CredentialsQuery), responses((status = 200, body = Page<Password>)))]
pub(super) async fn passwords(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(CredentialsQuery { device, state, limit, cursor: PageCursor(cursor) }): RestQueryExtractor<CredentialsQuery>,
) -> JsonResult<Page<Password>> {
    let state = number(state);
    let device = device.unwrap_or_default().0;
    let message = v1::ListPasswordsRequest { tenant, device, state, page_size: limit.0, page_token: cursor };
    let answer = api.list_passwords(caller, message).await?;
    Ok(Json(Page::new(answer.revision, answer.passwords, answer.next_page_token)))
}

/// List device tokens, without their secrets.
#[utoipa::path(get, path = AdminAction::ListTokens.path(), params(TenantParameter, CredentialsQuery), responses((status = 200, body = Page<Token>)))]
pub(super) async fn tokens(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(CredentialsQuery { device, state, limit, cursor: PageCursor(cursor) }): RestQueryExtractor<CredentialsQuery>,
) -> JsonResult<Page<Token>> {
    let state = number(state);
    let device = device.unwrap_or_default().0;
    let message = v1::ListTokensRequest { tenant, device, state, page_size: limit.0, page_token: cursor };
    let answer = api.list_tokens(caller, message).await?;
    Ok(Json(Page::new(answer.revision, answer.tokens, answer.next_page_token)))
}

/// Explain whether a certificate would be accepted now.
#[utoipa::path(get, path = AdminAction::ExplainCertificate.path(), params(("id" = String, Path, pattern = "^[0-9a-f]{32}$")), responses((status = 200, body = CredentialExplanation)))]
pub(super) async fn explain_certificate(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(id): RestPathExtractor<String>,
) -> JsonResult<CredentialExplanation> {
    let selector = v1::Selector { selector: Some(Selector::CertificateId(id)) };
    Ok(Json(api.explain_certificate(caller, selector).await?.into()))
}

/// Get the state of a username's password.
#[utoipa::path(get, path = AdminAction::ShowPassword.path(), params(("username" = inline(UsernameText), Path), TenantParameter), responses((status = 200, body = Password)))]
pub(super) async fn password(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(username): RestPathExtractor<String>,
) -> JsonResult<Password> {
    Ok(Json(api.show_password(caller, v1::PasswordName { tenant, username }).await?.into()))
}

/// Get a device token, without its secret.
#[utoipa::path(get, path = AdminAction::ShowToken.path(), params(("id" = String, Path, pattern = "^[0-9a-f]{32}$")), responses((status = 200, body = Token)))]
pub(super) async fn token(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(id): RestPathExtractor<String>,
) -> JsonResult<Token> {
    Ok(Json(api.show_token(caller, v1::ShowTokenRequest { id }).await?.into()))
}

/// The state of a credential.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum StateFilter {
    Inactive = v1::State::Inactive as isize,
    Active = v1::State::Active as isize,
    Suspended = v1::State::Suspended as isize,
    Revoked = v1::State::Revoked as isize,
    Deleted = v1::State::Deleted as isize,
}

/// Returns the wire value of a state filter. `None` matches every state.
pub(super) fn number(state: Option<StateFilter>) -> i32 {
    state.map_or(v1::State::Unspecified.into(), |state| state as i32)
}
