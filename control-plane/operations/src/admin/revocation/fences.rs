//! The fence of a revision, as an administrator sees it.

use futures_util::future::ready;
use futures_util::stream::{Stream, StreamExt as _, TryStreamExt as _, iter, once};
use revoq_api::view::Fence;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, ResponseStream};
use revoq_credentials::{Revision, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::query;
use tonic::Status;

use super::doubts::{DenialAssessment, withhold_success};
use crate::admin::{AdminOperations, audit};

impl AdminOperations {
    /// Streams updates until each node has confirmed a revision or is fenced. A scoped call can wait for any
    /// revision, but sees session counts and doubts only for changes to its own tenant.
    pub(crate) async fn fence(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::FenceRequest,
    ) -> Result<ResponseStream<v1::FenceUpdate>, ApiError> {
        let permit = self.access.permit(caller, AdminAction::Fence)?;
        let revision = Revision(request.revision);
        let updates = self.fencing.fence(revision).await?;
        let shows_counts = match permit.tenant() {
            Some(scope) => {
                audit::is_revision_of(&self.read(permit).await?, revision, scope).map_err(Error::from)?
            }
            None => true,
        };
        // A migration can take longer than the timeout of a request, so the stream waits for it.
        let (operations, scope) = (self.clone(), permit.tenant().cloned());
        let prerequisites = once(async move { Box::pin(operations.prerequisites(revision, scope)).await });
        let updates = in_sequence(prerequisites.try_flatten(), updates).map_ok(move |update| {
            let update = v1::FenceUpdate { revision: revision.0, ..update };
            if shows_counts { update } else { without_counts(update) }
        });
        Ok(ResponseStream::new(updates))
    }

    /// Fails if the revision is a denial that is in doubt. Otherwise streams the fence of the migration to
    /// format 4, if the revision needs it.
    async fn prerequisites(
        &self,
        revision: Revision,
        scope: Option<TenantName>,
    ) -> Result<impl Stream<Item = Result<v1::FenceUpdate, Status>> + use<>, Status> {
        let mut migration = None;
        let targets = self.targets_to_assess(revision, scope).await?;
        if !targets.is_empty() {
            let DenialAssessment { doubts, extended_at } =
                self.assess_denial(targets, revision, false).await?;
            withhold_success(&doubts, false)?;
            let unfenced = query::unfenced_migration(&self.state.stale_read()?, revision);
            migration = unfenced.map_err(Error::from)?.filter(|end| *end == extended_at);
        }
        let updates = match migration {
            Some(end) => Some(self.fencing.fence(end).await?),
            None => None,
        };
        Ok(iter(updates).flatten())
    }
}

/// Follows the fence `first`, and continues with `second` unless `first` fails or ends unconfirmed.
fn in_sequence(
    first: impl Stream<Item = Result<v1::FenceUpdate, Status>>,
    second: impl Stream<Item = Result<v1::FenceUpdate, Status>>,
) -> impl Stream<Item = Result<v1::FenceUpdate, Status>> {
    let unfinished = first.try_filter(|update| ready(!Fence::from(update.clone()).effective));
    unfinished.chain(second).scan(false, |has_ended, item| {
        let is_last = item.as_ref().map_or(true, |update| update.complete);
        ready((!std::mem::replace(has_ended, is_last)).then_some(item))
    })
}

/// Removes the number of sessions cut, and also the time taken to cut them, because that time would reveal the
/// approximate number.
fn without_counts(mut update: v1::FenceUpdate) -> v1::FenceUpdate {
    for node in &mut update.nodes {
        (node.sessions_cut, node.gate_micros) = (0, 0);
    }
    update
}
