//! Transitions of credentials, devices, authorities and tenants.

use std::collections::BTreeSet;

use revoq_credentials::login::IMPORT_REMOVAL_COMMENT;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::{
    Authority, AuthorityView, Change, Denial, Device, DeviceCredential, Feature, IllegalTransition,
    PathCertificate, Refusal, RevocationReason, Selector, State, Status, Tenant, TenantName, Transition,
};
use revoq_rows::ReadError;

use super::crls::sources;
use super::suspensions::Reached;
use super::{compromised, cutoffs, device_denials, exemptions};
use crate::admission::select::{SelectorMatches, select, select_range, selection_digest};
use crate::certificates::query::lineages;
use crate::cluster::apply::settings;
use crate::error::Error;
use crate::format::format_3;
use crate::formats::apply::format_2_links;
use crate::formats::format_4::missed_dates;
use crate::formats::format_4::rules::keep_rule;
use crate::lifecycle::authorities::subordinates;
use crate::lifecycle::bridges;
use crate::lifecycle::certificates::{ancestry, enrolment_tokens};
use crate::lifecycle::logins::jwt::identities;
use crate::lifecycle::logins::{jwt, passwords, tokens};
use crate::limits::COMMENT_BYTES_MAX;
use crate::recovery::apply::lost_certificates::pending;
use crate::revocation::suspension::SelectorRange;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult, RevisionTime, check_length};
use crate::{authorities, certificates, format, lifecycle, logins, policies, read, sso, tenants, webhooks};

pub(crate) fn change(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
    comment: &str,
) -> Result<OperationResult, Error> {
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    if transition == Transition::Delete && comment == IMPORT_REMOVAL_COMMENT {
        check_password_not_denied(transaction, selector)?;
    }
    let found = match select(transaction, selector) {
        Err(error @ Error::Refused(Refusal::Limit { .. })) => return Err(error),
        found => found,
    };
    let is_pending = note_pending(transaction, selector, transition)?;
    let (mut done, mut draft) = match resolve(transaction, selector, transition, found, is_pending)? {
        SelectorMatches::Tenant(tenant) => change_tenant(transaction, tenant, transition)?,
        SelectorMatches::Authority(authority) => change_authority(transaction, *authority, transition)?,
        SelectorMatches::Credentials { device: Some(device), credentials } => {
            change_device(transaction, *device, credentials, transition)?
        }
        SelectorMatches::Credentials { device: None, credentials } => {
            change_credentials(transaction, selector, credentials, transition)?
        }
    };
    // The event makes broker nodes forget that they have rejected a lost certificate.
    done.announce |= is_pending;
    note_unlisted(transaction, selector, transition)?;
    draft.detail = detail(transition, &done, comment);
    transaction.entries.push(draft);
    Ok(done)
}

/// Changes a part of a selection by label or time. The first part also covers what the index does not list.
pub(crate) fn change_range(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    range: &SelectorRange,
    transition: Transition,
    comment: &str,
) -> Result<OperationResult, Error> {
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    let found = select_range(transaction, selector, range)?;
    let (mut done, mut draft) = change_credentials(transaction, selector, found, transition)?;
    if range.is_first() {
        done.announce |= note_pending(transaction, selector, transition)?;
        note_unlisted(transaction, selector, transition)?;
    }
    draft.detail = detail(transition, &done, comment);
    transaction.entries.push(draft);
    Ok(done)
}

/// Returns whether a transition concerns certificates that have no row: lost ones, or those that a rule may register.
fn note_pending(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<bool, ReadError> {
    let at = RevisionTime { revision: transaction.revision, time: transaction.effective_time };
    let is_lost = pending::note(transaction, selector, transition, at, transaction.time)?;
    let Selector::IssuedBefore { tenant, authority, .. } = selector else { return Ok(is_lost) };
    let named = authority.as_ref().map(|name| authorities::query::authority(transaction, tenant, name));
    Ok(is_lost
        || (named.transpose()?.is_none_or(|found| found.is_some())
            && authorities::query::registers_on_first_use(transaction, tenant)?))
}

/// Applies a transition to what its selector concerns besides the credentials that it matches.
fn note_unlisted(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    enrolment_tokens::remove_selected(transaction, selector, transition)?;
    cutoffs::note(transaction, selector, transition)?;
    identities::record_without_issuer(transaction, selector, transition)?;
    missed_dates::note(transaction, selector, transition)
}

/// See [`IMPORT_REMOVAL_COMMENT`].
fn check_password_not_denied(transaction: &CommandTransaction<'_>, selector: &Selector) -> Result<(), Error> {
    if let Selector::Password { tenant, username } = selector
        && let Some(password) = logins::query::password(transaction, tenant, username)?
        && password.status.state.is_denied()
        && transaction.uses(Feature::DerivedDenials)?
    {
        let problem = format!("is {}, and deleting it would forget that", password.status.state);
        let remedy = "repeat the import with revoqctl 0.4.0 or later, which keeps the denial";
        return Err(Refusal::precondition(selector.to_string(), problem, remedy).into());
    }
    Ok(())
}

/// Completes the matches that a query has `found`. A transition can also reach lost certificates, if it `is_pending`,
/// and the successors that outlived a deleted authority.
fn resolve(
    transaction: &CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
    found: Result<SelectorMatches, Error>,
    is_pending: bool,
) -> Result<SelectorMatches, Error> {
    match selector {
        _ if !matches!(found, Err(Error::Refused(Refusal::NotFound { .. }))) => found,
        Selector::Label { .. } | Selector::IssuedBefore { .. } if is_pending => {
            Ok(SelectorMatches::Credentials { device: None, credentials: Vec::new() })
        }
        Selector::Authority { tenant, name } if transition != Transition::Delete => {
            let Some(deleted) = read::row(transaction, &authorities::keys::authority(tenant, name))? else {
                return found;
            };
            let exemption = lineages::exemption(transaction, tenant, &exemptions::subject(&deleted))?;
            exemption.map_or(found, |_| Ok(SelectorMatches::Authority(Box::new(deleted))))
        }
        _ => found,
    }
}

pub(crate) fn detail(transition: Transition, done: &OperationResult, comment: &str) -> String {
    let mut parts = vec![format!("{} changed, {} unchanged", done.changed, done.unchanged)];
    if let Transition::Revoke(reason) = transition {
        parts.push(format!("reason {reason}"));
    }
    if !comment.is_empty() {
        parts.push(format!("comment {comment}"));
    }
    parts.join("; ")
}

/// The status after a transition. A key may turn out to be compromised after it was revoked for another
/// reason. A superseded certificate can be revoked for any other reason, which reaches its successors.
pub(crate) fn next(
    transaction: &CommandTransaction<'_>,
    status: Status,
    transition: Transition,
) -> Result<Result<Status, IllegalTransition>, ReadError> {
    if let Transition::Revoke(reason) = transition
        && status.reason == Some(RevocationReason::Superseded)
        && reason != RevocationReason::Superseded
        && (format::derives_denials(transaction)?
            || (status.state == State::Revoked && transaction.uses(Feature::Renewal)?))
        && let Some(raised) = Status::from_parts(status.state, None, Some(reason))
    {
        return Ok(Ok(raised));
    }
    Ok(match status.escalate(transition) {
        Some(raised) if format_3::tracks_compromises(transaction)? => Ok(raised),
        _ => status.apply(transition),
    })
}

/// Like [`next`]. A certificate that awaits approval is stored as suspended, but can still be suspended, after which
/// it no longer awaits approval.
fn next_of_credential(
    transaction: &CommandTransaction<'_>,
    credential: &DeviceCredential,
    transition: Transition,
) -> Result<Result<Status, IllegalTransition>, ReadError> {
    if let (DeviceCredential::Certificate(certificate), Transition::Suspend) = (credential, transition)
        && certificates::query::awaits_approval(transaction, certificate)?
        && format::has_format_5(transaction)?
    {
        return Ok(Ok(certificate.status));
    }
    next(transaction, credential.status(), transition)
}

fn illegal(subject: &impl ToString, error: IllegalTransition) -> Refusal {
    Refusal::Illegal { subject: subject.to_string(), from: error.from, to: error.to }
}

fn draft(subject: String, before: State, after: State) -> AuditEntryDraft {
    AuditEntryDraft {
        subject,
        before: before.to_string(),
        after: after.to_string(),
        ..AuditEntryDraft::default()
    }
}

fn change_tenant(
    transaction: &mut CommandTransaction<'_>,
    mut tenant: Tenant,
    transition: Transition,
) -> Result<(OperationResult, AuditEntryDraft), Error> {
    let name = tenant.name.clone();
    let subject = format!("tenant {name}");
    let before = tenant.status.state;
    tenant.status = tenant.status.apply(transition).map_err(|error| illegal(&subject, error))?;
    let counts = tenants::query::tenant_counts(transaction, &name)?;
    if tenant.status.state == State::Deleted {
        if name == TenantName::default() {
            let remedy = "it cannot be deleted; suspend or revoke it";
            return Err(Refusal::precondition(subject, "always exists", remedy).into());
        }
        if counts.devices > 0 || counts.authorities > 0 {
            let problem = format!("has {} devices and {} authorities", counts.devices, counts.authorities);
            return Err(Refusal::precondition(subject, problem, "delete those first").into());
        }
        transaction.count(|counts| counts.tenants -= 1)?;
        settings::remove_all_of_tenant(transaction, &name)?;
        policies::apply::remove_all_of_tenant(transaction, &name)?;
        jwt::remove_all_of_tenant(transaction, &name)?;
        sources::remove_all_of_tenant(transaction, &name)?;
        bridges::remove_all_of_tenant(transaction, &name)?;
        webhooks::apply::remove_all_of_tenant(transaction, &name)?;
        sso::apply::remove_mappings(transaction, Some(&name))?;
        subordinates::remove_requests_of_tenant(transaction, &name)?;
        cutoffs::remove_all_of_tenant(transaction, &name)?;
    }
    transaction.put(tenants::keys::tenant(&name), &tenant);
    Reached::alone(&name, Selector::Tenant(name.clone())).changed(transaction, transition)?;
    let state = tenant.status.state;
    transaction.changes.push(Change::Tenant { name, state, created: tenant.created });
    Ok((
        OperationResult {
            changed: counts.certificates + counts.passwords,
            announce: true,
            ..OperationResult::default()
        },
        draft(subject, before, state),
    ))
}

fn change_authority(
    transaction: &mut CommandTransaction<'_>,
    mut authority: Authority,
    transition: Transition,
) -> Result<(OperationResult, AuditEntryDraft), Error> {
    let subject = exemptions::subject(&authority);
    let before = authority.status.state;
    let reaches_successors = exemptions::follow_authority(transaction, &authority, transition)?;
    let status = next(transaction, authority.status, transition)?;
    if status.is_ok() || reaches_successors {
        let Authority { tenant, name, .. } = &authority;
        let selector = Selector::Authority { tenant: tenant.clone(), name: name.clone() };
        Reached::alone(tenant, selector).changed(transaction, transition)?;
    }
    authority.status = match status {
        Ok(status) => status,
        Err(_) if reaches_successors => {
            return Ok((
                OperationResult { announce: true, ..OperationResult::default() },
                draft(subject, before, before),
            ));
        }
        Err(error) => return Err(illegal(&subject, error).into()),
    };
    let state = authority.status.state;
    if format_3::has_authority_paths(transaction)? && before != State::Deleted {
        authority.changed = Some(transaction.revision);
        check_stays_denied(transaction, &subject, &authority)?;
    }
    if compromised::is_compromised(authority.status, true) {
        compromised::record_key(transaction, &authority.tenant, &authority.der)?;
    }
    let below = authorities::query::authority_count(transaction, &authority.tenant, &authority.name)?;
    if state == State::Deleted && before != State::Deleted {
        keep_rule(transaction, &authority, authority.first_use.as_ref())?;
        authority.sealed_key = None;
        transaction.delete(authorities::keys::authority_fingerprint(&authority.fingerprint));
        transaction.count(|counts| counts.authorities -= 1)?;
        transaction.count_tenant(&authority.tenant, |counts| counts.authorities -= 1)?;
    }
    transaction.put(authorities::keys::authority(&authority.tenant, &authority.name), &authority);
    transaction.changes.push(Change::Authority(AuthorityView::from(&authority)));
    format_2_links::update_linked_denials(transaction, &authority)?;
    Ok((
        OperationResult { changed: below, announce: true, ..OperationResult::default() },
        draft(subject, before, state),
    ))
}

/// Refuses to delete a revoked authority if another authority with the same name and key would replace it,
/// because the revoked authority's certificates would then be accepted again. The deletion is allowed if the
/// authority was revoked as superseded.
fn check_stays_denied(
    transaction: &CommandTransaction<'_>,
    subject: &str,
    authority: &Authority,
) -> Result<(), Error> {
    let Status { state, reason, .. } = authority.status;
    if state != State::Deleted || reason.is_none_or(|reason| reason == RevocationReason::Superseded) {
        return Ok(());
    }
    let Some(deleted) = PathCertificate::new(&authority.der) else { return Ok(()) };
    let is_renewal = |other: &Authority| {
        other.status.state != State::Revoked
            && PathCertificate::new(&other.der).is_some_and(|other| other.has_subject_of(&deleted))
    };
    match authorities::query::list_authorities(transaction, &authority.tenant)?.into_iter().find(is_renewal) {
        Some(Authority { name, .. }) => {
            let problem = format!("is revoked, and authority {name} has its name and key");
            let remedy = format!("deleting it would undo the revocation, so revoke or delete {name} first");
            Err(Refusal::precondition(subject, problem, remedy).into())
        }
        None => Ok(()),
    }
}

/// Applies a transition to a device. Its credentials keep their own states, so that a reactivation restores
/// them. Only deleting the device deletes them.
fn change_device(
    transaction: &mut CommandTransaction<'_>,
    mut device: Device,
    credentials: Vec<DeviceCredential>,
    transition: Transition,
) -> Result<(OperationResult, AuditEntryDraft), Error> {
    let subject = format!("device {}/{}", device.tenant, device.name);
    let before = device.status;
    device.status = next(transaction, before, transition)?.map_err(|error| illegal(&subject, error))?;
    let selector = Selector::Device { tenant: device.tenant.clone(), name: device.name.clone() };
    Reached::alone(&device.tenant, selector).changed(transaction, transition)?;
    let mut done = OperationResult { announce: true, ..OperationResult::default() };
    let state = device.status.state;
    if state != State::Deleted {
        transaction.put(tenants::keys::device(&device.tenant, &device.name), &device);
    }
    for credential in credentials {
        let changed = if state == State::Deleted {
            delete(transaction, credential, before)?
        } else {
            deny(transaction, &credential, device.status)?
        };
        if changed { done.changed += 1 } else { done.unchanged += 1 }
    }
    if state == State::Deleted {
        remove_device(transaction, &device)?;
    }
    device_denials::set(transaction, &device.tenant, &device.name, device.status)?;
    Ok((done, draft(subject, before.state, state)))
}

/// Updates the denied set from the statuses of a credential and its device.
pub(super) fn deny(
    transaction: &mut CommandTransaction<'_>,
    credential: &DeviceCredential,
    device: Status,
) -> Result<bool, ReadError> {
    match credential {
        DeviceCredential::Certificate(certificate) => {
            lifecycle::certificates::deny(transaction, certificate, device)
        }
        DeviceCredential::Password(password) => passwords::deny(transaction, password, device),
        DeviceCredential::Token(token) => tokens::deny(transaction, token, device),
        DeviceCredential::Jwt(identity) => identities::deny(transaction, identity, device),
    }
}

/// Sets a credential's status. `device` is the status of its device.
fn set_status(
    transaction: &mut CommandTransaction<'_>,
    credential: DeviceCredential,
    status: Status,
    device: Status,
) -> Result<(), ReadError> {
    debug_assert!(
        credential.status().state < State::Revoked || status.state >= State::Revoked,
        "no transition undoes a revocation"
    );
    match credential {
        DeviceCredential::Certificate(certificate) => {
            lifecycle::certificates::set_status(transaction, *certificate, status, device)
        }
        DeviceCredential::Password(password) => passwords::set_status(transaction, *password, status, device),
        DeviceCredential::Token(token) => tokens::set_status(transaction, *token, status, device),
        DeviceCredential::Jwt(identity) => identities::set_status(transaction, *identity, status, device),
    }
}

fn delete(
    transaction: &mut CommandTransaction<'_>,
    credential: DeviceCredential,
    device: Status,
) -> Result<bool, Error> {
    let Ok(status) = credential.status().apply(Transition::Delete) else { return Ok(false) };
    Reached { tenant: credential.tenant(), target: (&credential).into(), is_one_of_several: false }
        .changed(transaction, Transition::Delete)?;
    set_status(transaction, credential, status, device)?;
    Ok(true)
}

/// Applies a transition to each credential for which it is legal. An illegal transition is refused if a
/// single credential is selected, and counted as unchanged otherwise.
fn change_credentials(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    found: Vec<DeviceCredential>,
    transition: Transition,
) -> Result<(OperationResult, AuditEntryDraft), Error> {
    if selector.tenant().is_some() {
        transaction.check_condition(|| selection_digest(&found))?;
    }
    let several =
        found.len() > 1 || matches!(selector, Selector::Label { .. } | Selector::IssuedBefore { .. });
    let mut done = OperationResult::default();
    let mut draft = AuditEntryDraft { subject: selector.to_string(), ..AuditEntryDraft::default() };
    let first_change = transaction.changes.len();
    for credential in found {
        draft.target = (!several).then(|| AuditTarget::device(credential.tenant(), credential.device()));
        let reached =
            Reached { tenant: credential.tenant(), target: (&credential).into(), is_one_of_several: several };
        // A label selects the successors themselves.
        if let DeviceCredential::Certificate(certificate) = &credential
            && !matches!((selector, transition), (Selector::Label { .. }, Transition::Suspend))
            && let Some(is_changed) = ancestry::change_hold(transaction, certificate, transition)?
        {
            match is_changed {
                true => reached.changed(transaction, transition)?,
                false => reached.unchanged(transaction, transition)?,
            }
            done.changed += u64::from(is_changed);
            done.unchanged += u64::from(!is_changed);
            if !several {
                draft.subject = audit_subject(selector, &credential);
            }
            continue;
        }
        match next_of_credential(transaction, &credential, transition)? {
            Err(error) if !several => {
                return Err(illegal(&short_name(&credential), error).into());
            }
            Err(_) => {
                reached.unchanged(transaction, transition)?;
                done.unchanged += 1;
            }
            Ok(_)
                if transition == Transition::Reactivate
                    && stays_suspended(transaction, selector, &credential)? =>
            {
                done.unchanged += 1;
            }
            Ok(status) => {
                if !several {
                    draft.before = credential.status().state.to_string();
                    draft.after = status.state.to_string();
                    draft.subject = audit_subject(selector, &credential);
                }
                match transition {
                    Transition::Suspend => reached.suspended(transaction, status == credential.status())?,
                    _ => reached.changed(transaction, transition)?,
                }
                let device =
                    tenants::query::device_status(transaction, credential.tenant(), credential.device())?;
                set_status(transaction, credential, status, device)?;
                done.changed += 1;
            }
        }
    }
    done.changed = done.changed.max(count_affected(&transaction.changes[first_change..]));
    done.announce = done.changed > 0;
    Ok((done, draft))
}

/// An approval by time does not reach a certificate that was presented after that time.
fn stays_suspended(
    transaction: &CommandTransaction<'_>,
    selector: &Selector,
    credential: &DeviceCredential,
) -> Result<bool, ReadError> {
    if let (Selector::IssuedBefore { time, .. }, DeviceCredential::Certificate(certificate)) =
        (selector, credential)
        && certificate.issued >= *time
        && certificates::query::awaits_approval(transaction, certificate)?
    {
        return Ok(true);
    }
    certificates::query::stays_suspended(transaction, credential)
}

/// The number of credentials, successors included, whose denial these changes concern.
fn count_affected(changes: &[Change]) -> u64 {
    let fingerprints = changes.iter().filter_map(|change| match change {
        Change::Denied(Denial { fingerprint, .. }) | Change::Allowed(fingerprint) => Some(fingerprint),
        _ => None,
    });
    fingerprints.collect::<BTreeSet<_>>().len() as u64
}

/// Names a credential without its device.
fn short_name(credential: &DeviceCredential) -> String {
    match credential {
        DeviceCredential::Certificate(certificate) => format!("certificate {}", certificate.id),
        DeviceCredential::Password(password) => format!("password {}/{}", password.tenant, password.username),
        DeviceCredential::Token(token) => format!("token {}", token.id()),
        DeviceCredential::Jwt(_) => credential.to_string(),
    }
}

/// The audit subject for a single credential: its own name and its device, however it was selected.
fn audit_subject(selector: &Selector, credential: &DeviceCredential) -> String {
    match selector {
        Selector::Id(_) | Selector::Password { .. } | Selector::Token(_) => credential.to_string(),
        other => format!("{credential}, selected as {other}"),
    }
}

/// Removes a device whose certificates are deleted.
pub(crate) fn remove_device(
    transaction: &mut CommandTransaction<'_>,
    device: &Device,
) -> Result<(), ReadError> {
    let Device { tenant, name, labels, .. } = device;
    policies::apply::detach_all_from_device(transaction, tenant, name)?;
    enrolment_tokens::remove(transaction, tenant, name)?;
    transaction.delete(tenants::keys::device(tenant, name));
    for (key, value) in labels {
        transaction.delete(tenants::keys::label(tenant, key, value, name));
    }
    transaction.count(|counts| counts.devices -= 1)?;
    transaction.count_tenant(tenant, |counts| counts.devices -= 1)
}
