//! Creates tenants, devices, passwords and device tokens.

use std::collections::BTreeMap;

use revoq_api::view::{CommittedChange, DeviceCreated, SetPasswordResult, Timestamp, TokenCreated};
use revoq_api::{AdminAction, Operations};
use revoq_credentials::Outcome;
use revoq_credentials::limits::ITERATIONS_DEFAULT;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::api_client::TenantParameter;
use super::post::{IdempotentPost, IdempotentRequestOutcome, Made};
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
    labels: BTreeMap<String, LabelText>,
}

/// Create a device. Creating a certificate, password or token also creates its device.
#[utoipa::path(post, path = AdminAction::CreateDevice.path(), params(TenantParameter), request_body = NewDevice, responses((status = 201, body = Made<DeviceCreated>)))]
pub(super) async fn create_device(
    TenantParameter { tenant }: TenantParameter,
    IdempotentPost(client, NewDevice { name: DeviceText(name), labels }): IdempotentPost<NewDevice>,
) -> Result<Made<DeviceCreated>, Problem> {
    let of = v1::DeviceName { tenant: tenant.clone(), name: name.clone() };
    let labels = labels.into_iter().map(|(key, LabelText(value))| v1::Label { key, value }).collect();
    let message = v1::CreateDeviceRequest { tenant, name, labels };
    let created = match client.call(Operations::create_device, message).await? {
        IdempotentRequestOutcome::Applied(answer) => DeviceCreated::new(answer).map(Made::applied),
        IdempotentRequestOutcome::Repeated(Outcome { revision, .. }) => {
            let shown = client.look_up(Operations::show_device, of).await?;
            let answer = v1::CreateDeviceResponse { device: shown.device, revision: revision.0 };
            DeviceCreated::new(answer).map(Made::repeated)
        }
    };
    created.ok_or_else(Problem::gone)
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
    TenantParameter { tenant }: TenantParameter,
    IdempotentPost(client, new): IdempotentPost<NewPassword>,
) -> Result<Made<SetPasswordResult>, Problem> {
    let NewPassword { username, device, password, client_id, iterations } = new;
    let (UsernameText(username), DeviceText(device)) = (username, device);
    let of = v1::PasswordName { tenant: tenant.clone(), username: username.clone() };
    let (verifier, text) = client.api.new_verifier(password, iterations).await?;
    let verifier = Some(v1::Verifier::from(&verifier));
    let message = v1::SetPasswordRequest { tenant, username, device, verifier, client_id };
    match client.call(Operations::set_password, message).await? {
        IdempotentRequestOutcome::Applied(v1::SetPasswordResponse { password, revision }) => {
            let password = password.ok_or_else(Problem::gone)?.into();
            Ok(Made::applied(SetPasswordResult { revision, text, password, fence: None }))
        }
        IdempotentRequestOutcome::Repeated(Outcome { revision, .. }) => {
            let password = client.look_up(Operations::show_password, of).await?.into();
            Ok(Made::repeated(SetPasswordResult { revision: revision.0, text: None, password, fence: None }))
        }
    }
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
    TenantParameter { tenant }: TenantParameter,
    IdempotentPost(client, NewToken { device: DeviceText(device), not_after, text }): IdempotentPost<
        NewToken,
    >,
) -> Result<Made<TokenCreated>, Problem> {
    let (not_after_ms, text) = (not_after.0.unwrap_or_default().0, text.unwrap_or_default().0);
    let message = v1::CreateTokenRequest { tenant, device, not_after_ms, text };
    let created = match client.call(Operations::create_token, message).await? {
        IdempotentRequestOutcome::Applied(answer) => TokenCreated::new(answer).map(Made::applied),
        IdempotentRequestOutcome::Repeated(Outcome { revision, token, .. }) => {
            let id = token.ok_or_else(Problem::gone)?.to_string();
            let found = client.look_up(Operations::show_token, v1::ShowTokenRequest { id });
            let (token, text) = (Some(found.await?), String::new());
            let answer = v1::CreateTokenResponse { token, text, revision: revision.0 };
            TokenCreated::new(answer).map(Made::repeated)
        }
    };
    created.ok_or_else(Problem::gone)
}
