//! Adds and removes the nodes of the cluster.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use revoq_api::AdminAction;
use revoq_api::view::{CommittedChange, Timestamp};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::response::{BoundedU32, JsonBodyExtractor, RestPathExtractor, Ttl};
use super::{JsonResult, RestState};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewJoinToken {
    kind: JoiningNodeKind,
    /// The number of nodes that can join. 0, the default, is unlimited and is allowed only for broker nodes.
    #[serde(default)]
    #[schema(value_type = u32, maximum = 2_147_483_647)]
    uses: BoundedU32<2_147_483_647>,
    /// The validity period. Defaults to one hour.
    #[serde(default)]
    ttl: Ttl,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum JoiningNodeKind {
    Broker,
    Replica,
}

#[derive(Serialize, ToSchema)]
pub(super) struct JoinTokenCreated {
    token: String,
    expires: Timestamp,
}

/// Create a join token. It is returned only in this response.
#[utoipa::path(post, path = AdminAction::CreateJoinToken.path(), request_body = NewJoinToken, responses((status = 200, body = JoinTokenCreated)))]
pub(super) async fn create_join_token(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    JsonBodyExtractor(NewJoinToken { kind, uses: BoundedU32(uses), ttl: Ttl(ttl_ms) }): JsonBodyExtractor<
        NewJoinToken,
    >,
) -> JsonResult<JoinTokenCreated> {
    let kind = match kind {
        JoiningNodeKind::Broker => v1::NodeKind::Broker,
        JoiningNodeKind::Replica => v1::NodeKind::Replica,
    };
    let message = v1::CreateJoinTokenRequest { kind: kind.into(), uses, ttl_ms };
    let created = rest.api.create_join_token(caller, message).await?;
    Ok(Json(JoinTokenCreated { token: created.token, expires: created.expires_ms.into() }))
}

/// Remove a node from the cluster.
#[utoipa::path(delete, path = AdminAction::RemoveNode.path(), params(("node" = u64, Path)), responses((status = 200, body = CommittedChange)))]
pub(super) async fn remove_node(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    RestPathExtractor(node): RestPathExtractor<u64>,
) -> JsonResult<CommittedChange> {
    Ok(Json(rest.api.remove_node(caller, v1::RemoveNodeRequest { node }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DesiredReplicas {
    /// The `host:port` of every replica, by name.
    replicas: BTreeMap<String, String>,
}

/// Set the replicas of the cluster.
#[utoipa::path(put, path = AdminAction::Resize.path(), request_body = DesiredReplicas, responses((status = 200, body = CommittedChange)))]
pub(super) async fn resize(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    JsonBodyExtractor(DesiredReplicas { replicas }): JsonBodyExtractor<DesiredReplicas>,
) -> JsonResult<CommittedChange> {
    let replicas = replicas.into_iter().map(|(name, address)| v1::Seat { name, address }).collect();
    Ok(Json(rest.api.resize(caller, v1::ResizeRequest { replicas }).await?.into()))
}
