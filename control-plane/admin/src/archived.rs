//! Waiting until a revision is in the continuous archive.
use std::time::Duration;

use revoq_proto::client::Persistence;
use revoq_proto::v1::WaitArchivedRequest;
use revoq_proto::v1::archiving_client::ArchivingClient;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::api::ControlPlaneClient;
use crate::error::Error;
use crate::progress::ProgressIndicator;
use crate::view::{ArchivedRevision, printable};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longer than a replica works on one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The changes that must be archived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArchiveTarget {
    Revision,
    /// Also the current revision, because a command can commit more after the revision that it reports.
    Command,
}

/// Waits for at most `limit`. The change is committed in any case, so a failure is part of the result.
pub(crate) async fn wait(
    api: &ControlPlaneClient,
    revision: u64,
    target: ArchiveTarget,
    limit: Option<Duration>,
) -> ArchivedRevision {
    let mut last = ArchivedRevision { revision, archived: false, obstacle: None };
    let obstacle = match timeout(limit.unwrap_or(Duration::MAX), poll(api, target, &mut last)).await {
        Ok(Ok(())) => return last,
        Ok(Err(status)) => Error::from(status).to_string(),
        Err(_) => last.obstacle.take().unwrap_or_else(|| "the wait timed out".to_owned()),
    };
    ArchivedRevision { obstacle: Some(obstacle), ..last }
}

async fn poll(
    api: &ControlPlaneClient,
    mut target: ArchiveTarget,
    last: &mut ArchivedRevision,
) -> Result<(), Status> {
    let progress = ProgressIndicator::spinner("waiting for the archive");
    let mut revision = last.revision;
    loop {
        let request = WaitArchivedRequest { revision };
        let call = |channel| async move { ArchivingClient::new(channel).wait(request).await };
        let patience = api.timeout().saturating_add(RESPONSE_TIMEOUT);
        let persistence = Persistence::READ.with_answer_timeout(RESPONSE_TIMEOUT).with_patience(patience);
        let previous =
            std::mem::replace(last, api.channel().call(persistence, call).await?.into_inner().into());
        match (last.archived, target) {
            (true, ArchiveTarget::Revision) => {
                progress.note(&format!("Every change up to revision {} is archived.", last.revision));
                return Ok(());
            }
            (true, ArchiveTarget::Command) => {
                revision = 0;
                target = ArchiveTarget::Revision;
                last.archived = false;
                continue;
            }
            (false, _) => revision = last.revision,
        }
        if let Some(obstacle) = last.obstacle.as_ref().filter(|_| last.obstacle != previous.obstacle) {
            let obstacle = printable(obstacle);
            progress.note(&format!("Revision {revision} is committed, but not archived yet: {obstacle}."));
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Fails with exit code 7 if a wait ended without a confirmation.
pub(crate) fn require(result: Option<&ArchivedRevision>) -> Result<(), Error> {
    match result {
        Some(ArchivedRevision { revision, archived: false, obstacle }) => {
            Err(Error::NotArchived { revision: *revision, obstacle: obstacle.clone().unwrap_or_default() })
        }
        _ => Ok(()),
    }
}
