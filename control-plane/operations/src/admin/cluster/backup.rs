//! Backups, and the audit log replay that opens a restored cluster.

use std::time::Duration;

use revoq_api::{AdminAction, AuthenticatedCaller, ResponseStream};
use revoq_credentials::audit::AuditChainVerifier;
use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Certificate, Feature, NodeKind, Refusal, Revision};
use revoq_proto::v1;
use revoq_proto::v1::replay_response::Unfinished;
use revoq_replica::Error;
use revoq_replica::cluster::backup::{BackupContents, take};
use revoq_state::cluster::epoch::{self, RecoveryStep};
use revoq_state::compat::replay::{self, ReplayAction, action_for, missing_device, original_time};
use revoq_state::{Operation, ReplayProgress, RestoreState, query};

use super::upgrade;
use crate::access::AuthorizationProof;
use crate::admin::revocation::precautions;
use crate::admin::{AdminOperations, RequestedSelector};

const NO_MESSAGE_LOG: &str = "this cluster has no message log, because its broker nodes keep sessions in memory \
     (`sessions = node`): back it up without --messages";

/// A running broker node tries to connect at least once in this time.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

const LACKS_DATA: &str = "the audit log lacks its data: repeat it manually";
const NO_DENIAL: &str = "only denials are replayed after a forced recovery: repeat it manually";
const OTHER_LABELS: &str = "labels may have been lost, so it only suspended the devices that have the label now: restore \
                            the labels, repeat it, and reactivate the credentials that it should not have reached";

impl AdminOperations {
    /// Streams an encrypted backup of the credential state, and optionally of the message log.
    pub(crate) async fn take_backup(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TakeBackupRequest,
    ) -> Result<ResponseStream<v1::BackupPart>, Error> {
        let permit = self.access.permit(caller, AdminAction::TakeBackup)?;
        let secret = self.secret.clone().ok_or_else(|| {
            let text = "a backup is encrypted with a key derived from the replicas' `secret`, and this replica has none: \
                        configure the same secret on all replicas";
            Error::Precondition(text.to_owned())
        })?;
        let (messages, detail) = match request.includes_messages {
            true => (Some(self.read_messages(permit, NO_MESSAGE_LOG).await?.messages), "with messages"),
            false => (None, ""),
        };
        self.audit(permit, "cluster.backup", "cluster".to_owned(), detail.to_owned()).await?;
        let contents = BackupContents { credentials: self.read(permit).await?, messages };
        Ok(ResponseStream::new(take(contents, self.key_encryption_key.clone(), secret, self.now())))
    }

    /// Replays entries of a lost cluster's audit log.
    pub(crate) async fn replay(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ReplayRequest,
    ) -> Result<v1::ReplayResponse, Error> {
        let v1::ReplayRequest { entries, skips_missing, is_complete } = request;
        let mut entries = entries.into_iter().map(AuditEntry::try_from).collect::<Result<Vec<_>, _>>()?;
        let permit = self.access.permit(caller, AdminAction::Replay)?;
        let (restored, forced) = self.begin_replay(permit).await?;
        let note = |until, is_complete: bool, progress| {
            let progress = Some(progress);
            let pending = (!is_complete).then_some(RestoreState { replayed: until, progress, ..restored });
            let operation = match forced {
                Some(_) => RecoveryStep::NoteReplay(pending).into(),
                None => Operation::NoteReplay { until, is_complete, progress },
            };
            self.change(permit, operation)
        };
        let (mut until, mut progress) = (restored.replayed, restored.progress.unwrap_or_default());
        entries
            .retain(|entry| entry.number > until.number && forced.is_none_or(|first| entry.revision < first));
        if let Some(last) = entries.last() {
            // Recorded first, so that any kind of failure leaves a trace.
            progress.submitted = progress.submitted.max(last.number);
            note(until, false, progress).await?;
        }
        if let Some(first) = entries.first().filter(|_| forced.is_some()) {
            until = replay::kept_predecessor(&self.read(permit).await?, first)?.unwrap_or(until);
        }
        let mut verifier = AuditChainVerifier::after(until.number, until.hash);
        let mut unfinished = Vec::new();
        for entry in entries {
            if skips_missing && entry.number > until.number + 1 {
                verifier = AuditChainVerifier::new();
                unfinished.push(missing_entries(until.number + 1, entry.number - 1));
            }
            verifier.check(&entry).map_err(|fault| {
                Error::Precondition(format!(
                    "the audit log does not continue after entry {}: {fault}. Replay the entries that follow \
                     it, restore a later backup, or accept missing entries with --skip-missing. If you \
                     finish now, no later revocation is in force",
                    until.number
                ))
            })?;
            until = AuditHead { number: entry.number, hash: entry.hash };
            let has_skipped = progress.unfinished > 0 || !unfinished.is_empty();
            unfinished.extend(Box::pin(self.redo(permit, entry, has_skipped)).await?);
        }
        progress.unfinished += unfinished.len() as u64;
        if until != restored.replayed || is_complete {
            note(until, is_complete, progress).await?;
        }
        let ReplayProgress { unfinished: unfinished_total, submitted, .. } = progress;
        Ok(v1::ReplayResponse { until: until.number, unfinished, unfinished_total, submitted })
    }

    /// Migrates the state. Returns the pending replay and, after a forced recovery, the first revision since.
    async fn begin_replay(
        &self,
        permit: AuthorizationProof<'_>,
    ) -> Result<(RestoreState, Option<Revision>), Error> {
        let state = self.read(permit).await?;
        let Some(restored) = query::restored(&state)? else {
            let forced = epoch::current(&state)?.and_then(|epoch| Some((epoch.lost_log?, Some(epoch.first))));
            let text = "there is nothing to replay: the cluster was not restored, or its replay has finished";
            let forced = forced.ok_or_else(|| Error::Precondition(text.to_owned()))?;
            self.cluster.migrate_to_format_4().await?;
            return Ok(forced);
        };
        self.cluster.migrate().await?;
        if !query::has_format_4(&state)? {
            // A running node of release 0.3.0 postpones the migration, which would lock it out.
            if restored.progress.is_none()
                && query::nodes(&state)?.iter().any(|node| node.kind == NodeKind::Broker)
            {
                tokio::time::sleep(RECONNECT_INTERVAL).await;
            }
            match self.cluster.migrate_to_format_4().await {
                Ok(()) | Err(Error::Precondition(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((restored, None))
    }

    /// Creates the device that an entry needs, and returns the work that repeats the entry, with the reason to
    /// give if it is lost.
    async fn prepare_redo(
        &self,
        permit: AuthorizationProof<'_>,
        entry: &AuditEntry,
        has_skipped: bool,
    ) -> Result<(ReplayAction, &'static str), Error> {
        let action = action_for(entry).map_err(|damaged| Error::Precondition(damaged.to_string()))?;
        if action.operation.is_none() && !action.is_lost {
            return Ok((action, LACKS_DATA));
        }
        let state = self.read(permit).await?;
        let create = missing_device(&state, entry)?;
        if let Some(create) = create {
            match self.change(permit, create).await {
                // Without the device, the entry itself fails and is listed.
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if query::restored(&state)?.is_some() {
            return Ok((action, LACKS_DATA));
        }
        let action = replay::only_denial(&state, entry, action)?;
        let precaution = replay::precaution_for_labels(&state, &action, has_skipped)?;
        Ok(precaution.map_or((action, NO_DENIAL), |precaution| (precaution, OTHER_LABELS)))
    }

    async fn redo(
        &self,
        permit: AuthorizationProof<'_>,
        entry: AuditEntry,
        has_skipped: bool,
    ) -> Result<Vec<Unfinished>, Error> {
        let (redo, if_lost) = self.prepare_redo(permit, &entry, has_skipped).await?;
        let unfinished = |subject, reason| Unfinished {
            number: entry.number,
            action: entry.action.clone(),
            subject,
            reason,
        };
        let (mut left, mut done) = (Vec::new(), Ok(()));
        if let Some(operation) = redo.operation {
            for Certificate { id, tenant, device, .. } in
                self.suspend_possibly_affected(permit, &operation).await?
            {
                left.push(unfinished(
                    format!("certificate {id} of device {tenant}/{device}"),
                    precautions::REMEDY.to_owned(),
                ));
            }
            let original_time = self.state.is_in_use(Feature::DerivedDenials).then(|| original_time(&entry));
            done =
                AdminOperations { original_time, ..self.clone() }.replay_operation(permit, operation).await;
        } else if entry.action == upgrade::FINALIZE_ACTION {
            done = Box::pin(self.finalize_upgrade(permit.caller(), v1::FinalizeUpgradeRequest {}))
                .await
                .map(drop);
        }
        let reason = match done {
            _ if redo.is_lost && done.as_ref().err().is_none_or(needs_no_replay) => if_lost.to_owned(),
            Ok(()) => return Ok(left),
            Err(Error::Refused(Refusal::NotFound { what, .. })) if what == "authority" => {
                "the authority is not in the backup: if you add it again, repeat this change".to_owned()
            }
            Err(Error::NotFound { .. } | Error::Refused(Refusal::NotFound { .. }))
                if matches!(entry.action.as_str(), "suspend" | "revoke" | "jwt.revoke" | "jwt.keys") =>
            {
                "its target was lost: if you add it again, repeat this change".to_owned()
            }
            Err(error) if needs_no_replay(&error) => return Ok(left),
            Err(error @ (Error::Refused(_) | Error::Precondition(_) | Error::Invalid { .. })) => {
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        left.push(unfinished(entry.subject.clone(), reason));
        Ok(left)
    }

    async fn replay_operation(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<(), Error> {
        match operation {
            Operation::Transition { selector, transition, comment } => {
                let requested =
                    RequestedSelector { selector, in_hexadecimal: None, issuer_certificate: None };
                match Box::pin(self.apply_transition(permit.caller(), requested, transition, comment, false))
                    .await
                {
                    Err(Error::NothingToDelete { cause, .. }) => Err(*cause),
                    done => done.map(drop),
                }
            }
            Operation::RotateKey { .. } => {
                self.rotate_key(permit.caller(), v1::RotateKeyRequest {}).await.map(drop)
            }
            operation => match self.change(permit, operation).await?.certificate {
                Some(id) => self.link_certificate(permit, id).await,
                None => Ok(()),
            },
        }
    }
}

/// Whether the change is already in effect, or concerns something that does not exist and so grants no
/// access.
fn needs_no_replay(error: &Error) -> bool {
    matches!(
        error,
        Error::NotFound { .. }
            | Error::Refused(Refusal::Illegal { .. } | Refusal::Exists { .. } | Refusal::NotFound { .. })
    )
}

fn missing_entries(first: u64, last: u64) -> Unfinished {
    Unfinished {
        number: first,
        action: "missing".to_owned(),
        subject: format!("entries {first} to {last}"),
        reason: "their changes are unknown: look for an export that contains them".to_owned(),
    }
}
