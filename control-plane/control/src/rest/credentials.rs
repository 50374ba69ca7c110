//! Tenants, authorities, devices and their credentials.

use axum::Json;
use axum::extract::State;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_view::{Authority, Certificate, Device, DeviceDetails, List, Password, Tenant, Token};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::answer::{Cursor, Page, Path, Query, UpTo};
use super::program::{OfTenant, Program};
use super::texts::{DeviceText, LabelledText, NameText, given};
use super::{Answer, Problem, Rest};
use crate::api::ask;

/// List tenants.
#[utoipa::path(get, path = "/api/v1/tenants", responses((status = 200, body = List<Tenant>)))]
pub(super) async fn tenants(State(rest): State<Rest>, Program(caller): Program) -> Answer<List<Tenant>> {
    let list = |request| v1::tenants_server::Tenants::list(&rest.api, request);
    let answer = ask(caller, v1::ListTenantsRequest {}, list).await?;
    Ok(Json(List::new(answer.revision, answer.tenants)))
}

/// List a tenant's authorities.
#[utoipa::path(get, path = "/api/v1/authorities", params(OfTenant), responses((status = 200, body = List<Authority>)))]
pub(super) async fn authorities(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
) -> Answer<List<Authority>> {
    let list = |request| v1::authorities_server::Authorities::list(&rest.api, request);
    let answer = ask(caller, v1::ListAuthoritiesRequest { tenant }, list).await?;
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
    limit: UpTo<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: Cursor,
}

/// List devices, ordered by name.
#[utoipa::path(get, path = "/api/v1/devices", params(OfTenant, DevicesQuery), responses((status = 200, body = Page<Device>)))]
pub(super) async fn devices(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
    Query(DevicesQuery { label, limit, cursor: Cursor(cursor) }): Query<DevicesQuery>,
) -> Answer<Page<Device>> {
    let label = match label {
        None => None,
        Some(LabelledText(label)) => {
            let (key, value) =
                label.split_once('=').ok_or_else(|| Problem::wrong("label", "use key=value"))?;
            Some(v1::Label { key: key.to_owned(), value: value.to_owned() })
        }
    };
    let message = v1::ListDevicesRequest { tenant, label, page_size: limit.0, page_token: cursor };
    let answer =
        ask(caller, message, |request| v1::devices_server::Devices::list(&rest.api, request)).await?;
    Ok(Json(Page::new(answer.revision, answer.devices, answer.next_page_token)))
}

/// Get a device and its credentials.
#[utoipa::path(get, path = "/api/v1/devices/{name}", params(("name" = String, Path), OfTenant), responses((status = 200, body = DeviceDetails)))]
pub(super) async fn device(
    State(rest): State<Rest>,
    Program(caller): Program,
    Path(name): Path<String>,
    OfTenant { tenant }: OfTenant,
) -> Answer<DeviceDetails> {
    let show = |request| v1::devices_server::Devices::show(&rest.api, request);
    let answer = ask(caller, v1::DeviceName { tenant, name }, show).await?;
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
    state: Option<InState>,
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: UpTo<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: Cursor,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct OfAuthority {
    /// Only certificates signed by this authority.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    authority: Option<NameText>,
}

/// List device certificates.
#[utoipa::path(get, path = "/api/v1/certificates", params(OfTenant, CredentialsQuery, OfAuthority), responses((status = 200, body = Page<Certificate>)))]
pub(super) async fn certificates(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
    Query(CredentialsQuery { device, state, limit, cursor: Cursor(cursor) }): Query<CredentialsQuery>,
    Query(OfAuthority { authority }): Query<OfAuthority>,
) -> Answer<Page<Certificate>> {
    let message = v1::ListCertificatesRequest {
        tenant,
        device: device.unwrap_or_default().0,
        authority: authority.unwrap_or_default().0,
        state: number(state),
        page_size: limit.0,
        page_token: cursor,
    };
    let list = |request| v1::certificates_server::Certificates::list(&rest.api, request);
    let answer = ask(caller, message, list).await?;
    Ok(Json(Page::new(answer.revision, answer.certificates, answer.next_page_token)))
}

/// Get a certificate.
#[utoipa::path(get, path = "/api/v1/certificates/{id}", params(("id" = String, Path, pattern = "^[0-9a-f]{32}$")), responses((status = 200, body = Certificate)))]
pub(super) async fn certificate(
    State(rest): State<Rest>,
    Program(caller): Program,
    Path(id): Path<String>,
) -> Answer<Certificate> {
    let show = |request| v1::certificates_server::Certificates::show(&rest.api, request);
    let selector = v1::Selector { selector: Some(Selector::CertificateId(id)) };
    Ok(Json(ask(caller, selector, show).await?.into()))
}

/// List usernames that have a password.
#[utoipa::path(get, path = "/api/v1/passwords", params(OfTenant, CredentialsQuery), responses((status = 200, body = Page<Password>)))]
pub(super) async fn passwords(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
    Query(CredentialsQuery { device, state, limit, cursor: Cursor(cursor) }): Query<CredentialsQuery>,
) -> Answer<Page<Password>> {
    let (state, device) = (number(state), device.unwrap_or_default().0);
    let message = v1::ListPasswordsRequest { tenant, device, state, page_size: limit.0, page_token: cursor };
    let answer =
        ask(caller, message, |request| v1::passwords_server::Passwords::list(&rest.api, request)).await?;
    Ok(Json(Page::new(answer.revision, answer.passwords, answer.next_page_token)))
}

/// List device tokens, without their secrets.
#[utoipa::path(get, path = "/api/v1/tokens", params(OfTenant, CredentialsQuery), responses((status = 200, body = Page<Token>)))]
pub(super) async fn tokens(
    State(rest): State<Rest>,
    Program(caller): Program,
    OfTenant { tenant }: OfTenant,
    Query(CredentialsQuery { device, state, limit, cursor: Cursor(cursor) }): Query<CredentialsQuery>,
) -> Answer<Page<Token>> {
    let (state, device) = (number(state), device.unwrap_or_default().0);
    let message = v1::ListTokensRequest { tenant, device, state, page_size: limit.0, page_token: cursor };
    let answer = ask(caller, message, |request| v1::tokens_server::Tokens::list(&rest.api, request)).await?;
    Ok(Json(Page::new(answer.revision, answer.tokens, answer.next_page_token)))
}

/// The state of a credential.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum InState {
    Inactive,
    Active,
    Suspended,
    Revoked,
    Deleted,
}

/// Returns the wire value of a state filter. `None` matches every state.
fn number(state: Option<InState>) -> i32 {
    let state = match state {
        None => v1::State::Unspecified,
        Some(InState::Inactive) => v1::State::Inactive,
        Some(InState::Active) => v1::State::Active,
        Some(InState::Suspended) => v1::State::Suspended,
        Some(InState::Revoked) => v1::State::Revoked,
        Some(InState::Deleted) => v1::State::Deleted,
    };
    state.into()
}
