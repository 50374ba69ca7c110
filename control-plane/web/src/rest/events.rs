//! The stream of committed changes.

use axum::response::Response;
use axum::response::sse::KeepAlive;
use revoq_api::AdminAction;
use revoq_api::view::CredentialEvent;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::IntoParams;

use super::Problem;
use super::api_client::ApiClient;
use super::response::{LogPosition, RestQueryExtractor, event_stream, json_event};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EventsQuery {
    /// The stream starts after this revision. Defaults to the current one.
    #[serde(default)]
    #[param(value_type = u64)]
    after: LogPosition,
}

/// Stream each committed change as a `change` event, until you disconnect.
#[utoipa::path(get, path = AdminAction::WatchEvents.path(), params(EventsQuery), responses((status = 200, body = CredentialEvent, content_type = "text/event-stream")))]
pub(super) async fn events(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(EventsQuery { after: LogPosition(revision) }): RestQueryExtractor<EventsQuery>,
) -> Result<Response, Problem> {
    let events = api.watch_events(caller, v1::WatchRequest { revision }).await?;
    Ok(event_stream(events, KeepAlive::default(), |event| json_event("change", CredentialEvent::from(event))))
}
