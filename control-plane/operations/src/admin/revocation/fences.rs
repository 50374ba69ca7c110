//! The fence of a revision, as an administrator sees it.

use futures_util::stream::TryStreamExt as _;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, ResponseStream};
use revoq_credentials::Revision;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::compat::format_4;

use crate::admin::{AdminOperations, audit};

impl AdminOperations {
    /// Streams updates until each node has confirmed a revision or is fenced. A scoped call can wait for any
    /// revision, but sees session counts only for changes to its own tenant.
    pub(crate) async fn fence(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::FenceRequest,
    ) -> Result<ResponseStream<v1::FenceUpdate>, ApiError> {
        let permit = self.access.permit(caller, AdminAction::Fence)?;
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
        let updates =
            updates.map_ok(move |update| if shows_counts { update } else { without_counts(update) });
        Ok(ResponseStream::new(updates))
    }
}

/// Removes the number of sessions cut, and also the time taken to cut them, because that time would reveal the
/// approximate number.
fn without_counts(mut update: v1::FenceUpdate) -> v1::FenceUpdate {
    for node in &mut update.nodes {
        (node.sessions_cut, node.gate_micros) = (0, 0);
    }
    update
}
