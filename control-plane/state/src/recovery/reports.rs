//! Repeats the denials that a broker node's view has and the state lacks.
//!
//! A view holds effects, not commands. Where it does not show why a credential is denied, the denial becomes
//! the credential's own.

use std::collections::HashSet;

use revoq_credentials::lineage::{Exemption, LineageChange};
use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Change, Denial, DeviceCredential, DeviceDenial, Event, Feature,
    IssuerHold, Labels, Millis, RevocationReason, RevokedSerial, Selector, State, Status, Tenant, TenantName,
    Transition,
};
use revoq_rows::{ReadError, Reader};

use super::command::RecoveryStep;
use super::{epoch, query};
use crate::certificates::query::lineages;
use crate::command::Operation;
use crate::keys::table;
use crate::logins::JwtStep;
use crate::logins::query::jwt;
use crate::revocation::query::{crls, suspensions};
use crate::revocation::suspension::{Suspension, SuspensionTarget};
use crate::{authorities, format, read, revocation, tenants};

/// The comment of repeated denials in the audit log.
const COMMENT: &str = "lost in a recovery";

/// The most operations that one denial takes: two, and one that a concurrent report has made unnecessary.
pub const STEPS_PER_DENIAL_MAX: usize = 3;

/// The tenants that predate the current epoch. If a view of the lost history lacks one, it was deleted.
pub fn kept_tenants(reader: &dyn Reader) -> Result<Vec<TenantName>, ReadError> {
    let began = query::gaps(reader)?.pop().map_or(Millis(0), |gap| gap.resumed().max(gap.from.plus(1)));
    let mut tenants: Vec<Tenant> = read::rows(reader, table(tenants::keys::TENANTS), usize::MAX)?;
    tenants.retain(|tenant| tenant.created < began && tenant.status.state < State::Revoked);
    Ok(tenants.into_iter().map(|tenant| tenant.name).collect())
}

/// The next operation that puts one of [`View::denials`](revoq_credentials::View::denials) in force, or `None` if it is.
pub fn repeat_denial(reader: &dyn Reader, change: &Change) -> Result<Option<Operation>, ReadError> {
    Ok(match change {
        Change::Tenant { name, state, .. } => tenants::query::tenant(reader, name)?.and_then(|tenant| {
            // A tenant can be deleted only once it is empty.
            let state = if *state == State::Deleted { State::Suspended } else { *state };
            change_state(Selector::Tenant(tenant.name), tenant.status, state, None)
        }),
        Change::Authority(lost) => of_authority(reader, lost)?,
        Change::Lineage(LineageChange::Exemption(tenant, subject, lost)) => {
            of_exemption(reader, tenant, subject, *lost)?
        }
        Change::Device(DeviceDenial { tenant, name, status, .. }) => {
            let own = tenants::query::device(reader, tenant, name)?;
            let tenant = tenant.clone();
            let name = name.clone();
            match own {
                Some(own) => {
                    change_state(Selector::Device { tenant, name }, own.status, status.state, status.reason)
                }
                None => Some(Operation::CreateDevice { tenant, name, labels: Labels::new() }),
            }
        }
        Change::SerialRevoked(lost) => {
            read::row::<RevokedSerial>(reader, &revocation::keys::revoked_serial(lost))?
                .is_none_or(|own| own.reason == RevocationReason::Superseded && lost.reason != own.reason)
                .then(|| Operation::RevokeSerial { serial: lost.clone(), comment: COMMENT.to_owned() })
        }
        Change::IssuerHold(hold) => of_hold(reader, hold)?,
        Change::Intermediate(lost) => (tenants::query::tenant(reader, &lost.tenant)?.is_some()
            && crls::is_unannounced(reader, &lost.tenant, &lost.der)?)
        .then(|| RecoveryStep::Announce(lost.clone()).into()),
        Change::Denied(denial) => {
            of_fingerprint(reader, denial, revocation::query::denied(reader, &denial.fingerprint)?)?
        }
        _ => None,
    })
}

/// A lost external authority may have denied certificates that were registered before it was trusted. Its
/// operation is refused, which tells the operator.
fn of_authority(reader: &dyn Reader, lost: &AuthorityView) -> Result<Option<Operation>, ReadError> {
    let own = match read::row::<Authority>(reader, &authorities::keys::authority(&lost.tenant, &lost.name))? {
        Some(own) if own.fingerprint == lost.fingerprint => own.status,
        None if !lost.signs && tenants::query::tenant(reader, &lost.tenant)?.is_some() => Status::ACTIVE,
        _ => return Ok(None),
    };
    let selector = Selector::Authority { tenant: lost.tenant.clone(), name: lost.name.clone() };
    Ok(change_state(selector, own, lost.state, None))
}

/// A view lacks the reason of an authority's revocation, but shows whether it spares successors.
fn of_exemption(
    reader: &dyn Reader,
    tenant: &TenantName,
    subject: &str,
    lost: Option<Exemption>,
) -> Result<Option<Operation>, ReadError> {
    let Some(name) = authority_in(subject) else { return Ok(None) };
    let Some(authority) = authorities::query::authority(reader, tenant, &name)? else { return Ok(None) };
    // A view from before the migration has no exemptions.
    let migrated = format::in_use_since(reader, Feature::DerivedDenials)?;
    let has_exemptions = migrated.map_or(Ok(false), |revision| epoch::is_earlier(reader, revision))?;
    let transition = match (lost, lineages::exemption(reader, tenant, subject)?) {
        (Some(_), _) if authority.status.state < State::Revoked => {
            Transition::Revoke(RevocationReason::Superseded)
        }
        (Some(lost), Some(own)) if lost.state > own.state => Transition::Suspend,
        (None, Some(_)) if has_exemptions => Transition::Revoke(RevocationReason::Unspecified),
        _ => return Ok(None),
    };
    let selector = Selector::Authority { tenant: tenant.clone(), name };
    Ok(Some(Operation::Transition { selector, transition, comment: COMMENT.to_owned() }))
}

fn authority_in(subject: &str) -> Option<AuthorityName> {
    subject.strip_prefix("authority ")?.split_once('/')?.1.parse().ok()
}

/// If the source itself was lost, the operation is refused, which tells the operator.
fn of_hold(reader: &dyn Reader, lost: &IssuerHold) -> Result<Option<Operation>, ReadError> {
    let own = crls::source(reader, &lost.tenant, &lost.source)?.and_then(|source| source.holds().next());
    let is_held = own.is_some_and(|own| own.lockout.is_some() || lost.serials.is_subset(&own.serials));
    Ok((!is_held).then(|| RecoveryStep::AwaitCrl(lost.tenant.clone(), lost.source.clone()).into()))
}

/// `own` is the denial that counts as being in force.
fn of_fingerprint(
    reader: &dyn Reader,
    lost: &Denial,
    own: Option<Denial>,
) -> Result<Option<Operation>, ReadError> {
    let Denial { fingerprint, state, reason, not_after } = *lost;
    if own == Some(*lost) || not_after < revocation::query::horizon(reader)? {
        return Ok(None);
    }
    let is_as_severe = own.is_some_and(|own| own.state >= state);
    let Some(credential) = revocation::query::credential_by_fingerprint(reader, &fingerprint)? else {
        return if is_as_severe { Ok(None) } else { without_row(reader, lost) };
    };
    let status = credential.status();
    let selector = match credential {
        DeviceCredential::Certificate(certificate) => Selector::Id(certificate.id),
        DeviceCredential::Token(token) => Selector::Token(token.id()),
        DeviceCredential::Password(password) => {
            let selector = Selector::Password { tenant: password.tenant, username: password.username };
            if not_after != Millis(u64::MAX) {
                // The password was replaced or deleted, so no reactivation may bring it back.
                return Ok(change_state(selector, status, State::Deleted, reason));
            }
            selector
        }
        DeviceCredential::Jwt(_) => return Ok((!is_as_severe).then(|| RecoveryStep::Deny(*lost).into())),
    };
    Ok(change_state(selector, status, state, reason).filter(|_| !is_as_severe || reason.is_some()))
}

fn without_row(reader: &dyn Reader, lost: &Denial) -> Result<Option<Operation>, ReadError> {
    for issuer in jwt::all_issuers(reader)? {
        let step = if issuer.fingerprint() == lost.fingerprint {
            next_transition(issuer.status, lost.state, lost.reason)
                .map(|transition| JwtStep::Transition { transition, comment: COMMENT.to_owned() })
        } else {
            let key = issuer.keys.iter().find(|key| issuer.key_fingerprint(key) == lost.fingerprint);
            key.map(|key| JwtStep::RemoveKey { thumbprint: key.thumbprint() })
        };
        if let Some(step) = step {
            return Ok(Some(step.on(&issuer.tenant, &issuer.name)));
        }
    }
    Ok(Some(RecoveryStep::Deny(*lost).into()))
}

fn change_state(
    selector: Selector,
    own: Status,
    state: State,
    reason: Option<RevocationReason>,
) -> Option<Operation> {
    let transition = next_transition(own, state, reason)?;
    Some(Operation::Transition { selector, transition, comment: COMMENT.to_owned() })
}

/// The next transition from `own` towards a denied state. A revocation precedes a deletion, to keep its reason.
fn next_transition(own: Status, state: State, reason: Option<RevocationReason>) -> Option<Transition> {
    let revoke = Transition::Revoke(reason.unwrap_or_default());
    let is_superseded = (own.state, own.reason) == (State::Revoked, Some(RevocationReason::Superseded));
    let takes_reason = own.state < State::Revoked || is_superseded || own.escalate(revoke).is_some();
    match state {
        State::Inactive | State::Active => None,
        State::Revoked | State::Deleted if reason.is_some() && reason != own.reason && takes_reason => {
            Some(revoke)
        }
        _ if own.state >= state => None,
        State::Suspended => Some(Transition::Suspend),
        State::Revoked => Some(revoke),
        State::Deleted => Some(Transition::Delete),
    }
}

/// The changes that precede a late report. The report must not undo the reactivation of what it reports, but the
/// end of an unrelated suspension must not lift it.
#[derive(Debug, Default)]
pub struct ChangesSinceRecovery {
    /// Objects whose latest denial neither survived the recovery nor came from a report.
    newly_denied: HashSet<Selector>,
    reactivated: HashSet<Selector>,
    /// These names may belong to new devices.
    deleted_devices: HashSet<Selector>,
}

impl ChangesSinceRecovery {
    /// Whether a reported denial can need an operation, whatever the changes are.
    pub fn may_repeat(reader: &dyn Reader, change: &Change) -> Result<bool, ReadError> {
        Ok(hidden_suspension(reader, change)?.is_some()
            || undoable_suspension(reader, change)?.is_some()
            || repeat_denial(reader, change)?.is_some())
    }

    /// Records an event of the new epoch.
    pub fn record(&mut self, event: &Event, is_by_broker_node: bool) {
        let is_report = is_by_broker_node && matches!(event.action.as_str(), "suspend" | "recovery.deny");
        for (object, state) in event.changes.iter().filter_map(state_of) {
            match (&object, event.action.as_str()) {
                _ if state.is_denied() && is_report => _ = self.newly_denied.remove(&object),
                _ if state.is_denied() => _ = self.newly_denied.insert(object),
                (Selector::Device { .. }, "delete") => _ = self.deleted_devices.insert(object),
                (Selector::Fingerprint(_), _) | (_, "reactivate") if !self.newly_denied.contains(&object) => {
                    self.reactivated.insert(object);
                }
                _ => {}
            }
        }
    }

    /// Like [`repeat_denial`], but allows for the changes. No reactivation lifts a revocation or deletion.
    pub fn repeat(&self, reader: &dyn Reader, change: &Change) -> Result<Option<Operation>, ReadError> {
        let Some((object, state)) = state_of(change) else { return repeat_denial(reader, change) };
        if self.deleted_devices.contains(&object)
            || (state == State::Suspended && self.reactivated.contains(&object))
        {
            return Ok(None);
        }
        if self.newly_denied.contains(&object)
            && let Some(lost) = hidden_suspension(reader, change)?
        {
            return of_fingerprint(reader, &lost, None);
        }
        if self.newly_denied.contains(&object)
            && let Some(selector) = undoable_suspension(reader, change)?
        {
            // This is refused as a repeat, after which no undo lifts the suspension.
            let comment = COMMENT.to_owned();
            return Ok(Some(Operation::Transition { selector, transition: Transition::Suspend, comment }));
        }
        repeat_denial(reader, change)
    }
}

/// The reported suspension of a credential that is suspended only through something else, such as its device.
fn hidden_suspension(reader: &dyn Reader, change: &Change) -> Result<Option<Denial>, ReadError> {
    let Change::Denied(lost @ Denial { fingerprint, state: State::Suspended, .. }) = change else {
        return Ok(None);
    };
    let is_hidden = revocation::query::denied(reader, fingerprint)?
        .is_some_and(|own| own.state == State::Suspended)
        && revocation::query::credential_by_fingerprint(reader, fingerprint)?
            .is_some_and(|own| !own.status().state.is_denied());
    Ok(is_hidden.then_some(*lost))
}

/// The object of a reported suspension, if it is suspended by a change that can be undone.
fn undoable_suspension(reader: &dyn Reader, change: &Change) -> Result<Option<Selector>, ReadError> {
    let Some((selector, State::Suspended)) = state_of(change) else { return Ok(None) };
    let found = match selector {
        Selector::Fingerprint(of) => revocation::query::credential_by_fingerprint(reader, &of)?
            .filter(|credential| credential.status().state == State::Suspended)
            .map(|credential| (credential.tenant().clone(), SuspensionTarget::from(&credential))),
        Selector::Device { ref tenant, .. } | Selector::Tenant(ref tenant) => {
            Some((tenant.clone(), SuspensionTarget::Selected(selector)))
        }
        _ => None,
    };
    let Some((tenant, target)) = found else { return Ok(None) };
    Ok(match suspensions::suspension(reader, &tenant, &target)? {
        Some(Suspension { target: SuspensionTarget::Selected(selector), is_repeated: false, .. }) => {
            Some(selector)
        }
        _ => None,
    })
}

fn state_of(change: &Change) -> Option<(Selector, State)> {
    Some(match change {
        Change::Denied(denial) => (Selector::Fingerprint(denial.fingerprint), denial.state),
        Change::Device(of) => {
            (Selector::Device { tenant: of.tenant.clone(), name: of.name.clone() }, of.status.state)
        }
        Change::Lineage(LineageChange::Exemption(tenant, subject, Some(exemption))) => {
            (Selector::Authority { tenant: tenant.clone(), name: authority_in(subject)? }, exemption.state)
        }
        Change::Allowed(fingerprint) => (Selector::Fingerprint(*fingerprint), State::Active),
        Change::Tenant { name, state, .. } => (Selector::Tenant(name.clone()), *state),
        Change::Authority(of) => {
            (Selector::Authority { tenant: of.tenant.clone(), name: of.name.clone() }, of.state)
        }
        _ => return None,
    })
}
