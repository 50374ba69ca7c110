//! The cluster settings that passwords, tokens and JWTs need.
use revoq_proto::v1;
use revoq_proto::v1::settings_client::SettingsClient;

use crate::api::rpc;
use crate::app::CommandContext;

const REFUSE_ANONYMOUS: &str = "`revoqctl setting set anonymous refuse`";
const OPTIONAL_CERTIFICATE: &str = "`revoqctl setting set client_certificate optional`";

/// Warns if a client cannot authenticate with only a credential of the kind `noun`.
pub(super) async fn warn(app: &mut CommandContext<'_>, noun: &str) {
    // The command has succeeded, and must not fail for the lack of a hint.
    let Ok(api) = app.api() else { return };
    let Ok(response) = api.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await else { return };
    let is =
        |key: &str, value: &str| response.settings.iter().any(|one| one.key == key && one.value == value);
    let (problem, remedy) = if is("client_certificate", "required") {
        // The other order would accept anonymous clients in between.
        let first =
            if is("anonymous", "refuse") { String::new() } else { format!("{REFUSE_ANONYMOUS} and then ") };
        (format!("requires client certificates, so a {noun} alone is rejected"), first + OPTIONAL_CERTIFICATE)
    } else if is("anonymous", "unchecked") {
        (format!("ignores a {noun}, because `anonymous` is unchecked"), REFUSE_ANONYMOUS.to_owned())
    } else {
        return;
    };
    app.warn(&[format!(
        "this cluster {problem}. To change that for all tenants, a cluster administrator runs {remedy}"
    )]);
}
