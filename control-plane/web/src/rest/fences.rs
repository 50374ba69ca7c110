//! Reports whether a change is effective on every broker node.

use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt as _};
use revoq_api::view::Fence;
use revoq_api::{AdminAction, ApiError, ErrorCode};
use revoq_proto::v1;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use utoipa::IntoParams;

use super::api_client::ApiClient;
use super::response::{BoundedU32, RestPathExtractor, RestQueryExtractor};
use super::{Problem, RestState};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FenceWaitQuery {
    /// The maximum time to wait for the change to become effective everywhere, in seconds.
    #[serde(default)]
    #[param(value_type = u32, maximum = 86400)]
    wait: BoundedU32<86_400>,
}

/// Get the broker nodes' confirmations of a change.
///
/// With `Accept: text/event-stream`, each update is sent as a `fence` event.
#[utoipa::path(get, path = AdminAction::Fence.path(), params(("revision" = u64, Path), FenceWaitQuery), responses((status = 200, body = Fence)))]
pub(super) async fn fence(
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    RestPathExtractor(revision): RestPathExtractor<u64>,
    RestQueryExtractor(FenceWaitQuery { wait }): RestQueryExtractor<FenceWaitQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let updates = rest.api.fence(caller, v1::FenceRequest { revision }).await?;
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accepted.contains("text/event-stream") {
        return Ok(Sse::new(updates.map(event)).keep_alive(KeepAlive::default()).into_response());
    }
    let end = Instant::now() + Duration::from_secs(wait.0.into());
    Ok(Json(last(updates, end).await?).into_response())
}

fn event(update: Result<v1::FenceUpdate, ApiError>) -> Result<Event, Infallible> {
    let event = match update {
        Ok(update) => Event::default().event("fence").json_data(Fence::from(update)),
        Err(status) => Event::default().event("problem").json_data(Problem::from(status)),
    };
    Ok(event.expect("views have string keys and no failing serializers"))
}

/// Returns the last update before `end` or the end of the stream.
async fn last(
    mut updates: impl Stream<Item = Result<v1::FenceUpdate, ApiError>> + Unpin,
    end: Instant,
) -> Result<Fence, Problem> {
    let mut last = updates
        .next()
        .await
        .ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "this replica is shutting down"))??;
    while let Ok(Some(update)) = timeout_at(end, updates.next()).await {
        last = update?;
    }
    Ok(last.into())
}
