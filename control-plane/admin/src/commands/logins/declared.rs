//! Warns of a change by hand to a login that `revoqctl apply` may manage.

use revoq_credentials::policy::built_in::{DECLARED_LABEL, SERVICE_LABEL};
use revoq_proto::v1;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::passwords_client::PasswordsClient;

use crate::api::{ControlPlaneClient, rpc};

/// Returns the warning for a password that is about to be replaced or deleted. No command fails for the lack of one.
pub(super) async fn of_password(api: &ControlPlaneClient, name: v1::PasswordName) -> Option<String> {
    let password = api.read(name, rpc!(PasswordsClient::show)).await.ok()?;
    of_device(api, v1::DeviceName { tenant: password.tenant, name: password.device }).await
}

/// Returns the warning for a device whose passwords or labels are about to change.
pub(crate) async fn of_device(api: &ControlPlaneClient, name: v1::DeviceName) -> Option<String> {
    let shown = api.read(name, rpc!(DevicesClient::show)).await.ok()?;
    let labels = shown.device?.labels;
    let is_backend = labels.iter().any(|label| [SERVICE_LABEL, DECLARED_LABEL].contains(&label.key.as_str()));
    let text = "if a file for `revoqctl apply` declares this login, the next run can revert this change, so change the \
                file too";
    (is_backend && !shown.passwords.is_empty()).then(|| text.to_owned())
}
