//! Creates tenants, devices, passwords and device tokens.

use revoq_api::AdminAction;
use revoq_api::view::{CommittedChange, DeviceCreated, SetPasswordResult, Timestamp, TokenCreated};
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::api_client::{ApiClient, TenantParameter};
use super::map_entries::MapEntries;
use super::response::{Created, JsonBodyExtractor};
use super::texts::{DeviceText, LabelText, NameText, TokenText, UsernameText};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTenant {
    name: NameText,
}

/// Create a tenant.
#[utoipa::path(post, path = AdminAction::CreateTenant.path(), request_body = NewTenant, responses((status = 201, body = CommittedChange)))]
pub(super) async fn create_tenant(
    ApiClient { api, caller, .. }: ApiClient,
    JsonBodyExtractor(NewTenant { name: NameText(name) }): JsonBodyExtractor<NewTenant>,
) -> Result<Created<CommittedChange>, Problem> {
    Ok(Created(api.create_tenant(caller, v1::CreateTenantRequest { name }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewDevice {
    name: DeviceText,
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, LabelText>)]
    labels: MapEntries,
}

/// Create a device. Creating a certificate, password or token also creates its device.
#[utoipa::path(post, path = AdminAction::CreateDevice.path(), params(TenantParameter), request_body = NewDevice, responses((status = 201, body = DeviceCreated)))]
pub(super) async fn create_device(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(NewDevice { name: DeviceText(name), labels }): JsonBodyExtractor<NewDevice>,
) -> Result<Created<DeviceCreated>, Problem> {
    let message = v1::CreateDeviceRequest { tenant, name, labels: labels.into_labels() };
    DeviceCreated::new(api.create_device(caller, message).await?).map(Created).ok_or_else(Problem::gone)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPassword {
    username: UsernameText,
    /// The device to authenticate. Created if it does not exist.
    device: DeviceText,
    /// If omitted, a password is generated and returned only in this response.
    #[serde(default)]
    #[schema(min_length = 1, max_length = 256)]
    password: Option<String>,
    /// The only client identifier that may use the password.
    #[serde(default)]
    #[schema(max_length = 1024)]
    client_id: String,
    /// The iteration count of the password hash.
    #[serde(default = "iterations_default")]
    #[schema(minimum = 4096, maximum = 1_000_000)]
    iterations: u32,
}

fn iterations_default() -> u32 {
    ITERATIONS_DEFAULT
}

/// Set or replace the password of a username.
#[utoipa::path(post, path = AdminAction::SetPassword.path(), params(TenantParameter), request_body = NewPassword, responses((status = 201, body = SetPasswordResult)))]
pub(super) async fn set_password(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<NewPassword>,
) -> Result<Created<SetPasswordResult>, Problem> {
    let NewPassword { username, device, password, client_id, iterations } = new;
    let UsernameText(username) = username;
    let DeviceText(device) = device;
    let of = v1::PasswordName { tenant: tenant.clone(), username: username.clone() };
    let (verifier, text) = api.new_verifier(&caller, &of, password, iterations).await?;
    let verifier = Some(v1::Verifier::from(&verifier));
    let message =
        v1::SetPasswordRequest { tenant, username, device, verifier, client_id, ..Default::default() };
    let v1::SetPasswordResponse { password, revision } = api.set_password(caller, message).await?;
    // The password that was generated for a retry was not stored.
    let text = text.filter(|_| !api.is_repeated());
    let password = password.ok_or_else(Problem::gone)?.into();
    Ok(Created(SetPasswordResult { revision, text, password, fence: None }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    /// The device to authenticate. Created if it does not exist.
    device: DeviceText,
    /// The expiry time. By default the token never expires.
    #[serde(default)]
    not_after: Timestamp,
    /// The device's existing token. If omitted, one is generated and returned only in this response.
    #[serde(default)]
    text: Option<TokenText>,
}

/// Create a device token.
#[utoipa::path(post, path = AdminAction::CreateToken.path(), params(TenantParameter), request_body = NewToken, responses((status = 201, body = TokenCreated)))]
pub(super) async fn create_token(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(NewToken { device: DeviceText(device), not_after, text }): JsonBodyExtractor<NewToken>,
) -> Result<Created<TokenCreated>, Problem> {
    // The API reads 0 as "never".
    let not_after_ms = not_after.0.map_or(0, |time| time.0.max(1));
    let text = text.unwrap_or_default().0;
    let message = v1::CreateTokenRequest { tenant, device, not_after_ms, text };
    TokenCreated::new(api.create_token(caller, message).await?).map(Created).ok_or_else(Problem::gone)
}
