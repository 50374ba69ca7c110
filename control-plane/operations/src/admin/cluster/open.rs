//! Ends a recovery: the operator accepts that changes after its last revision are lost.

use std::time::Duration;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::records::AuditHead;
use revoq_credentials::{NodeKind, Revision};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::cluster::epoch::{self, RecoveryStep};
use revoq_state::{Operation, ReplayProgress, RestoreState, query};

use super::restore::unknown_brokers_warning;
use super::warnings::format_truncated_list;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// A running broker node tries to connect at least once in this time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

const NEVER_RECOVERED: &str = "there is nothing to open, because this cluster was never restored; a replica \
    ignores `restore` unless its data directory is empty";
const WITHOUT_REPLAY: &str = "Only if neither a denial nor an increase of `lease` or `stale_grace` is missing, open \
    the cluster with `revoqctl audit replay --finish` instead";
const UNFINISHED_REPLAY: &str =
    "`revoqctl audit replay` has failed, or has listed entries that need your attention";

/// A restore or forced recovery that no operator has confirmed yet.
#[derive(Clone, Copy)]
pub(crate) struct PendingRecovery {
    pub(crate) restored: RestoreState,
    /// After a forced recovery, the first revision of its epoch.
    pub(crate) forced: Option<Revision>,
}

impl PendingRecovery {
    pub(crate) fn of(state: &dyn Reader) -> Result<Option<PendingRecovery>, Error> {
        if let Some(restored) = query::restored(state)? {
            return Ok(Some(PendingRecovery { restored, forced: None }));
        }
        Ok(epoch::current(state)?
            .and_then(|epoch| Some(PendingRecovery { restored: epoch.lost_log?, forced: Some(epoch.first) })))
    }

    /// The operation that records the last audit entry in force, and ends the recovery if `is_complete`.
    pub(crate) fn note(
        self,
        until: AuditHead,
        is_complete: bool,
        progress: Option<ReplayProgress>,
    ) -> Operation {
        let pending = (!is_complete).then_some(RestoreState { replayed: until, progress, ..self.restored });
        match self.forced {
            Some(_) => RecoveryStep::NoteReplay(pending).into(),
            None => Operation::NoteReplay { until, is_complete, progress },
        }
    }

    /// The progress of the replay, which also awaits the entries that were saved beside the restored segments.
    pub(crate) fn progress(self, state: &dyn Reader) -> Result<ReplayProgress, Error> {
        let saved = epoch::current(state)?.and_then(|epoch| epoch.archive?.later_entry);
        let progress = self.restored.progress.unwrap_or_default();
        Ok(ReplayProgress { submitted: progress.submitted.max(saved.unwrap_or(0)), ..progress })
    }

    fn is_unfinished(self, state: &dyn Reader) -> Result<bool, Error> {
        let progress = self.progress(state)?;
        Ok(progress.unfinished > 0 || progress.submitted > self.restored.replayed.number)
    }

    /// Fails if an audit log must be replayed first.
    fn check_replayed(self, state: &dyn Reader, has_segments: bool) -> Result<(), Error> {
        let replayed = self.restored.replayed.number;
        let problem = match self.restored.progress {
            _ if self.forced.is_some() => return Ok(()),
            None if !has_segments => {
                "this backup was restored without segments: pass the lost cluster's audit log".to_owned()
            }
            _ if !self.is_unfinished(state)? => return Ok(()),
            None => format!(
                "the backup directory has audit entries {} to {}, which the restored segments lack: pass it",
                replayed + 1,
                self.progress(state)?.submitted
            ),
            Some(_) => format!("{UNFINISHED_REPLAY}: pass any entries after {replayed}"),
        };
        Err(Error::Precondition(format!("{problem} to `revoqctl audit replay` first. {WITHOUT_REPLAY}")))
    }

    fn warnings(self, state: &dyn Reader) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::from_iter(self.is_unfinished(state)?.then(|| UNFINISHED_REPLAY.to_owned()));
        let sources = query::crls::sources(state, None)?;
        if !sources.is_empty() {
            let list = format_truncated_list(sources.iter().map(|of| format!("{}/{}", of.tenant, of.name)));
            warnings.push(format!(
                "broker nodes cannot report the entries of a CRL that was loaded after this revision; if there \
                 was one, import or refresh it: {list}"
            ));
        }
        Ok(warnings)
    }
}

impl AdminOperations {
    /// Opens a restored cluster, or ends the warning about a forced recovery. It is safe to repeat.
    pub(crate) async fn open_cluster(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::OpenClusterRequest,
    ) -> Result<v1::OpenClusterResponse, Error> {
        let permit = self.access.permit(caller, AdminAction::OpenCluster)?;
        let state = self.read(permit).await?;
        let (pending, epoch) = (PendingRecovery::of(&state)?, epoch::current(&state)?);
        let kept =
            pending.map(|pending| pending.restored.revision).or(epoch.as_ref().map(|epoch| epoch.kept));
        let kept = kept.ok_or_else(|| Error::Precondition(NEVER_RECOVERED.to_owned()))?;
        let archive = epoch.and_then(|epoch| epoch.archive);
        let digest = archive.and_then(|archive| archive.digest);
        let restored = pending.filter(|pending| pending.forced.is_none());
        let mut warnings = Vec::new();
        if let Some(pending) = pending {
            self.archiver.check_restored().await?;
            pending.check_replayed(&state, archive.is_some())?;
            warnings = pending.warnings(&state)?;
        }
        warnings.extend(unknown_brokers_warning(&state)?);
        warnings.extend(self.unconfirmed_time_warning(&state)?);
        let response = v1::OpenClusterResponse {
            revision: kept.0,
            time_ms: restored.map(|pending| pending.restored.time.0),
            digest: digest.map(|digest| digest.to_string()).unwrap_or_default(),
            was_pending: pending.is_some(),
            warnings,
        };
        drop(state);
        if let Some(pending) = pending.filter(|_| !request.dry_run) {
            Box::pin(self.migrate_recovered(permit, pending)).await?;
            let detail = format!("accepted the loss of any change after revision {kept}");
            self.audit(permit, "cluster.open", "cluster".to_owned(), detail).await?;
            self.change(permit, pending.note(pending.restored.replayed, true, None)).await?;
        }
        Ok(response)
    }

    /// Migrates a recovered state, so that denials reach the certificates that were lost.
    pub(crate) async fn migrate_recovered(
        &self,
        permit: AuthorizationProof<'_>,
        pending: PendingRecovery,
    ) -> Result<(), Error> {
        if pending.forced.is_some() {
            return self.cluster.migrate_to_format_4().await;
        }
        let state = self.read(permit).await?;
        self.cluster.migrate().await?;
        if query::has_format_4(&state)? {
            return Ok(());
        }
        // A running node of release 0.3.0 postpones the migration, which would lock it out.
        if pending.restored.progress.is_none()
            && query::nodes(&state)?.iter().any(|node| node.kind == NodeKind::Broker)
        {
            tokio::time::sleep(RECONNECT_INTERVAL).await;
        }
        match self.cluster.migrate_to_format_4().await {
            Err(Error::Precondition(_)) => Ok(()),
            migrated => migrated,
        }
    }
}
