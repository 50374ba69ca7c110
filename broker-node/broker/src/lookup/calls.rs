//! Sends lookups to the control plane in batches.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use revoq_overload::{Request, Share, Step};
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1::lookup_result::Found;
use revoq_proto::v1::lookups_client::LookupsClient;
use revoq_proto::{GRPC_PAGE_MAX, v1};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, async_trait};

use super::LookupError;
use crate::batcher::{BatchLimits, Batcher};
use crate::overload::{LoadShedder, Permit};

const LOOKUPS_PER_CALL_MAX: usize = 64;
const CALL_BYTES_MAX: usize = 256 * 1024;
/// A lookup may wait for the previous call, and then for its own.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

type BatchResponse = Result<Response<v1::LookupResults>, Status>;

/// A kind of lookup.
#[async_trait]
pub(super) trait LookupRequest: prost::Message + Clone + 'static {
    const KIND: Request;
    /// The maximum number of concurrent batches.
    const CALLS_MAX: usize;

    async fn send_batch(client: LookupsClient<Channel>, batch: Vec<Self>) -> BatchResponse;
}

/// The lookups of one kind. Kinds do not share calls or permits, so reads never wait for commits.
pub(super) struct LookupQueue<Q> {
    batcher: Batcher<Q, Result<Found, CallFailure>>,
    shedder: Arc<LoadShedder>,
    /// Counts the lookups that failed because of overload.
    refused: Counter,
}

#[derive(Clone, Copy)]
enum CallFailure {
    Final(Code),
    /// The replica served the batch, but this lookup needs a quorum, which the next replica may have.
    Retry,
}

impl<Q: LookupRequest> LookupQueue<Q> {
    pub(super) fn new(
        channel: ControlChannel,
        shedder: Arc<LoadShedder>,
        refused: Counter,
    ) -> LookupQueue<Q> {
        let limits =
            BatchLimits { calls: Q::CALLS_MAX, requests: LOOKUPS_PER_CALL_MAX, bytes: CALL_BYTES_MAX };
        let batcher =
            Batcher::new(limits, Some(shedder.clone()), move |batch: Vec<Q>| send(channel.clone(), batch));
        LookupQueue { batcher, shedder, refused }
    }

    /// Performs a lookup. `decode` returns `None` for a malformed response. Requests may contain tokens, so they
    /// are not logged.
    pub(super) async fn request<T>(
        &self,
        request: Q,
        share: Share,
        decode: impl FnOnce(Found) -> Option<T>,
    ) -> Result<T, LookupError> {
        match Box::pin(self.fetch(request, share)).await {
            Some(Ok(found)) => decode(found).ok_or_else(|| {
                tracing::warn!("cannot decode the response to a credential lookup");
                LookupError::Unavailable
            }),
            Some(Err(CallFailure::Final(Code::ResourceExhausted))) => {
                self.refused.inc();
                Err(LookupError::Busy)
            }
            _ => Err(LookupError::Unavailable),
        }
    }

    async fn fetch(&self, request: Q, share: Share) -> Option<Result<Found, CallFailure>> {
        let Ok(permit) = self.shedder.turn(Step::Request(Q::KIND), share).await else {
            return Some(Err(CallFailure::Final(Code::ResourceExhausted)));
        };
        let bytes = request.encoded_len();
        let attempts = async {
            let first = self.batcher.request(request.clone(), bytes).await;
            match first {
                Some(Err(CallFailure::Retry)) => self.batcher.request(request, bytes).await,
                result => result,
            }
        };
        let result = timeout(RESULT_TIMEOUT, attempts).await.ok()??;
        Some(result.inspect(|_| permit.into_iter().for_each(Permit::complete)))
    }
}

async fn send<Q: LookupRequest>(channel: ControlChannel, batch: Vec<Q>) -> Vec<Result<Found, CallFailure>> {
    let called = call(&channel, |replica| {
        Q::send_batch(LookupsClient::new(replica).max_decoding_message_size(GRPC_PAGE_MAX), batch.clone())
    });
    match called.await {
        Ok(response) => unpack(&channel, response.into_inner()),
        Err(code) => vec![Err(CallFailure::Final(code)); batch.len()],
    }
}

fn unpack(channel: &ControlChannel, response: v1::LookupResults) -> Vec<Result<Found, CallFailure>> {
    let (replica, _) = channel.current();
    let unpack = |v1::LookupResult { found, error_code, error_message }| {
        found.ok_or_else(|| {
            tracing::debug!(replica, error_message, "a lookup failed");
            match Code::from(error_code) {
                Code::Unavailable => {
                    channel.failed(replica);
                    CallFailure::Retry
                }
                code => CallFailure::Final(code),
            }
        })
    };
    response.results.into_iter().map(unpack).collect()
}

/// Makes an idempotent call, with failover.
pub(super) async fn call<T, R: Future<Output = Result<T, Status>>>(
    channel: &ControlChannel,
    request: impl FnMut(Channel) -> R,
) -> Result<T, Code> {
    let called = timeout(CALL_TIMEOUT, channel.call(Persistence::READ, request)).await;
    called.map_err(|_| Code::DeadlineExceeded)?.map_err(|status| {
        tracing::debug!(%status, "a usage report or lookup failed");
        status.code()
    })
}

#[async_trait]
impl LookupRequest for v1::CredentialQuery {
    const KIND: Request = Request::Lookup;
    const CALLS_MAX: usize = 4;

    async fn send_batch(mut client: LookupsClient<Channel>, queries: Vec<Self>) -> BatchResponse {
        client.find(v1::FindCredentialsRequest { queries }).await
    }
}

#[async_trait]
impl LookupRequest for v1::FirstUseRequest {
    const KIND: Request = Request::Registration;
    /// The replica verifies one batch while it commits the other.
    const CALLS_MAX: usize = 2;

    async fn send_batch(mut client: LookupsClient<Channel>, chains: Vec<Self>) -> BatchResponse {
        client.register(v1::FirstUsesRequest { chains }).await
    }
}

#[async_trait]
impl LookupRequest for v1::JwtLoginRequest {
    const KIND: Request = Request::Jwt;
    const CALLS_MAX: usize = 4;

    async fn send_batch(mut client: LookupsClient<Channel>, logins: Vec<Self>) -> BatchResponse {
        client.verify_jwts(v1::JwtLoginsRequest { logins }).await
    }
}
