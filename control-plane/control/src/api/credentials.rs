//! State transitions, the fence, and the event stream.

use std::pin::Pin;

use futures_util::StreamExt;
use revoq_credentials::Revision;
use revoq_proto::convert::{event_for_administrator, transition};
use revoq_proto::v1::credentials_server::Credentials;
use revoq_proto::{WATCH_REVISION, repeat, v1};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, async_trait};

use super::selector::parse_selector;
use super::sessions::counts;
use super::{GrpcApi, unpack_request};
use crate::error::Error;
use crate::fences::{FenceUpdate, NodeFenceProgress, NodeFenceState};
use crate::lease::micros;

type BoxedResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl GrpcApi {
    /// `Credentials.Transition` for REST and the console, where repeating a state change succeeds.
    pub(crate) async fn ensure_state(
        &self,
        request: Request<v1::TransitionRequest>,
    ) -> Result<Response<v1::TransitionResponse>, Status> {
        let result = Credentials::transition(self, request).await;
        result.or_else(|status| repeat::unchanged(&status).map(Response::new).ok_or(status))
    }
}

#[async_trait]
impl Credentials for GrpcApi {
    async fn transition(
        &self,
        request: Request<v1::TransitionRequest>,
    ) -> Result<Response<v1::TransitionResponse>, Status> {
        let (caller, request) = unpack_request(request);
        let selector = parse_selector(request.selector.unwrap_or_default())?;
        let transition = transition(request.transition, request.reason).map_err(Error::from)?;
        let (comment, dry_run) = (request.comment, request.dry_run);
        let done = self.operations.transition(&caller, selector, transition, comment, dry_run).await?;
        let response = v1::TransitionResponse {
            revision: done.revision.0,
            credentials: done.credentials,
            unchanged: done.unchanged,
            sessions: counts(done.sessions),
            serial: done.serial.map(|serial| serial.as_bytes().to_vec().into()).unwrap_or_default(),
            warnings: done.warnings,
        };
        match done.repeat {
            None => Ok(Response::new(response)),
            Some(refusal) => Err(repeat::with_unchanged(Error::Refused(refusal).into(), &response)),
        }
    }

    type FenceStream = BoxedResponseStream<v1::FenceUpdate>;

    async fn fence(&self, request: Request<v1::FenceRequest>) -> Result<Response<Self::FenceStream>, Status> {
        let (caller, v1::FenceRequest { revision }) = unpack_request(request);
        let updates = self.operations.fence(&caller, Revision(revision)).await?;
        Ok(Response::new(Box::pin(updates.map(|update| update.map(fence_update)))))
    }

    type WatchStream = BoxedResponseStream<v1::Event>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, v1::WatchRequest { revision }) = unpack_request(request);
        let after = Some(Revision(revision)).filter(|revision| revision.0 > 0);
        let (after, events) = self.operations.watch_events(&caller, after)?;
        let events = events.map(|event| Ok(event_for_administrator(&*event?)));
        let mut response: Response<Self::WatchStream> = Response::new(Box::pin(events));
        response.metadata_mut().insert(WATCH_REVISION, after.0.into());
        Ok(response)
    }
}

fn fence_update(update: FenceUpdate) -> v1::FenceUpdate {
    let FenceUpdate { revision, nodes, complete } = update;
    v1::FenceUpdate { revision: revision.0, nodes: nodes.into_iter().map(fence_node).collect(), complete }
}

fn fence_node(node: NodeFenceProgress) -> v1::FenceNode {
    v1::FenceNode {
        node: node.node.0,
        name: node.name,
        state: match node.state {
            NodeFenceState::Waiting => v1::FenceState::Waiting.into(),
            NodeFenceState::Confirmed => v1::FenceState::Confirmed.into(),
            NodeFenceState::Fenced => v1::FenceState::Fenced.into(),
            NodeFenceState::Unconfirmed => v1::FenceState::Unconfirmed.into(),
            NodeFenceState::Other(number) => number,
        },
        sessions_cut: node.sessions_cut,
        gate_micros: micros(node.gate),
        confirmed_micros: micros(node.confirmed),
        until_ms: node.until.unwrap_or_default().0,
        exited: node.exited,
        declared_dead_by: node.declared_dead_by,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_updates_from_the_leader_are_forwarded_unchanged() {
        let node = |state: i32| v1::FenceNode {
            node: 1,
            name: "broker-1".to_owned(),
            state,
            sessions_cut: 2,
            gate_micros: u64::MAX,
            confirmed_micros: 3,
            until_ms: 4,
            exited: true,
            declared_dead_by: "alice".to_owned(),
        };
        // A leader of a later release may support more states.
        let update = v1::FenceUpdate { revision: 5, nodes: (0..9).map(node).collect(), complete: true };
        assert_eq!(fence_update(FenceUpdate::from(update.clone())), update);
    }
}
