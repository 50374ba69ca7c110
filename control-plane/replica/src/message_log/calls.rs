//! Routes Raft calls from other replicas to the right group.
//!
//! Both groups share one address and one service. Calls to the message log use a dedicated host name, so they
//! can be moved to the message log's threads before they are decoded.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use revoq_consensus::{RaftService, service};
use revoq_proto::v1::raft_server::RaftServer;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::Service;

use super::MessageLogHost;

/// The host name in calls to the message log. No real host can have this name (RFC 6761).
pub const HOST: &str = "messages.invalid";

type CallResult = Result<Response<Body>, !>;

/// The `Raft` service of both groups.
#[derive(Clone)]
pub struct RaftRouter {
    credentials: RaftServer<RaftService>,
    messages: Arc<MessageLogHost>,
}

impl RaftRouter {
    pub fn new(messages: &Arc<MessageLogHost>) -> RaftRouter {
        RaftRouter { credentials: service([messages.credentials.clone()]), messages: Arc::clone(messages) }
    }
}

impl NamedService for RaftRouter {
    const NAME: &'static str = <RaftServer<RaftService> as NamedService>::NAME;
}

impl Service<Request<Body>> for RaftRouter {
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = CallResult> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().host() != Some(HOST) {
            return self.credentials.call(request);
        }
        let Some(hosted) = self.messages.hosted() else {
            let status = Status::not_found("this replica has not opened the message log yet");
            return Box::pin(ready(Ok(status.into_http())));
        };
        let answer = hosted.workers.handle().spawn(hosted.service.clone().call(request));
        // Abort the task if the caller cancels.
        let answer = AbortOnDropHandle::new(answer);
        Box::pin(async move {
            let ended = |_| Ok(Status::unavailable("this replica is shutting down").into_http());
            answer.await.unwrap_or_else(ended)
        })
    }
}
