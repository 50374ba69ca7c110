//! Bounds the memory of a service that accepts large requests.

use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use revoq_api::{AuthenticatedCaller, UPLOAD_TIMEOUT, UPLOADS_MAX};
use revoq_replica::slots::SharedSlots;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::Service;

/// Rejects excess calls before their requests are read. Calls that waited instead could exhaust the
/// flow-control window of their connection.
#[derive(Clone)]
pub(super) struct UploadService<S> {
    inner: S,
    slots: SharedSlots,
}

impl<S> UploadService<S> {
    pub(super) fn new(inner: S) -> UploadService<S> {
        UploadService { inner, slots: SharedSlots::beside_cluster(UPLOADS_MAX) }
    }
}

impl<S: NamedService> NamedService for UploadService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for UploadService<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let holder =
            request.extensions().get::<AuthenticatedCaller>().and_then(AuthenticatedCaller::bound_to);
        let slot = self.slots.try_acquire(holder.cloned(), 1);
        let response = self.inner.call(request);
        Box::pin(async move {
            let Some(_slot) = slot else {
                let busy = "this replica is busy with other uploads; try again, or try another replica";
                return Ok(Status::unavailable(busy).into_http());
            };
            let late = |_| Ok(Status::deadline_exceeded("the upload took too long; repeat it").into_http());
            timeout(UPLOAD_TIMEOUT, response).await.unwrap_or_else(late)
        })
    }
}
