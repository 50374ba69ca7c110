//! The progress of the continuous archive.

use revoq_api::AdminAction;
use revoq_credentials::Revision;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::recovery::epoch;
use revoq_state::recovery::epoch::Epoch;

use crate::admin::AdminOperations;

impl AdminOperations {
    /// Works without a quorum.
    pub(crate) async fn show_archive(&self, _: v1::ShowArchiveRequest) -> Result<v1::ArchiveStatus, Error> {
        self.permit(AdminAction::ShowArchive)?;
        Ok(self.archiver.status().await)
    }

    /// Waits a few seconds until a restore would reach a revision. A scoped call can wait for any revision.
    pub(crate) async fn wait_archived(
        &self,
        request: v1::WaitArchivedRequest,
    ) -> Result<v1::WaitArchivedResponse, Error> {
        let reader = self.read(self.permit(AdminAction::WaitArchived)?).await?;
        // A command that changed nothing may have no revision, and relies on all earlier changes.
        let revision = if request.revision == 0 { reader.applied() } else { request.revision };
        if revision > reader.applied() {
            return Err(Error::NotFound { what: "committed revision".into(), value: revision.to_string() });
        }
        if let Some(Epoch { time, kept, .. }) = epoch::lost_by(&reader, Revision(revision))? {
            return Err(Error::Precondition(format!(
                "revision {revision} was lost when the cluster was recovered from revision {kept} at {time}; \
                 repeat the change"
            )));
        }
        drop(reader);
        let obstacle = self.archiver.confirm(revision).await?;
        let archived = obstacle.is_none();
        let obstacle = obstacle.unwrap_or_default().to_owned();
        Ok(v1::WaitArchivedResponse { revision, archived, obstacle })
    }
}
