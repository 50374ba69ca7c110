//! State transitions.

use async_recursion::async_recursion as boxed;
use revoq_api::{ApiError, ErrorCode};
use revoq_credentials::limits::COMMENT_BYTES_MAX;
use revoq_credentials::{
    Authority, Millis, Outcome, Refusal, Revision, RevocationReason, Selector, Serial, Transition,
};
use revoq_pki::fresh_ticket_keys;
use revoq_proto::convert::transition;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::{Operation, plan, query};
use tracing::warn;

use super::repeats::is_repeat;
use super::{first_use, retries, selection, unknown_issuers};
use crate::access::AuthorizationProof;
use crate::admin::authorities::overlaps;
use crate::admin::certificates::serials::parse_selector;
use crate::admin::cluster::warnings;
use crate::admin::pipeline::{Executed, Plan, until_plan_holds};
use crate::admin::{AdminOperations, RequestedSelector};

const UNUSED_COUNT: &str = "the expected count was not checked, because this change can be undone";
const KEYS_NOT_INDEXED: &str = "other certificates for the same key are revoked only once the upgrade is final, and Revoq has indexed their keys";

/// How a transition is applied.
#[derive(Default)]
pub(crate) struct TransitionOptions {
    /// For the audit log.
    pub(crate) comment: String,
    pub(crate) dry_run: bool,
    /// The selection that a dry run has returned, or empty.
    pub(crate) previewed: String,
    /// Set if it repeats a transition that a recovery lost, so that `revocation_threshold` does not apply.
    pub(crate) original_time: Option<Millis>,
}

/// The result of a transition.
#[derive(Default)]
pub(crate) struct TransitionOutcome {
    /// 0 for a dry run.
    pub(crate) revision: Revision,
    /// The number of credentials whose state changed. For a tenant or an authority, those below it.
    pub(crate) credentials: u64,
    /// The number of credentials already in the requested state or beyond it.
    pub(crate) unchanged: u64,
    /// For a dry run, the live sessions that would be cut and the persistent sessions that would be
    /// discarded.
    pub(crate) sessions: Vec<v1::SessionCount>,
    /// The interpretation of an ambiguous serial number that matched.
    pub(crate) serial: Option<Serial>,
    /// Consequences that the caller may not expect. Every front end shows them, also for a dry run.
    pub(crate) warnings: Vec<String>,
    /// Set if the single selected resource was already in the requested state. The fence of `revision` covers
    /// the earlier change.
    pub(crate) repeat: Option<Refusal>,
    /// Identifies the matches of a selector that can have several.
    selection: String,
    /// Why the denial of a CA may have missed certificates below it.
    unknown_issuers: Option<String>,
}

impl AdminOperations {
    pub(crate) async fn transition(
        &self,
        request: v1::TransitionRequest,
    ) -> Result<v1::TransitionResponse, ApiError> {
        let selector = parse_selector(request.selector.unwrap_or_default())?;
        let transition = transition(request.transition, request.reason)?;
        check_reason(transition)?;
        let v1::TransitionRequest { comment, dry_run, selection: previewed, accept_unknown_issuers, .. } =
            request;
        let options = TransitionOptions { comment, dry_run, previewed, original_time: None };
        let mut done = self.apply_transition(selector, transition, &options).await?;
        // A deletion only removes the authority.
        let missed =
            done.unknown_issuers.take_if(|_| !accept_unknown_issuers && transition != Transition::Delete);
        if let Some(missed) = missed {
            let outcome = if dry_run {
                "the change would be made".to_owned()
            } else {
                format!("the change is made at revision {}", done.revision)
            };
            let text = format!(
                "{outcome}, but {missed}. Then repeat the command, or if there is none, repeat it with \
                 --accept-unknown-issuers (REST and gRPC: accept_unknown_issuers)"
            );
            let error = ApiError::new(ErrorCode::FailedPrecondition, text).with_reason("unknown_issuers");
            return Err(if dry_run { error } else { error.with_revision(done.revision.0) });
        }
        let response = v1::TransitionResponse {
            revision: done.revision.0,
            credentials: done.credentials,
            unchanged: done.unchanged,
            sessions: done.sessions,
            serial: done.serial.map_or_default(|serial| serial.as_bytes().to_vec().into()),
            warnings: done.warnings.into_iter().chain(done.unknown_issuers).collect(),
            selection: if dry_run { done.selection } else { String::new() },
        };
        match done.repeat {
            None => Ok(response),
            Some(refusal) => Err(ApiError::from(Error::Refused(refusal)).with_unchanged(&response)),
        }
    }

    /// Changes the state of whatever a selector names.
    pub(crate) async fn apply_transition(
        &self,
        requested: RequestedSelector,
        transition: Transition,
        options: &TransitionOptions,
    ) -> Result<TransitionOutcome, Error> {
        let TransitionOptions { comment, dry_run, .. } = options;
        let permit = self.access.permit_transition(self.caller(), &requested.selector)?;
        check_comment(comment)?;
        let is_deletion = transition == Transition::Delete && !dry_run;
        let (serial, done) =
            match self.operation(permit, requested, transition, comment.clone(), *dry_run).await {
                Ok((serial, operation)) => {
                    (serial, self.change_state(permit, &operation, transition, options).await)
                }
                Err(error) => (None, Err(error)),
            };
        Ok(TransitionOutcome { serial, ..self.or_nothing_to_delete(permit, is_deletion, done).await? })
    }

    /// Builds the operation for a request. Also returns the interpretation of an ambiguous serial number.
    async fn operation(
        &self,
        permit: AuthorizationProof<'_>,
        requested: RequestedSelector,
        transition: Transition,
        comment: String,
        dry_run: bool,
    ) -> Result<(Option<Serial>, Operation), Error> {
        if let Transition::Revoke(reason) = transition
            && let Some(serial) = self.unregistered_serial_revocation(permit, &requested, reason).await?
        {
            return Ok((None, Operation::RevokeSerial { serial, comment }));
        }
        let resolved = match dry_run {
            true => self.resolve_selector(permit, requested).await?,
            false => self.resolve_selector_for_change(permit, &transition.to_string(), requested).await?,
        };
        Ok((resolved.serial, Operation::Transition { selector: resolved.selector, transition, comment }))
    }

    /// Executes a transition, and collects the warnings about it.
    #[boxed]
    async fn change_state<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        operation: &'a Operation,
        transition: Transition,
        options: &'a TransitionOptions,
    ) -> Result<TransitionOutcome, Error> {
        let is_denial = transition != Transition::Reactivate;
        let before = self.state.stale_read()?;
        let denied = self.prepare(permit, operation).await?.filter(|_| is_denial);
        let mut warnings = self.warnings_before(permit, operation, transition, denied.as_ref()).await?;
        let precautions = if is_denial {
            self.precautions_warning(permit, operation, options.dry_run).await?
        } else {
            None
        };
        let done =
            until_plan_holds(|| Box::pin(self.execute_transition(permit, operation, transition, options)))
                .await;
        let mut done = match (done, &precautions) {
            (Err(error @ Error::Refused(_)), Some(precautions)) => {
                return Err(Error::Precondition(format!("{error}. However, {precautions}")));
            }
            (done, _) => done?,
        };
        let is_authority =
            matches!(operation, Operation::Transition { selector: Selector::Authority { .. }, .. });
        if is_authority && is_denial && !options.dry_run && done.repeat.is_none() {
            self.invalidate_tls_tickets(permit).await;
        }
        warnings.append(&mut done.warnings);
        warnings.extend(precautions);
        warnings.extend(warnings::of_future_date(&before, operation, self.now())?);
        warnings.extend(first_use::warning(&before, operation)?);
        warnings.extend(
            warnings::of_empty_selection(operation).filter(|_| done.credentials + done.unchanged == 0),
        );
        // This comes last, so that it does not delay the change.
        let mut unknown_issuers = None;
        if is_denial && (denied.is_some() || concerns_issuer(operation)) {
            let reader = self.state.stale_read()?;
            let operation = operation.clone();
            unknown_issuers =
                run_blocking(move || Ok(unknown_issuers::of(&reader, &operation, denied)?)).await?;
        }
        Ok(TransitionOutcome { warnings, unknown_issuers, ..done })
    }

    /// The warnings that depend on the state before a transition. `denied` is the external authority that it denies.
    async fn warnings_before(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
        transition: Transition,
        denied: Option<&Authority>,
    ) -> Result<Vec<String>, Error> {
        let mut warnings = Vec::from_iter(self.warning_of_separate(permit, operation).await?);
        warnings.extend(
            self.request
                .expected_count
                .filter(|_| !is_permanent(transition))
                .map(|_| UNUSED_COUNT.to_owned()),
        );
        warnings.extend(warnings::of_hold(&self.state.stale_read()?, operation)?);
        warnings.extend(self.warning_of_compromise(transition)?);
        if let Operation::RevokeSerial { serial, .. } = operation {
            warnings.push(format!(
                "no registered certificate has {serial}, so check the number: the revocation applies to that \
                 certificate when it is presented, and to every certificate below it, but not to other \
                 certificates for its key"
            ));
        }
        if let Some(authority) = denied {
            let reader = self.read(permit).await?;
            warnings.extend(overlaps::warnings(&reader, permit, authority)?);
            let replacement =
                plan::replacement(&reader, authority)?.filter(|_| transition == Transition::Delete);
            warnings.extend(replacement.map(|name| {
                format!("authority {name} has the same subject and key, so it takes over the certificates and their sessions")
            }));
        }
        Ok(warnings)
    }

    pub(crate) fn warning_of_compromise(&self, transition: Transition) -> Result<Option<String>, Error> {
        let is_compromise = transition == Transition::Revoke(RevocationReason::KeyCompromise);
        Ok((is_compromise && !query::has_key_index(&self.state.stale_read()?)?)
            .then(|| KEYS_NOT_INDEXED.to_owned()))
    }

    async fn execute_transition(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
        transition: Transition,
        options: &TransitionOptions,
    ) -> Result<TransitionOutcome, Error> {
        let (plan, selection) = self.plan_transition(permit, operation).await?;
        let plan = plan.confirmed(&selection, &options.previewed)?.replayed(options.original_time);
        let plan = plan.permanent(is_permanent(transition) && options.original_time.is_none());
        let retried = if options.dry_run || options.original_time.is_some() {
            None
        } else {
            self.retried(permit, operation).await?
        };
        let (retried, done) = match retried {
            Some((revision, result)) => {
                (Some(revision), result.map(|outcome| Executed { outcome, ..Executed::default() }))
            }
            None => (None, self.execute(permit, plan, options.dry_run).await),
        };
        let (done, repeat) = match done {
            Err(Error::Refused(refusal)) if is_repeat(&refusal) => {
                (self.repeated(permit, options.dry_run).await?, Some(refusal))
            }
            done => (done?, None),
        };
        let Executed { outcome, sessions, successors, warnings } = done;
        Ok(TransitionOutcome {
            revision: retried.unwrap_or(outcome.revision),
            credentials: outcome.changed + successors,
            unchanged: outcome.unchanged,
            sessions,
            warnings,
            repeat,
            selection,
            ..Default::default()
        })
    }

    /// Also returns a text that identifies the matches, if there can be several.
    async fn plan_transition(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
    ) -> Result<(Plan, String), Error> {
        match operation.clone() {
            Operation::Transition { selector, transition, comment }
                if selection::selects_several(&selector) =>
            {
                let reader = self.read(permit).await?;
                let actor = permit.caller().to_string();
                run_blocking(move || selection::plan(&reader, &actor, &selector, transition, &comment)).await
            }
            operation => Ok((Plan::of([operation]), String::new())),
        }
    }

    /// Returns the revision of the caller's earlier suspension, with the result of this one, if it only repeats that.
    /// Both come from one snapshot, because a concurrent reactivation would make the suspension necessary.
    async fn retried(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
    ) -> Result<Option<(Revision, Result<Outcome, Error>)>, Error> {
        let Operation::Transition { selector, transition: Transition::Suspend, .. } = operation else {
            return Ok(None);
        };
        let actor = permit.caller().to_string();
        // The first attempt must not wait for another read.
        if !selection::selects_several(selector)
            && retries::earlier_command(&self.state.stale_read()?, &actor, selector)?.is_none()
        {
            return Ok(None);
        }
        let mut rehearsal = self.rehearsal(permit).await?;
        let selector = selector.clone();
        let operation = operation.clone();
        run_blocking(move || {
            let Some(earlier) = retries::earlier_command(&rehearsal, &actor, &selector)? else {
                return Ok(None);
            };
            let result = rehearsal.perform(&operation);
            let adds_nothing = match &result {
                Ok(outcome) => outcome.changed == 0 && selection::selects_several(&selector),
                Err(error) => matches!(error, Error::Refused(refusal) if is_repeat(refusal)),
            };
            Ok(adds_nothing.then_some((earlier, result)))
        })
        .await
    }

    /// Makes sure that a selector which names an external authority reaches every certificate below it.
    /// Returns the authority if its own state changes.
    async fn prepare(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
    ) -> Result<Option<Authority>, Error> {
        let Operation::Transition { selector, .. } = operation else { return Ok(None) };
        let (Selector::Authority { tenant, name }
        | Selector::IssuedBefore { tenant, authority: Some(name), .. }) = selector
        else {
            return Ok(None);
        };
        let Some(authority) = self.external_authority(permit, tenant, name).await? else {
            return Ok(None);
        };
        if matches!(selector, Selector::IssuedBefore { .. }) {
            // The leader is doing the same, so a dry run changes nothing that would not change anyway.
            return self.cluster.link_tenant(tenant).await.map(|()| None);
        }
        Ok(Some(authority))
    }

    /// Rotates the ticket keys, so that TLS session tickets issued under a now denied authority cannot be
    /// decrypted. If this fails, the verdict after each resumed handshake still rejects them.
    async fn invalidate_tls_tickets(&self, permit: AuthorizationProof<'_>) {
        let rotated = async {
            let keys = fresh_ticket_keys(self.key_encryption_key.as_ref(), None)?;
            self.change(permit, Operation::RotateTicketKeys { keys, replaces: None }).await
        };
        if let Err(error) = rotated.await {
            warn!(%error, "failed to rotate the ticket keys after an authority was denied");
        }
    }
}

fn is_permanent(transition: Transition) -> bool {
    matches!(transition, Transition::Revoke(_) | Transition::Delete)
}

/// Whether an operation selects by a CA without changing the state of an authority.
fn concerns_issuer(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::RevokeSerial { .. }
            | Operation::Transition { selector: Selector::IssuedBefore { .. }, .. }
    )
}

/// Refuses the reason certificateHold, which X.509 lets a CA lift, whereas a revocation is permanent.
pub(crate) fn check_reason(transition: Transition) -> Result<(), Error> {
    if transition == Transition::Revoke(RevocationReason::CertificateHold) {
        let remedy = "a revocation is permanent; for a hold, use `suspend` (the state `suspended`), which `reactivate` lifts";
        return Err(Error::invalid("reason", RevocationReason::CertificateHold, remedy));
    }
    Ok(())
}

pub(crate) fn check_comment(comment: &str) -> Result<(), Error> {
    if comment.len() > COMMENT_BYTES_MAX {
        return Err(Error::invalid("comment", comment, format!("at most {COMMENT_BYTES_MAX} bytes")));
    }
    Ok(())
}
