//! The service that tells a broker node when a replica on which it depends has failed.
use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_proto::v1;
use revoq_proto::v1::notices_server::Notices;
use tonic::{Request, Response, Status};

use crate::peers::caller;
use crate::plane::ControlPlane;

/// The `Notices` service of this replica.
pub struct NoticeService(pub Arc<ControlPlane>);

#[tonic::async_trait]
impl Notices for NoticeService {
    async fn next(&self, request: Request<v1::NoticeRequest>) -> Result<Response<v1::Notice>, Status> {
        let AuthenticatedCaller::Broker { node, .. } = caller(&request) else {
            return Err(Status::permission_denied("only broker nodes may request notices"));
        };
        let known = request.get_ref().messages_term;
        let mut leading = self.0.messages.leading_term.subscribe();
        let is_overdue = tokio::select! {
            overdue = self.0.fencing.notices.until_overdue(node) => overdue.map(|()| true)?,
            _ = leading.wait_for(|term| *term != known) => false,
            // An open call would delay the server's shutdown.
            () = self.0.tasks.stop.cancelled() => return Err(Status::unavailable("this replica is shutting down")),
        };
        let messages_term = *leading.borrow();
        Ok(Response::new(v1::Notice { is_overdue, messages_term }))
    }
}
