//! Backups.

use revoq_api::{AuthenticatedCaller, ResponseStream};
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use crate::admin::{AuditReplayOptions, UnfinishedReplayEntry};

impl Handlers {
    pub(super) async fn take_backup(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TakeBackupRequest,
    ) -> Result<ResponseStream<v1::BackupPart>, Error> {
        let parts = self.operations.take_backup(caller, self.secret.as_ref(), request.includes_messages);
        Ok(ResponseStream::new(parts.await?))
    }

    pub(super) async fn replay(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ReplayRequest,
    ) -> Result<v1::ReplayResponse, Error> {
        let v1::ReplayRequest { entries, skips_missing, is_complete } = request;
        let entries = entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        let options = AuditReplayOptions { skips_missing, is_complete };
        let replayed = self.operations.replay(caller, entries, options).await?;
        let unfinished = replayed.unfinished.into_iter().map(|left| {
            let UnfinishedReplayEntry { number, action, subject, reason } = left;
            v1::replay_response::Unfinished { number, action, subject, reason }
        });
        Ok(v1::ReplayResponse {
            until: replayed.until,
            unfinished: unfinished.collect(),
            unfinished_total: replayed.progress.unfinished,
            submitted: replayed.progress.submitted,
        })
    }
}
