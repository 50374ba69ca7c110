//! Idempotent POST requests.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts as _, Request as HttpRequest};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use revoq_api::view::CommittedChange;
use revoq_api::{AdminAction, ApiFuture, AuthenticatedCaller, Operations, RetriedRequest};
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
        RotateKey,
    };
    [CreateJoinToken, RotateKey, DeclareNodeDead, DisconnectSessions, IssueAdministrator, Publish, Rebalance]
        .iter()
        .chain(&[
            AdminAction::ImportCertificates,
            AdminAction::BulkRevoke,
            AdminAction::ReissueAdministrator,
            AdminAction::PruneAudit,
            AdminAction::ResendSetAside,
        ])
        .chain(&[AdminAction::RenewClusterAuthority, AdminAction::RetireClusterAuthority])
        .chain(&[AdminAction::RefreshCrlSource, AdminAction::ResetCrlSource])
        .chain(&[
            AdminAction::RefreshJwtIssuer,
            AdminAction::RemoveJwtKey,
            AdminAction::RevokeJwt,
            AdminAction::CheckJwt,
        ])
        .all(|action| action.path() != path)
}

/// The client and the body of a POST request. The client's operations apply its idempotency key.
pub(super) struct IdempotentPost<T>(pub(super) ApiClient, pub(super) T);

impl<T: DeserializeOwned> FromRequest<RestState> for IdempotentPost<T> {
    type Rejection = Problem;

    async fn from_request(request: HttpRequest, rest: &RestState) -> Result<IdempotentPost<T>, Problem> {
        let (mut parts, body) = request.into_parts();
        let mut client = ApiClient::from_request_parts(&mut parts, rest).await?;
        let key = idempotency_key(&parts.headers)?;
        let bytes = Bytes::from_request(HttpRequest::from_parts(parts.clone(), body), rest).await?;
        if let Some(key) = key {
            let request_bytes = [parts.uri.to_string().as_bytes(), &bytes].join(&b'\n');
            client.api = client.api.with_idempotency_key(&client.caller, &key, &request_bytes);
        }
        let JsonBodyExtractor(body) =
            JsonBodyExtractor::from_request(HttpRequest::from_parts(parts, bytes.into()), rest).await?;
        Ok(IdempotentPost(client, body))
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

/// A method of [`Operations`].
pub(super) type Operation<M, T> =
    for<'a> fn(&'a (dyn Operations + 'static), AuthenticatedCaller, M) -> ApiFuture<'a, T>;

impl ApiClient {
    /// Calls an operation, unless an earlier request with the same key has already made the change.
    /// In that case, `recall` rebuilds the response from the stored outcome.
    pub(super) async fn call<M, T, F: Future<Output = Result<T, Problem>>>(
        &self,
        operation: Operation<M, T>,
        message: M,
        recall: impl FnOnce(Outcome) -> F,
    ) -> Result<Made<T>, Problem> {
        let outcome = match self.api.previous_outcome().await? {
            Some(outcome) => outcome,
            None => match operation(&*self.api, self.caller.clone(), message).await {
                Ok(made) => return Ok(Made { made, repeated: false }),
                Err(error) => error.details.outcome.ok_or(error)?,
            },
        };
        Ok(Made { made: recall(outcome).await?, repeated: true })
    }

    /// Like [`ApiClient::call`], for requests that need no lookup to respond to a retry.
    pub(super) async fn change<M>(
        &self,
        operation: Operation<M, v1::ChangeResponse>,
        message: M,
    ) -> Result<Made<CommittedChange>, Problem> {
        let recall = async |outcome: Outcome| {
            Ok(v1::ChangeResponse { revision: outcome.revision.0, ..Default::default() })
        };
        Ok(self.call(operation, message, recall).await?.map(Into::into))
    }

    /// Finishes the operation of an earlier request, and returns the revision to wait for.
    pub(super) async fn finish(&self, request: RetriedRequest, outcome: Outcome) -> Result<u64, Problem> {
        Ok(self.api.finish_retry(&self.caller, request, outcome.revision).await?.0)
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
    pub(super) repeated: bool,
}

impl<T> Made<T> {
    pub(super) fn map<V>(self, view: impl FnOnce(T) -> V) -> Made<V> {
        Made { made: view(self.made), repeated: self.repeated }
    }

    /// Like [`Made::map`], but `view` returns `None` if the resource no longer exists.
    pub(super) fn try_map<V>(self, view: impl FnOnce(T) -> Option<V>) -> Result<Made<V>, Problem> {
        Ok(Made { made: view(self.made).ok_or_else(Problem::gone)?, repeated: self.repeated })
    }
}

impl<T: Serialize> IntoResponse for Made<T> {
    fn into_response(self) -> Response {
        let status = if self.repeated { StatusCode::OK } else { StatusCode::CREATED };
        (status, Json(self)).into_response()
    }
}
