//! Idempotent POST requests.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts as _, Request as HttpRequest};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use revoq_credentials::Outcome;
use revoq_proto::v1;
use revoq_view::CommittedChange;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Request, Status};
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::response::JsonBodyExtractor;
use super::{Problem, RestState};
use crate::access::AuthenticatedCaller;
use crate::api::{GrpcApi, call_as, request};
use crate::status::repeated;

/// The header that identifies retries of the same request.
pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The maximum length of an idempotency key, in bytes.
pub(super) const IDEMPOTENCY_KEY_MAX: usize = 255;

/// The caller and the body of a POST request.
pub(super) struct IdempotentPost<T>(pub(super) IdempotentCaller, pub(super) T);

/// A caller, and the services for its request.
pub(super) struct IdempotentCaller {
    pub(super) api: GrpcApi,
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

impl IdempotentCaller {
    /// Calls a service, unless an earlier request with the same key has already made the change.
    pub(super) async fn call<M, T, F>(
        &self,
        message: M,
        service: impl FnOnce(Request<M>) -> F,
    ) -> Result<IdempotentRequestOutcome<T>, Problem>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        if let Some(outcome) = self.api.previous_outcome().await? {
            return Ok(IdempotentRequestOutcome::Repeated(outcome));
        }
        match service(request(self.caller.clone(), message)).await {
            Ok(answer) => Ok(IdempotentRequestOutcome::Applied(answer.into_inner())),
            Err(status) => {
                repeated(&status).map(IdempotentRequestOutcome::Repeated).ok_or_else(|| status.into())
            }
        }
    }

    /// Like [`IdempotentCaller::call`], for requests that need no lookup to respond to a retry.
    pub(super) async fn change<M, F>(
        &self,
        message: M,
        service: impl FnOnce(Request<M>) -> F,
    ) -> Result<Made<CommittedChange>, Problem>
    where
        F: Future<Output = Result<tonic::Response<v1::ChangeResponse>, Status>>,
    {
        Ok(match self.call(message, service).await? {
            IdempotentRequestOutcome::Applied(answer) => Made::applied(answer.into()),
            IdempotentRequestOutcome::Repeated(Outcome { revision, .. }) => {
                let answer = v1::ChangeResponse { revision: revision.0, ..Default::default() };
                Made::repeated(answer.into())
            }
        })
    }

    /// Looks up a resource that an earlier request created.
    pub(super) async fn look_up<M, T, F>(
        &self,
        message: M,
        service: impl FnOnce(Request<M>) -> F,
    ) -> Result<T, Problem>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        Ok(call_as(self.caller.clone(), message, service).await?)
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
