//! Disconnects clients, and inspects and purges persistent sessions.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{NodeSessionCount, PersistentSession, QueueList, SessionPurgeResult, non_empty};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{BoundedU32, JsonBodyExtractor, RestPathExtractor, RestQueryExtractor};
use super::texts::{DeviceText, given};
use super::transitions::CredentialSelectorBody;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DisconnectedClients {
    /// The credentials whose clients to disconnect.
    selector: Option<CredentialSelectorBody>,
    /// A client identifier, instead of `selector`.
    #[serde(default)]
    client_id: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct SessionsDisconnected {
    /// The number of sessions on each broker node.
    items: Vec<NodeSessionCount>,
    /// Broker nodes that did not respond.
    missing: Vec<String>,
}

/// Disconnect clients. They can reconnect.
#[utoipa::path(post, path = AdminAction::DisconnectSessions.path(), request_body = DisconnectedClients, responses((status = 200, body = SessionsDisconnected)))]
pub(super) async fn disconnect(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(DisconnectedClients { selector, client_id }): JsonBodyExtractor<DisconnectedClients>,
) -> JsonResult<SessionsDisconnected> {
    let selector = selector.map(|selector| selector.target(&tenant)).transpose()?.map(|target| target.wire);
    let ended =
        api.disconnect_sessions(caller, v1::DisconnectSessionsRequest { selector, client_id }).await?;
    Ok(Json(SessionsDisconnected {
        items: ended.sessions.into_iter().map(Into::into).collect(),
        missing: ended.missing,
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SessionSearch {
    /// Only the session of this device. An empty value selects anonymous clients.
    device: Option<String>,
    /// The `next` value of the previous page.
    #[serde(default)]
    cursor: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PersistentSessionPage {
    items: Vec<PersistentSession>,
    /// The `cursor` of the next page, or null on the last page. Earlier pages may be empty.
    next: Option<String>,
}

/// Find the persistent sessions with a client identifier.
#[utoipa::path(get, path = AdminAction::ShowSessions.path(), params(("client_id" = String, Path), SessionSearch), responses((status = 200, body = PersistentSessionPage)))]
pub(super) async fn persistent_sessions(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(client_id): RestPathExtractor<String>,
    RestQueryExtractor(SessionSearch { device, cursor }): RestQueryExtractor<SessionSearch>,
) -> JsonResult<PersistentSessionPage> {
    let message = v1::ShowSessionsRequest { client_id, tenant: String::new(), device, page_token: cursor };
    let v1::ShowSessionsResponse { sessions, next_page_token, time_ms } =
        api.show_sessions(caller, message).await?;
    let items = sessions.into_iter().map(|session| PersistentSession::new(session, time_ms)).collect();
    Ok(Json(PersistentSessionPage { items, next: non_empty(next_page_token) }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PurgeQuery {
    /// The device. Omit it for an anonymous client.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    device: Option<DeviceText>,
    /// Purge the session even if its client is connected, and cut the connection.
    #[serde(default)]
    disconnect: bool,
}

/// End a persistent session, and discard its queued messages.
#[utoipa::path(delete, path = AdminAction::PurgeSession.path(), params(("client_id" = String, Path), TenantParameter, PurgeQuery, DryRun), responses((status = 200, body = SessionPurgeResult)))]
pub(super) async fn purge(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(client_id): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    RestQueryExtractor(PurgeQuery { device, disconnect }): RestQueryExtractor<PurgeQuery>,
) -> JsonResult<SessionPurgeResult> {
    let device = device.unwrap_or_default().0;
    let message = v1::PurgeSessionRequest { tenant, device, client_id, session: 0, disconnect, dry_run };
    let purged = api.purge_session(caller, message).await?;
    Ok(Json(SessionPurgeResult {
        dry_run,
        session: PersistentSession::new(purged.session.unwrap_or_default(), purged.time_ms),
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct QueuesQuery {
    /// The maximum length of each list. 0 selects the default, 20.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
}

/// List the queues and tenants that hold the most bytes.
#[utoipa::path(get, path = AdminAction::ListQueues.path(), params(QueuesQuery), responses((status = 200, body = QueueList)))]
pub(super) async fn queues(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(QueuesQuery { limit }): RestQueryExtractor<QueuesQuery>,
) -> JsonResult<QueueList> {
    let message = v1::ListQueuesRequest { tenant: String::new(), limit: limit.0 };
    Ok(Json(api.list_queues(caller, message).await?.into()))
}
