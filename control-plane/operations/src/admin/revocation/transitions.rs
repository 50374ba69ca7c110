//! State transitions.

use async_recursion::async_recursion as boxed;
use revoq_api::{ApiError, AuthenticatedCaller};
use revoq_credentials::limits::COMMENT_BYTES_MAX;
use revoq_credentials::{
    Authority, Change, Event, Outcome, Refusal, Revision, Selector, Serial, State, Transition,
};
use revoq_pki::fresh_ticket_keys;
use revoq_proto::convert::transition;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_state::{Operation, plan};
use tracing::warn;

use super::{first_use, successors};
use crate::access::AuthorizationProof;
use crate::admin::authorities::overlaps;
use crate::admin::certificates::serials::parse_selector;
use crate::admin::cluster::warnings;
use crate::admin::{AdminOperations, RequestedSelector};

/// Why a transition is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransitionMode {
    Commit,
    DryRun,
    /// It repeats a transition that a recovery lost, so `revocation_threshold` does not apply.
    Replay,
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
}

impl AdminOperations {
    pub(crate) async fn transition(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TransitionRequest,
    ) -> Result<v1::TransitionResponse, ApiError> {
        let selector = parse_selector(request.selector.unwrap_or_default())?;
        let transition = transition(request.transition, request.reason)?;
        let mode = if request.dry_run { TransitionMode::DryRun } else { TransitionMode::Commit };
        let done = self.apply_transition(caller, selector, transition, request.comment, mode).await?;
        let response = v1::TransitionResponse {
            revision: done.revision.0,
            credentials: done.credentials,
            unchanged: done.unchanged,
            sessions: done.sessions,
            serial: done.serial.map_or_default(|serial| serial.as_bytes().to_vec().into()),
            warnings: done.warnings,
        };
        match done.repeat {
            None => Ok(response),
            Some(refusal) => Err(ApiError::from(Error::Refused(refusal)).with_unchanged(&response)),
        }
    }

    /// Changes the state of whatever a selector names; `comment` is for the audit log.
    pub(crate) async fn apply_transition(
        &self,
        caller: &AuthenticatedCaller,
        requested: RequestedSelector,
        transition: Transition,
        comment: String,
        mode: TransitionMode,
    ) -> Result<TransitionOutcome, Error> {
        let dry_run = mode == TransitionMode::DryRun;
        let permit = self.access.permit_transition(caller, &requested.selector)?;
        check_comment(&comment)?;
        let is_deletion = transition == Transition::Delete && !dry_run;
        let (serial, done) = match self.operation(permit, requested, transition, comment, dry_run).await {
            Ok((serial, operation)) => {
                (serial, Box::pin(self.change_with_successors(permit, operation, mode)).await)
            }
            Err(error) => (None, Err(error)),
        };
        let mut done = self.or_nothing_to_delete(permit, is_deletion, done).await?;
        done.warnings.extend(warnings::of_transition(transition));
        Ok(TransitionOutcome { serial, ..done })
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

    /// Changes a state, and accounts for the successors that inherit it from a predecessor's authority path.
    async fn change_with_successors(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
        mode: TransitionMode,
    ) -> Result<TransitionOutcome, Error> {
        let dry_run = mode == TransitionMode::DryRun;
        let concerns_ca = matches!(
            operation,
            Operation::Transition { selector: Selector::Authority { .. }, .. }
                | Operation::RevokeSerial { .. }
        );
        let before =
            if concerns_ca && dry_run { self.read(permit).await? } else { self.state.stale_read()? };
        let separate = self.warning_of_separate(permit, &operation).await?;
        let mut done = self.change_state(permit, operation.clone(), mode).await?;
        done.warnings.extend(separate);
        if !dry_run && done.repeat.is_some() {
            done.revision = self.store_unchanged_outcome(permit).await?.unwrap_or(done.revision);
        }
        done.warnings.extend(warnings::of_future_date(&before, &operation, self.now())?);
        done.warnings.extend(first_use::warning(&before, &operation)?);
        done.warnings.extend(
            warnings::of_empty_selection(&operation).filter(|_| done.credentials + done.unchanged == 0),
        );
        if concerns_ca {
            let event = self.dry_run_operation(&before, permit, operation)?.event;
            let mut cut = Vec::new();
            let count = successors::count(&before, event.as_ref(), &mut cut)?;
            done.credentials += count;
            done.warnings.extend(successors::warning(count).filter(|_| !cut.is_empty()));
        }
        Ok(done)
    }

    #[boxed]
    async fn change_state<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        operation: Operation,
        mode: TransitionMode,
    ) -> Result<TransitionOutcome, Error> {
        let dry_run = mode == TransitionMode::DryRun;
        let is_denial =
            !matches!(operation, Operation::Transition { transition: Transition::Reactivate, .. });
        let denied = self.prepare(permit, &operation).await?.filter(|_| is_denial);
        let mut warnings = Vec::new();
        if mode != TransitionMode::Replay {
            warnings.extend(self.check_transition_threshold(permit, &operation, dry_run).await?);
        }
        warnings.extend(warnings::of_hold(&self.state.stale_read()?, &operation)?);
        if let Operation::RevokeSerial { serial, .. } = &operation {
            warnings.push(format!(
                "no registered certificate has {serial}, so check the number: the revocation applies to that \
                 certificate when it is presented, and to every certificate below it, but not to other \
                 certificates for its key"
            ));
        }
        let mut replacement = None;
        if let Some(authority) = &denied {
            let reader = self.read(permit).await?;
            warnings.extend(overlaps::warnings(&reader, permit, authority)?);
            if matches!(operation, Operation::Transition { transition: Transition::Delete, .. }) {
                replacement = plan::replacement(&reader, authority)?;
            }
        }
        warnings.extend(replacement.iter().map(|name| {
            format!("authority {name} has the same subject and key, so it takes over the certificates and their sessions")
        }));
        let precautions =
            if is_denial { self.precautions_warning(permit, &operation, dry_run).await? } else { None };
        let done = if dry_run {
            self.dry_run_transition(permit, operation.clone(), replacement.is_some(), &mut warnings).await
        } else {
            self.commit_transition(permit, operation.clone(), is_denial).await
        };
        let done = self.or_in_ranges(permit, operation, dry_run, done, &mut warnings).await;
        let done = match (self.or_repeat(permit, dry_run, done).await, precautions) {
            (Err(error @ Error::Refused(_)), Some(precautions)) => {
                return Err(Error::Precondition(format!("{error}. However, {precautions}")));
            }
            (done, precautions) => {
                warnings.extend(precautions);
                done?
            }
        };
        // Done afterwards, so that it does not delay the change.
        if let Some(authority) = denied {
            let reader = self.state.stale_read()?;
            warnings
                .extend(run_blocking(move || Ok(warnings::of_unknown_issuers(&reader, &authority)?)).await?);
        }
        Ok(TransitionOutcome { warnings, ..done })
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

    async fn commit_transition(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
        is_denial: bool,
    ) -> Result<TransitionOutcome, Error> {
        let is_authority =
            matches!(operation, Operation::Transition { selector: Selector::Authority { .. }, .. });
        let Outcome { revision, changed: credentials, unchanged, .. } =
            self.change_idempotently(permit, operation).await?;
        if is_authority && is_denial {
            self.invalidate_tls_tickets(permit).await;
        }
        Ok(TransitionOutcome { revision, credentials, unchanged, ..Default::default() })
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

    /// The deletion of an authority that `is_replaced` cuts no session.
    async fn dry_run_transition(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
        is_replaced: bool,
        warnings: &mut Vec<String>,
    ) -> Result<TransitionOutcome, Error> {
        let reader = self.read(permit).await?;
        let dry_run_result = self.dry_run_operation(&reader, permit, operation)?;
        let mut filters = dry_run_result.event.as_ref().map_or_default(denied_session_filters);
        filters.retain(|(filter, _)| !(is_replaced && matches!(filter, SessionFilter::Authority(..))));
        successors::count(&reader, dry_run_result.event.as_ref(), &mut filters)?;
        drop(reader);
        let outcome = dry_run_result.result?;
        let sessions = self.count_for_dry_run(permit, filters, warnings).await;
        Ok(TransitionOutcome {
            credentials: outcome.changed,
            unchanged: outcome.unchanged,
            sessions,
            ..Default::default()
        })
    }
}

pub(crate) fn check_comment(comment: &str) -> Result<(), Error> {
    if comment.len() > COMMENT_BYTES_MAX {
        return Err(Error::invalid("comment", comment, format!("at most {COMMENT_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Returns filters for the sessions that an event cuts, each with whether offline sessions are discarded too.
pub(crate) fn denied_session_filters(event: &Event) -> Vec<(SessionFilter, bool)> {
    let mut ended = Vec::new();
    let mut cut = Vec::new();
    let mut filters = Vec::new();
    for change in &event.changes {
        match change {
            Change::Denied(denial) => {
                let discards = denial.state.ends_sessions(denial.reason);
                if discards { &mut ended } else { &mut cut }.push(denial.fingerprint);
            }
            Change::Tenant { name, state, .. } if state.is_denied() => {
                filters.push((SessionFilter::Tenant(name.clone()), state.ends_sessions(None)));
            }
            Change::Authority(authority) if authority.state.is_denied() => {
                let filter = SessionFilter::Authority(authority.tenant.clone(), authority.name.clone());
                filters.push((filter, authority.state.ends_sessions(None)));
            }
            Change::SerialRevoked(serial) => {
                filters.push((
                    SessionFilter::Serial(serial.clone()),
                    State::Revoked.ends_sessions(Some(serial.reason)),
                ));
            }
            _ => {}
        }
    }
    for (credentials, discards) in [(ended, true), (cut, false)] {
        if !credentials.is_empty() {
            filters.push((SessionFilter::Credentials(credentials), discards));
        }
    }
    filters
}
