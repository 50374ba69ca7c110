//! State transitions, the fence, and the event stream.

use futures_util::StreamExt;
use revoq_api::{ApiError, AuthenticatedCaller, ResponseStream};
use revoq_credentials::Revision;
use revoq_proto::convert::{event_for_administrator, transition};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::clock::micros;
use revoq_replica::fence::progress::{FenceUpdate, NodeFenceProgress, NodeFenceState};

use super::Handlers;
use super::selector::parse_selector;
use super::sessions::counts;

impl Handlers {
    pub(super) async fn transition(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TransitionRequest,
    ) -> Result<v1::TransitionResponse, ApiError> {
        let selector = parse_selector(request.selector.unwrap_or_default())?;
        let transition = transition(request.transition, request.reason)?;
        let (comment, dry_run) = (request.comment, request.dry_run);
        let done = self.operations.transition(caller, selector, transition, comment, dry_run).await?;
        let response = v1::TransitionResponse {
            revision: done.revision.0,
            credentials: done.credentials,
            unchanged: done.unchanged,
            sessions: counts(done.sessions),
            serial: done.serial.map(|serial| serial.as_bytes().to_vec().into()).unwrap_or_default(),
            warnings: done.warnings,
        };
        match done.repeat {
            None => Ok(response),
            Some(refusal) => Err(ApiError::from(Error::Refused(refusal)).with_unchanged(&response)),
        }
    }

    pub(super) async fn fence(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::FenceRequest,
    ) -> Result<ResponseStream<v1::FenceUpdate>, ApiError> {
        let v1::FenceRequest { revision } = request;
        let updates = self.operations.fence(caller, Revision(revision)).await?;
        Ok(ResponseStream::new(updates.map(|update| update.map(fence_update))))
    }

    pub(super) async fn watch_events(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::WatchRequest,
    ) -> Result<ResponseStream<v1::Event>, Error> {
        let v1::WatchRequest { revision } = request;
        let after = Some(Revision(revision)).filter(|revision| revision.0 > 0);
        let (after, events) = self.operations.watch_events(caller, after)?;
        let mut events =
            ResponseStream::new(events.map(|event| event.map(|event| event_for_administrator(&event))));
        events.after = Some(after.0);
        Ok(events)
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
