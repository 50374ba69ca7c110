//! Reports whether a change is effective on every broker node.

use std::time::Duration;

use axum::Json;
use axum::http::header::GetAll;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::sse::KeepAlive;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use revoq_api::view::Fence;
use revoq_api::{AdminAction, ApiError, ErrorCode, ResponseStream};
use revoq_proto::v1;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use utoipa::IntoParams;

use super::Problem;
use super::api_client::ApiClient;
use super::response::{RestPathExtractor, RestQueryExtractor, Wait, event_stream, json_event};

/// How long the response to a denial waits for its fence. Proxies and clients commonly give up after 30 seconds.
const DENIAL_WAIT: Duration = Duration::from_secs(10);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FenceWaitQuery {
    /// The maximum time to wait for the change to become effective everywhere: seconds, or a duration such as `30s`.
    #[serde(default)]
    #[param(value_type = u32, maximum = 86400)]
    wait: Wait,
}

/// Get the broker nodes' confirmations of a change.
///
/// With `Accept: text/event-stream`, each update is sent as a `fence` event.
#[utoipa::path(get, path = AdminAction::Fence.path(), params(("revision" = u64, Path), FenceWaitQuery), responses((status = 200, body = Fence)))]
pub(super) async fn fence(
    ApiClient { api, caller, .. }: ApiClient,
    RestPathExtractor(revision): RestPathExtractor<u64>,
    RestQueryExtractor(FenceWaitQuery { wait }): RestQueryExtractor<FenceWaitQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let updates = api.fence(caller, v1::FenceRequest { revision }).await?;
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accepted.contains("text/event-stream") {
        let event = |update| json_event("fence", Fence::from(update));
        return Ok(event_stream(updates, KeepAlive::default(), event));
    }
    let end = Instant::now() + wait.0;
    Ok(Json(last(updates, end).await?).into_response())
}

/// Returns how long to wait for the fence of a denial, given the `Prefer` headers (RFC 7240).
pub(super) fn patience(preferences: GetAll<'_, HeaderValue>) -> Duration {
    let mut all =
        preferences.into_iter().filter_map(|value| value.to_str().ok()).flat_map(|list| list.split(','));
    if all.any(|one| one.trim().eq_ignore_ascii_case("respond-async")) { Duration::ZERO } else { DENIAL_WAIT }
}

/// Waits for the fence of the request's denial, if it has made one. A fence that is unavailable is not effective.
pub(super) async fn of_denial(client: &ApiClient, patience: Duration) -> Option<Fence> {
    let revision = client.api.denial()?;
    let end = Instant::now() + patience;
    let followed = async {
        last(client.api.fence(client.caller.clone(), v1::FenceRequest { revision }).await?, end).await
    };
    // This bounds the wait for the first update. The extra second lets `last` reach its own deadline first.
    let fence = timeout_at(end + Duration::from_secs(1), followed).await.ok().and_then(Result::ok);
    Some(fence.unwrap_or_else(|| v1::FenceUpdate { revision, ..Default::default() }.into()))
}

/// Returns the last update before `end` or the end of the stream.
async fn last(mut updates: ResponseStream<v1::FenceUpdate>, end: Instant) -> Result<Fence, Problem> {
    let mut last = updates
        .next()
        .await
        .ok_or_else(|| ApiError::new(ErrorCode::Unavailable, "this replica is shutting down"))??;
    while let Ok(Some(update)) = timeout_at(end, updates.next()).await {
        last = update?;
    }
    Ok(last.into())
}
