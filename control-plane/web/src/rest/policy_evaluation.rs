//! Evaluates the policies of a client.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{List, PolicyStatement, PolicyTestResult};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::response::{BoundedU32, RestQueryExtractor};
use super::texts::{DeviceText, given};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ClientQuery {
    /// The device. Omit it for an anonymous client.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    device: Option<DeviceText>,
    /// Defaults to the device name.
    #[serde(default)]
    client_id: String,
}

impl ClientQuery {
    fn subject(self, tenant: String) -> Option<v1::PolicySubject> {
        Some(v1::PolicySubject {
            tenant,
            device: self.device.unwrap_or_default().0,
            client_id: self.client_id,
        })
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ActionQuery {
    #[param(inline)]
    action: ClientAction,
    /// The topic to publish to, or the filter to subscribe to.
    #[serde(default)]
    topic: String,
    #[serde(default)]
    #[param(value_type = u32, maximum = 2)]
    qos: BoundedU32<2>,
    #[serde(default)]
    retain: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ClientAction {
    Connect = v1::PolicyAction::Connect as isize,
    Publish = v1::PolicyAction::Publish as isize,
    Subscribe = v1::PolicyAction::Subscribe as isize,
    Receive = v1::PolicyAction::Receive as isize,
}

/// Test whether the policies allow a client to do something.
#[utoipa::path(get, path = AdminAction::TestPolicies.path(), params(TenantParameter, ClientQuery, ActionQuery), responses((status = 200, body = PolicyTestResult)))]
pub(super) async fn test_policies(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(client): RestQueryExtractor<ClientQuery>,
    RestQueryExtractor(ActionQuery { action, topic, qos, retain }): RestQueryExtractor<ActionQuery>,
) -> JsonResult<PolicyTestResult> {
    let subject = client.subject(tenant);
    let action = action as i32;
    let message = v1::TestPolicyRequest { subject, action, topic, qos: qos.0, retain };
    Ok(Json(api.test_policies(caller, message).await?.into()))
}

#[derive(Serialize, ToSchema)]
pub(super) struct ClientStatements {
    #[serde(flatten)]
    list: List<PolicyStatement>,
    /// `allow-all` is the client's only policy with a statement.
    is_open: bool,
}

/// List the statements that apply to a client, in evaluation order.
#[utoipa::path(get, path = AdminAction::ExplainPolicies.path(), params(TenantParameter, ClientQuery), responses((status = 200, body = ClientStatements)))]
pub(super) async fn explain_policies(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(client): RestQueryExtractor<ClientQuery>,
) -> JsonResult<ClientStatements> {
    let found =
        api.explain_policies(caller, v1::ExplainPolicyRequest { subject: client.subject(tenant) }).await?;
    Ok(Json(ClientStatements { list: List::new(found.revision, found.statements), is_open: found.is_open }))
}
