//! Extractors and response types of the handlers.

use std::error::Error;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::{BytesRejection, JsonRejection, PathRejection, QueryRejection};
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use revoq_api::ResponseStream;
use revoq_api::view::{List, non_empty};
use revoq_credentials::ids::PageToken;
use revoq_credentials::settings::duration;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::runtime::Handle;
use utoipa::ToSchema;

use super::Problem;
use crate::blocking::run_blocking;

pub(super) type JsonResult<T> = Result<Json<T>, Problem>;

/// The response to a creation.
pub(super) struct Created<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Created<T> {
    fn into_response(self) -> Response {
        (StatusCode::CREATED, Json(self.0)).into_response()
    }
}

/// The query parameters.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(Problem))]
pub(super) struct RestQueryExtractor<T>(pub(super) T);

/// The path parameters.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Path), rejection(Problem))]
pub(super) struct RestPathExtractor<T>(pub(super) T);

/// The JSON request body.
#[derive(FromRequest)]
#[from_request(via(Json), rejection(Problem))]
pub(super) struct JsonBodyExtractor<T>(pub(super) T);

/// A JSON request body that may have megabytes.
pub(super) struct LargeJsonBodyExtractor<T>(pub(super) T);

impl<S: Sync, T: DeserializeOwned + Send + 'static> FromRequest<S> for LargeJsonBodyExtractor<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        // The guard has read the body, so the thread never waits for the client.
        let parse = move || Handle::current().block_on(Json::<T>::from_request(request, &()));
        let Json(body) = run_blocking(parse).await??;
        Ok(LargeJsonBodyExtractor(body))
    }
}

macro_rules! rejections {
    ($($Rejection:ty),*) => {
        $(impl From<$Rejection> for Problem {
            fn from(rejection: $Rejection) -> Problem {
                let text = hide_value(&rejection.body_text());
                let is_unknown = text.contains("unknown field `");
                let problem = Problem::new(rejection.status(), text).about(field(&rejection));
                if is_unknown { problem.about_unknown_field() } else { problem }
            }
        })*
    };
}
rejections!(BytesRejection, JsonRejection, PathRejection, QueryRejection);

/// Removes the value from serde's message about a wrong type, because it may be a secret.
fn hide_value(message: &str) -> String {
    let hidden = message.split_once("invalid type: ").and_then(|(start, rest)| {
        let (found, expected) = rest.rsplit_once(", expected ")?;
        let (kind, _) = found.split_once(['"', '`'])?;
        Some(format!("{start}invalid type: {kind}(hidden), expected {expected}"))
    });
    hidden.unwrap_or_else(|| message.to_owned())
}

/// Returns the field that failed to deserialize.
fn field(rejection: &(dyn Error + 'static)) -> Option<String> {
    let mut causes = std::iter::successors(Some(rejection), |error| (*error).source());
    let path = causes.find_map(|error| {
        let in_body = error.downcast_ref::<serde_path_to_error::Error<serde_json::Error>>();
        let in_query = error.downcast_ref::<serde_path_to_error::Error<serde::de::value::Error>>();
        in_body
            .map(serde_path_to_error::Error::path)
            .or_else(|| in_query.map(serde_path_to_error::Error::path))
    });
    path.map(ToString::to_string).filter(|path| path != ".")
}

/// A number that is rejected if it exceeds `MOST`.
#[derive(Clone, Copy, Default)]
pub(super) struct BoundedU32<const MOST: u32>(pub(super) u32);

impl<'de, const MOST: u32> Deserialize<'de> for BoundedU32<MOST> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<BoundedU32<MOST>, D::Error> {
        let number = u32::deserialize(deserializer)?;
        let refused = || D::Error::custom(format_args!("must be at most {MOST}"));
        (number <= MOST).then_some(BoundedU32(number)).ok_or_else(refused)
    }
}

/// A pagination cursor.
#[derive(Default)]
pub(super) struct PageCursor(pub(super) String);

impl<'de> Deserialize<'de> for PageCursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<PageCursor, D::Error> {
        let text = String::deserialize(deserializer)?;
        let is_token = text.parse::<PageToken>().is_ok_and(|token| token.to_string() == text);
        if !text.is_empty() && !is_token {
            return Err(D::Error::custom("must be the `next` value of the previous page, or omitted"));
        }
        Ok(PageCursor(text))
    }
}

/// A position in a log. Limited to `i64`, because not every JSON client reads larger numbers.
#[derive(Clone, Copy, Default)]
pub(super) struct LogPosition(pub(super) u64);

impl<'de> Deserialize<'de> for LogPosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LogPosition, D::Error> {
        let number = i64::deserialize(deserializer)?;
        u64::try_from(number).map(LogPosition).map_err(|_| D::Error::custom("must not be negative"))
    }
}

/// A validity period, such as `90d`.
#[derive(Clone, Copy, Default, ToSchema)]
#[schema(value_type = String, pattern = "^([1-9][0-9]{0,2}(s|m|h|d))( [1-9][0-9]{0,2}(s|m|h|d)){0,3}$", example = "90d")]
pub(super) struct Ttl(pub(super) u64);

impl<'de> Deserialize<'de> for Ttl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Ttl, D::Error> {
        let time = duration::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)?;
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        if ms == 0 { Err(D::Error::custom("must be at least 1s, or omitted")) } else { Ok(Ttl(ms)) }
    }
}

/// How long to wait: a number of seconds, or a duration such as `30s`.
#[derive(Clone, Copy, Default)]
pub(super) struct Wait(pub(super) Duration);

impl<'de> Deserialize<'de> for Wait {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Wait, D::Error> {
        let text = String::deserialize(deserializer)?;
        let time = text.parse().map(Duration::from_secs).or_else(|_| duration::parse(&text));
        let time = time.map_err(D::Error::custom)?;
        let is_short = time <= Duration::from_secs(86_400);
        is_short.then_some(Wait(time)).ok_or_else(|| D::Error::custom("must be at most 24h"))
    }
}

/// One page of a list.
#[derive(Serialize, ToSchema)]
pub(super) struct Page<T> {
    #[serde(flatten)]
    list: List<T>,
    /// The `cursor` of the next page, or null on the last page.
    next: Option<String>,
    /// Parts of the request that had no effect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
}

impl<T> Page<T> {
    pub(super) fn new<W>(revision: u64, wire: Vec<W>, next: String) -> Page<T>
    where
        T: From<W>,
    {
        Page { list: List::new(revision, wire), next: non_empty(next), warnings: Vec::new() }
    }
}

/// Creates a server-sent event with JSON data.
pub(super) fn json_event(name: &str, data: impl Serialize) -> Event {
    Event::default().event(name).json_data(data).expect("views have string keys and no failing serializers")
}

/// Sends each item as a server-sent event, and an error as a `problem` event.
pub(super) fn event_stream<T: 'static>(
    items: ResponseStream<T>,
    keep_alive: KeepAlive,
    event: fn(T) -> Event,
) -> Response {
    let problem = |error| json_event("problem", Problem::from(error));
    let events = items.map(move |item| Ok::<_, !>(item.map_or_else(problem, event)));
    Sse::new(events).keep_alive(keep_alive).into_response()
}
