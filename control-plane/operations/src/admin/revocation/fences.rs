//! The fence of a revision, as an administrator sees it.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use futures_util::stream::TryStreamExt as _;
use revoq_api::{AdminAction, ApiError, ResponseStream};
use revoq_credentials::Revision;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::fence::Fencing;
use revoq_state::formats::format_4;
use revoq_state::query::suspensions;
use tonic::Status;

use crate::admin::{AdminOperations, audit};

impl AdminOperations {
    /// Streams updates until each node has confirmed a revision or is fenced. A scoped call can wait for any
    /// revision, but sees session counts only for changes to its own tenant.
    pub(crate) async fn fence(
        &self,
        request: v1::FenceRequest,
    ) -> Result<ResponseStream<v1::FenceUpdate>, ApiError> {
        let permit = self.permit(AdminAction::Fence)?;
        let revision = Revision(request.revision);
        let updates = self.fencing.fence(revision).await?;
        if format_4::needs_repeat(&self.state.stale_read()?, permit.tenant(), revision)
            .map_err(Error::from)?
        {
            return Err(Error::Precondition(format!(
                "revision {revision} precedes the upgrade to 0.5.0 and follows a recovery or a clock error, so a \
                 denial may have missed a certificate; repeat the denial to get a fence"
            ))
            .into());
        }
        let shows_counts = match permit.tenant() {
            Some(scope) => {
                audit::is_revision_of(&self.read(permit).await?, revision, scope).map_err(Error::from)?
            }
            None => true,
        };
        if !shows_counts {
            return Ok(ResponseStream::new(updates.map_ok(without_counts)));
        }
        // The revision is committed, but this replica may not have applied it yet.
        let reader = self.state.stale_read()?;
        let reader = if reader.applied() < revision.0 { self.read(permit).await? } else { reader };
        let parts = suspensions::earlier_parts(&reader, revision).map_err(Error::from)?;
        let earlier = Arc::new((Arc::clone(&self.fencing), parts));
        Ok(ResponseStream::new(
            updates.and_then(move |update| with_earlier_parts(Arc::clone(&earlier), update)),
        ))
    }
}

/// Adds the sessions that the earlier batches of the same change have cut.
async fn with_earlier_parts(
    earlier: Arc<(Arc<Fencing>, Vec<Revision>)>,
    mut update: v1::FenceUpdate,
) -> Result<v1::FenceUpdate, Status> {
    let (fencing, parts) = &*earlier;
    let mut cut = HashMap::<u64, u64>::new();
    for part in parts {
        let fence = pin!(fencing.fence(*part).await?).try_next().await?.unwrap_or_default();
        fence.nodes.iter().for_each(|node| *cut.entry(node.node).or_default() += node.sessions_cut);
    }
    for node in &mut update.nodes {
        node.sessions_cut += cut.get(&node.node).unwrap_or(&0);
    }
    Ok(update)
}

/// Removes the number of sessions cut, and also the time taken to cut them, because that time would reveal the
/// approximate number.
fn without_counts(mut update: v1::FenceUpdate) -> v1::FenceUpdate {
    for node in &mut update.nodes {
        node.sessions_cut = 0;
        node.gate_micros = 0;
    }
    update
}
