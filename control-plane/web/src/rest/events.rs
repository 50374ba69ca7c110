//! The stream of committed changes.

use std::convert::Infallible;

use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{Stream, StreamExt as _};
use revoq_api::AdminAction;
use revoq_api::view::CredentialEvent;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::IntoParams;

use super::api_client::ApiClient;
use super::response::{LogPosition, RestQueryExtractor};
use super::{Problem, RestState};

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
    State(rest): State<RestState>,
    ApiClient(caller): ApiClient,
    RestQueryExtractor(EventsQuery { after: LogPosition(revision) }): RestQueryExtractor<EventsQuery>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, Problem> {
    let events = rest.api.watch_events(caller, v1::WatchRequest { revision }).await?.map(|event| {
        let event = match event {
            Ok(event) => Event::default().event("change").json_data(CredentialEvent::from(event)),
            Err(error) => Event::default().event("problem").json_data(Problem::from(error)),
        };
        Ok(event.expect("views have string keys and no failing serializers"))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}
