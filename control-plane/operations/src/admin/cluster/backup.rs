//! Backups.

use revoq_api::{AdminAction, ResponseStream};
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::cluster::backup::{BackupContents, take, take_segments};
use revoq_state::query;

use crate::admin::AdminOperations;

const NO_MESSAGE_LOG: &str = "the message log was removed during the backup; try again";

/// Names the way to back up the credentials while the message log is unavailable.
fn with_remedy(error: &Error) -> Error {
    Error::Unavailable(format!(
        "cannot read the message log ({error}); to back up everything else, add --no-messages"
    ))
}

impl AdminOperations {
    /// Streams an encrypted backup of the credential state, and of the message log unless the request omits it.
    pub(crate) async fn take_backup(
        &self,
        request: v1::TakeBackupRequest,
    ) -> Result<ResponseStream<v1::BackupPart>, Error> {
        let permit = self.permit(AdminAction::TakeBackup)?;
        let secret = self.backup_secret()?;
        let has_log = query::message_log_bootstrap_replica(&self.read(permit).await?)?.is_some();
        let (messages, detail) = match has_log && !request.omits_messages {
            true => (
                Some(
                    self.read_messages(permit, NO_MESSAGE_LOG)
                        .await
                        .map_err(|error| with_remedy(&error))?
                        .messages,
                ),
                "with messages",
            ),
            false => (None, ""),
        };
        self.audit(permit, "cluster.backup", "cluster".to_owned(), None, detail.to_owned()).await?;
        let contents = BackupContents { credentials: self.read(permit).await?, messages };
        Ok(ResponseStream::new(take(contents, self.key_encryption_key.clone(), secret, self.now())))
    }

    /// Streams the encrypted row changes that follow a backup.
    pub(crate) async fn take_segments(
        &self,
        request: v1::TakeSegmentsRequest,
    ) -> Result<ResponseStream<v1::SegmentPart>, Error> {
        let permit = self.permit(AdminAction::TakeSegments)?;
        let key = self.key_encryption_key.clone();
        let secret = self.backup_secret()?;
        // The segments must include every change that was acknowledged before this call.
        self.read(permit).await?;
        Ok(ResponseStream::new(take_segments(self.state.clone(), key, secret, request)))
    }

    fn backup_secret(&self) -> Result<Secret, Error> {
        self.secret.clone().ok_or_else(|| {
            let text = "a backup is encrypted with a key derived from the replicas' `secret`, and this replica has none: \
                        configure the same secret on all replicas";
            Error::Precondition(text.to_owned())
        })
    }
}
