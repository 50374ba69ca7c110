//! Ends a recovery: the operator accepts that changes after its last revision are lost.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuthorityView, FirstUse, Revision, State};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::recovery::{RecoveryStep, epoch, restore_options};
use revoq_state::{Operation, ReplayProgress, RestoreState, query};

use super::opening::opening_warnings;
use super::restore::unknown_brokers_warning;
use super::warnings::format_truncated_list;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// A running broker node tries each of five replicas in this time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

const NEVER_RECOVERED: &str = "there is nothing to open, because this cluster was never restored; a replica \
    ignores `restore` unless its data directory is empty";
const ALREADY_OPEN: &str = "nothing changed: --nothing-lost applies only to a recovery that has not ended";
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
    fn check_replayed(self, state: &dyn Reader) -> Result<(), Error> {
        let has_segments = epoch::current(state)?.is_some_and(|epoch| epoch.archive.is_some());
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

/// Shows the first-use rules, which decide the names and labels of certificates whose registrations were lost.
fn rule_warnings(state: &dyn Reader) -> Result<Vec<String>, Error> {
    let mut authorities = query::all_authorities(state)?;
    authorities.retain(|of| of.first_use.is_some() && of.state < State::Revoked);
    let warning = |of: &AuthorityView| {
        let rule = FirstUse::text(of.first_use.as_ref());
        format!("check that the first-use rule of authority {}/{} is current: {rule}", of.tenant, of.name)
    };
    Ok(authorities.iter().map(warning).collect())
}

impl AdminOperations {
    /// Ends a restore or a forced recovery. It is safe to repeat.
    pub(crate) async fn open_cluster(
        &self,
        request: v1::OpenClusterRequest,
    ) -> Result<v1::OpenClusterResponse, Error> {
        let permit = self.permit(AdminAction::OpenCluster)?;
        if request.nothing_lost {
            return self.open_without_loss(permit, request.dry_run).await;
        }
        let state = self.read(permit).await?;
        let (pending, mut response) = self.summarize_recovery(&state).await?;
        if let Some(pending) = pending {
            pending.check_replayed(&state)?;
            response.warnings.extend(pending.warnings(&state)?);
        }
        response.warnings.extend(rule_warnings(&state)?);
        drop(state);
        if !request.dry_run {
            if let Some(pending) = pending {
                let detail = format!("accepted the loss of any change after revision {}", response.revision);
                self.audit(permit, "cluster.open", "cluster".to_owned(), None, detail).await?;
                self.change(permit, pending.note(pending.restored.replayed, true, None)).await?;
            }
            self.confirm_time(permit).await?;
        }
        let state = self.read(permit).await?;
        response.warnings.extend(unknown_brokers_warning(&state)?);
        response.warnings.extend(self.unconfirmed_time_warning(&state)?);
        Ok(response)
    }

    /// Ends a recovery that lost nothing. It is safe to repeat.
    async fn open_without_loss(
        &self,
        permit: AuthorizationProof<'_>,
        dry_run: bool,
    ) -> Result<v1::OpenClusterResponse, Error> {
        // Running broker nodes need this time to present their revisions.
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        let state = self.read(permit).await?;
        let (pending, mut response) = self.summarize_recovery(&state).await?;
        let epoch = epoch::current(&state)?.ok_or_else(|| Error::Precondition(ALREADY_OPEN.to_owned()))?;
        let Some(pending) = pending else {
            return epoch::lost_nothing(&state, &epoch)?
                .then_some(response)
                .ok_or_else(|| Error::Precondition(ALREADY_OPEN.to_owned()));
        };
        let witnesses = [
            ("--drop-later-denials", restore_options::dropped_denials(&state, epoch.first)?.is_some()),
            (
                "the choice of an earlier point in the archive",
                epoch.archive.is_some_and(|archive| archive.is_partial),
            ),
            ("the saved audit log", pending.progress(&state)?.submitted > epoch.last_entry),
            (
                "a broker node",
                epoch.repeated + epoch.failed > 0 || self.cluster.node_features().await.has_lost_view(),
            ),
        ];
        if let Some((witness, _)) = witnesses.into_iter().find(|(_, is_ahead)| *is_ahead) {
            return Err(Error::Precondition(format!(
                "nothing changed: {witness} shows a change after revision {}; restore a later state, or open the \
                 cluster without --nothing-lost",
                response.revision
            )));
        }
        drop(state);
        if !dry_run {
            self.change(permit, RecoveryStep::OpenWithoutLoss.into()).await?;
            response.warnings.extend(unknown_brokers_warning(&self.read(permit).await?)?);
        }
        Ok(response)
    }

    /// Fails if the cluster was never recovered, or its archive has later changes.
    async fn summarize_recovery(
        &self,
        state: &StateReader,
    ) -> Result<(Option<PendingRecovery>, v1::OpenClusterResponse), Error> {
        let pending = PendingRecovery::of(state)?;
        let epoch = epoch::current(state)?;
        let kept =
            pending.map(|pending| pending.restored.revision).or(epoch.as_ref().map(|epoch| epoch.kept));
        let kept = kept.ok_or_else(|| Error::Precondition(NEVER_RECOVERED.to_owned()))?;
        let restored = pending.filter(|pending| pending.forced.is_none());
        let mut warnings = Vec::new();
        if restored.is_some() {
            self.archiver.check_restored().await?;
            warnings.extend(self.archiver.opening_warning());
            warnings.extend(opening_warnings(state)?);
        }
        let response = v1::OpenClusterResponse {
            revision: kept.0,
            time_ms: restored.map(|pending| pending.restored.time.0),
            digest: epoch.and_then(|epoch| epoch.archive?.digest).map_or_default(|digest| digest.to_string()),
            was_pending: pending.is_some(),
            warnings,
        };
        Ok((pending, response))
    }
}
