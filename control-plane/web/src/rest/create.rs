//! Creates tenants, devices, passwords and device tokens.

use revoq_api::view::{CommittedChange, DeviceCreated, SetPasswordResult, Timestamp, TokenCreated};
use revoq_api::{AdminAction, Operations};
use revoq_credentials::Outcome;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::api_client::TenantParameter;
use super::map_entries::MapEntries;
use super::post::{IdempotentPost, Made};
use super::texts::{DeviceText, LabelText, NameText, TokenText, UsernameText};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTenant {
    name: NameText,
}

/// Create a tenant.
#[utoipa::path(post, path = AdminAction::CreateTenant.path(), request_body = NewTenant, responses((status = 201, body = Made<CommittedChange>)))]
pub(super) async fn create_tenant(
    IdempotentPost(client, NewTenant { name: NameText(name) }): IdempotentPost<NewTenant>,
) -> Result<Made<CommittedChange>, Problem> {
    client.change(Operations::create_tenant, v1::CreateTenantRequest { name }).await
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
#[utoipa::path(post, path = AdminAction::CreateDevice.path(), params(TenantParameter), request_body = NewDevice, responses((status = 201, body = Made<DeviceCreated>)))]
pub(super) async fn create_device(
    IdempotentPost(client, NewDevice { name: DeviceText(name), labels }): IdempotentPost<NewDevice>,
) -> Result<Made<DeviceCreated>, Problem> {
    let tenant = client.tenant.clone();
    let of = v1::DeviceName { tenant: tenant.clone(), name: name.clone() };
    let message = v1::CreateDeviceRequest { tenant, name, labels: labels.into_labels() };
    let recall = async |outcome: Outcome| {
        let device = client.look_up(Operations::show_device, of).await?.device;
        Ok(v1::CreateDeviceResponse { device, revision: outcome.revision.0 })
    };
    client.call(Operations::create_device, message, recall).await?.try_map(DeviceCreated::new)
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
#[utoipa::path(post, path = AdminAction::SetPassword.path(), params(TenantParameter), request_body = NewPassword, responses((status = 201, body = Made<SetPasswordResult>)))]
pub(super) async fn set_password(
    IdempotentPost(client, new): IdempotentPost<NewPassword>,
) -> Result<Made<SetPasswordResult>, Problem> {
    let tenant = client.tenant.clone();
    let NewPassword { username, device, password, client_id, iterations } = new;
    let (UsernameText(username), DeviceText(device)) = (username, device);
    let of = v1::PasswordName { tenant: tenant.clone(), username: username.clone() };
    let (verifier, text) = client.api.new_verifier(password, iterations).await?;
    let verifier = Some(v1::Verifier::from(&verifier));
    let message = v1::SetPasswordRequest { tenant, username, device, verifier, client_id };
    let recall = async |outcome: Outcome| {
        let password = Some(client.look_up(Operations::show_password, of).await?);
        Ok(v1::SetPasswordResponse { password, revision: outcome.revision.0 })
    };
    let made = client.call(Operations::set_password, message, recall).await?;
    // The password that was generated for a retry was not stored.
    let text = text.filter(|_| !made.repeated);
    made.try_map(|v1::SetPasswordResponse { password, revision }| {
        Some(SetPasswordResult { revision, text, password: password?.into(), fence: None })
    })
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
#[utoipa::path(post, path = AdminAction::CreateToken.path(), params(TenantParameter), request_body = NewToken, responses((status = 201, body = Made<TokenCreated>)))]
pub(super) async fn create_token(
    IdempotentPost(client, NewToken { device: DeviceText(device), not_after, text }): IdempotentPost<
        NewToken,
    >,
) -> Result<Made<TokenCreated>, Problem> {
    let (not_after_ms, text) = (not_after.0.unwrap_or_default().0, text.unwrap_or_default().0);
    let message = v1::CreateTokenRequest { tenant: client.tenant.clone(), device, not_after_ms, text };
    let recall = async |outcome: Outcome| {
        let id = outcome.token.ok_or_else(Problem::gone)?.to_string();
        let token = Some(client.look_up(Operations::show_token, v1::ShowTokenRequest { id }).await?);
        Ok(v1::CreateTokenResponse { token, text: String::new(), revision: outcome.revision.0 })
    };
    client.call(Operations::create_token, message, recall).await?.try_map(TokenCreated::new)
}
