//! Replays the audit log of a lost cluster, for which there are no segments.

use revoq_api::AdminAction;
use revoq_credentials::audit::AuditChainVerifier;
use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Certificate, Millis, ObjectKind, Refusal};
use revoq_proto::v1;
use revoq_proto::v1::replay_response::Unfinished;
use revoq_replica::Error;
use revoq_state::recovery::replay::{self, ReplayAction, action_for, missing_device, original_time};
use revoq_state::{Operation, ReplayProgress, query};

use super::precautions;
use crate::access::AuthorizationProof;
use crate::admin::cluster::open::PendingRecovery;
use crate::admin::pipeline::Plan;
use crate::admin::revocation::transitions::TransitionOptions;
use crate::admin::{AdminOperations, RequestedSelector};

const LACKS_DATA: &str = "the audit log lacks its data: repeat it manually";
const NO_DENIAL: &str = "only denials are replayed after a forced recovery: repeat it manually";
const OTHER_LABELS: &str = "labels may have been lost, so it only suspended the devices that have the label now: restore \
                            the labels, repeat it, and reactivate the credentials that it should not have reached";

impl AdminOperations {
    /// Replays entries of a lost cluster's audit log.
    pub(crate) async fn replay(&self, request: v1::ReplayRequest) -> Result<v1::ReplayResponse, Error> {
        let v1::ReplayRequest { entries, skips_missing, is_complete } = request;
        let is_placeholder =
            |entry: &v1::AuditEntry| *entry == v1::AuditEntry { number: entry.number, ..Default::default() };
        let (lacking, entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_placeholder);
        let mut entries = entries.into_iter().map(AuditEntry::try_from).collect::<Result<Vec<_>, _>>()?;
        let permit = self.permit(AdminAction::Replay)?;
        let text = "there is nothing to replay: the cluster was not restored, or its replay has finished";
        let pending = PendingRecovery::of(&self.read(permit).await?)?;
        let pending = pending.ok_or_else(|| Error::Precondition(text.to_owned()))?;
        if is_complete {
            self.archiver.check_restored().await?;
        }
        let PendingRecovery { restored, forced } = pending;
        let note = |until, is_complete, progress| {
            self.change(permit, pending.note(until, is_complete, Some(progress)))
        };
        let mut until = restored.replayed;
        let mut progress = pending.progress(&self.read(permit).await?)?;
        entries
            .retain(|entry| entry.number > until.number && forced.is_none_or(|first| entry.revision < first));
        let lacking = lacking.iter().map(|entry| entry.number);
        if let Some(last) = lacking.chain(entries.last().map(|entry| entry.number)).max() {
            // Recorded first, so that any kind of failure leaves a trace.
            progress.submitted = progress.submitted.max(last);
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
        if is_complete {
            self.confirm_time(permit).await?;
        }
        let ReplayProgress { unfinished: unfinished_total, submitted, .. } = progress;
        Ok(v1::ReplayResponse { until: until.number, unfinished, unfinished_total, submitted })
    }

    /// Creates the device and intermediates that an entry needs, and returns the work that repeats the entry, with the
    /// reason to give if it is lost. Adds the intermediates that are refused to `left`.
    async fn prepare_redo(
        &self,
        permit: AuthorizationProof<'_>,
        entry: &AuditEntry,
        has_skipped: bool,
        left: &mut Vec<Unfinished>,
    ) -> Result<(ReplayAction, &'static str), Error> {
        let action = action_for(entry).map_err(|damaged| Error::Precondition(damaged.to_string()))?;
        if action.operation.is_none() && !action.is_lost {
            return Ok((action, LACKS_DATA));
        }
        let state = self.read(permit).await?;
        if let Some(create) = missing_device(&state, entry)? {
            match self.change(permit, create).await {
                // Without the device, the entry itself fails and is listed.
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if query::restored(&state)?.is_some() {
            return Ok((action, LACKS_DATA));
        }
        for announce in replay::lost_intermediates(&state, &action)? {
            let subject = announce.subject();
            match self.change(permit, announce).await {
                Ok(_) => {}
                Err(error @ Error::Refused(_)) => left.push(unfinished(entry, subject, error.to_string())),
                Err(error) => return Err(error),
            }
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
        let mut left = Vec::new();
        let mut done = Ok(());
        let (redo, if_lost) = self.prepare_redo(permit, &entry, has_skipped, &mut left).await?;
        if let Some(operation) = redo.operation {
            for Certificate { id, tenant, device, .. } in
                self.suspend_possibly_affected(permit, &operation).await?
            {
                left.push(unfinished(
                    &entry,
                    format!("certificate {id} of device {tenant}/{device}"),
                    precautions::REMEDY.to_owned(),
                ));
            }
            done = self.replay_operation(permit, operation, Some(original_time(&entry))).await;
        }
        let reason = match done {
            _ if redo.is_lost && done.as_ref().err().is_none_or(needs_no_replay) => if_lost.to_owned(),
            Ok(()) => return Ok(left),
            Err(Error::Refused(Refusal::NotFound { what: ObjectKind::Authority, .. })) => {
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
        left.push(unfinished(&entry, entry.subject.clone(), reason));
        Ok(left)
    }

    async fn replay_operation(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
        original_time: Option<Millis>,
    ) -> Result<(), Error> {
        match operation {
            Operation::Transition { selector, transition, comment } => {
                let requested =
                    RequestedSelector { selector, in_hexadecimal: None, issuer_certificate: None };
                let options = TransitionOptions { comment, original_time, ..Default::default() };
                match Box::pin(self.apply_transition(requested, transition, &options)).await {
                    Err(Error::NothingToDelete { cause, .. }) => Err(*cause),
                    done => done.map(drop),
                }
            }
            range @ Operation::TransitionRange { .. } => {
                self.execute(permit, Plan::of([range]).replayed(original_time), false).await.map(drop)
            }
            Operation::RotateKey { .. } => self.rotate_key(v1::RotateKeyRequest {}).await.map(drop),
            operation => {
                let added = match (self.change(permit, operation.clone()).await, operation) {
                    // An interrupted replay may have restored it without its links.
                    (
                        Err(Error::Refused(Refusal::Exists { .. })),
                        Operation::RestoreCertificate { certificate, .. },
                    ) => Some(certificate.id),
                    (done, _) => done?.certificate,
                };
                match added {
                    Some(id) => self.link_certificate(permit, id).await,
                    None => Ok(()),
                }
            }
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
        reason: "their changes are unknown, and cannot be replayed later: if you find them, restore the backup again".to_owned(),
    }
}

fn unfinished(entry: &AuditEntry, subject: String, reason: String) -> Unfinished {
    Unfinished { number: entry.number, action: entry.action.clone(), subject, reason }
}
