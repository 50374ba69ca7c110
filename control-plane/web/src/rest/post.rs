//! Idempotent POST requests.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts as _, Request as HttpRequest};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use revoq_api::view::CommittedChange;
use revoq_api::{AdminAction, Api, ApiFuture, AuthenticatedCaller, Operations};
use revoq_credentials::Outcome;
use revoq_proto::v1;
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::response::JsonBodyExtractor;
use super::{Problem, RestState};

/// The header that identifies retries of the same request.
pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The maximum length of an idempotency key, in bytes.
pub(super) const IDEMPOTENCY_KEY_MAX: usize = 255;

/// Whether a POST to `path` accepts an idempotency key.
pub(super) fn is_idempotent(path: &str) -> bool {
    use AdminAction::{
        CreateJoinToken, DeclareNodeDead, DisconnectSessions, IssueAdministrator, Publish, Rebalance,
    };
    [CreateJoinToken, DeclareNodeDead, DisconnectSessions, IssueAdministrator, Publish, Rebalance]
        .iter()
        .all(|action| action.path() != path)
}

/// The caller and the body of a POST request.
pub(super) struct IdempotentPost<T>(pub(super) IdempotentCaller, pub(super) T);

/// A caller, and the operations for its request.
pub(super) struct IdempotentCaller {
    pub(super) api: Api,
    caller: AuthenticatedCaller,
}

impl<T: DeserializeOwned> FromRequest<RestState> for IdempotentPost<T> {
    type Rejection = Problem;

    async fn from_request(request: HttpRequest, rest: &RestState) -> Result<IdempotentPost<T>, Problem> {
        let (mut parts, body) = request.into_parts();
        let ApiClient(caller) = ApiClient::from_request_parts(&mut parts, rest).await?;
        let key = idempotency_key(&parts.headers)?;
        let bytes = Bytes::from_request(HttpRequest::from_parts(parts.clone(), body), rest).await?;
        let api = match key {
            None => rest.api.clone(),
            Some(key) => {
                let request_bytes = [parts.uri.to_string().as_bytes(), &bytes].join(&b'\n');
                rest.api.with_idempotency_key(&caller, &key, &request_bytes)
            }
        };
        let JsonBodyExtractor(body) =
            JsonBodyExtractor::from_request(HttpRequest::from_parts(parts, bytes.into()), rest).await?;
        Ok(IdempotentPost(IdempotentCaller { api, caller }, body))
    }
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let is_key = |key: &&str| (1..=IDEMPOTENCY_KEY_MAX).contains(&key.len());
    let key = value.to_str().ok().filter(is_key).ok_or_else(|| {
        Problem::invalid_field(
            IDEMPOTENCY_KEY,
            format!("use 1 to {IDEMPOTENCY_KEY_MAX} printable ASCII characters"),
        )
    })?;
    Ok(Some(key.to_owned()))
}

/// The result of a request that may be a retry.
pub(super) enum IdempotentRequestOutcome<T> {
    Applied(T),
    /// An earlier request with the same key made the change.
    Repeated(Outcome),
}

/// A method of [`Operations`].
type Operation<M, T> = for<'a> fn(&'a (dyn Operations + 'static), AuthenticatedCaller, M) -> ApiFuture<'a, T>;

impl IdempotentCaller {
    /// Calls an operation, unless an earlier request with the same key has already made the change.
    pub(super) async fn call<M, T>(
        &self,
        operation: Operation<M, T>,
        message: M,
    ) -> Result<IdempotentRequestOutcome<T>, Problem> {
        if let Some(outcome) = self.api.previous_outcome().await? {
            return Ok(IdempotentRequestOutcome::Repeated(outcome));
        }
        match operation(&*self.api, self.caller.clone(), message).await {
            Ok(response) => Ok(IdempotentRequestOutcome::Applied(response)),
            Err(error) => error.outcome().map(IdempotentRequestOutcome::Repeated).ok_or_else(|| error.into()),
        }
    }

    /// Like [`IdempotentCaller::call`], for requests that need no lookup to respond to a retry.
    pub(super) async fn change<M>(
        &self,
        operation: Operation<M, v1::ChangeResponse>,
        message: M,
    ) -> Result<Made<CommittedChange>, Problem> {
        Ok(match self.call(operation, message).await? {
            IdempotentRequestOutcome::Applied(response) => Made::applied(response.into()),
            IdempotentRequestOutcome::Repeated(Outcome { revision, .. }) => {
                let response = v1::ChangeResponse { revision: revision.0, ..Default::default() };
                Made::repeated(response.into())
            }
        })
    }

    /// Looks up a resource that an earlier request created.
    pub(super) async fn look_up<M, T>(&self, operation: Operation<M, T>, message: M) -> Result<T, Problem> {
        Ok(operation(&*self.api, self.caller.clone(), message).await?)
    }
}

/// The result of a change. A creation returns 201, and a retry of it 200.
#[derive(Serialize, ToSchema)]
pub(super) struct Made<T> {
    #[serde(flatten)]
    made: T,
    /// True if an earlier request with the same `Idempotency-Key` made the change. Secrets are returned only
    /// in the first response.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    repeated: bool,
}

impl<T> Made<T> {
    pub(super) fn applied(made: T) -> Made<T> {
        Made { made, repeated: false }
    }

    pub(super) fn repeated(made: T) -> Made<T> {
        Made { made, repeated: true }
    }
}

impl<T: Serialize> IntoResponse for Made<T> {
    fn into_response(self) -> Response {
        let status = if self.repeated { StatusCode::OK } else { StatusCode::CREATED };
        (status, Json(self)).into_response()
    }
}
