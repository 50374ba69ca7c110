//! Writes the JWT identities of devices.

use revoq_credentials::login::jwt::{JwtIdentity, JwtIssuer};
use revoq_credentials::{
    DeviceName, Feature, Labels, Millis, Refusal, Selector, State, Status, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::{StepResult, described, withdraw};
use crate::admission::jwt;
use crate::lifecycle::revocation::suspensions::Reached;
use crate::lifecycle::revocation::{denials, transitions};
use crate::read::expect_found;
use crate::revocation::suspension::SuspensionTarget;
use crate::transaction::CommandTransaction;
use crate::{logins, read, recovery, tenants};

pub(super) fn record_first_use(
    transaction: &mut CommandTransaction<'_>,
    issuer: &JwtIssuer,
    name: &DeviceName,
) -> StepResult {
    let tenant = &issuer.tenant;
    tenants::apply::expect_usable(transaction, tenant)?;
    if issuer.status.state.is_denied() && transaction.uses(Feature::DerivedDenials)? {
        let subject = logins::subject(tenant, &issuer.name);
        return Err(
            Refusal::precondition(subject, "was denied during the login", "its JWTs are rejected").into()
        );
    }
    let identity = jwt::usable_identity(transaction, issuer, name)?;
    let mut identity = expect_found(identity, "device", &format!("{tenant}/{name}"))?;
    if identity.first_used.is_some() {
        return Ok(None);
    }
    let (device, created) = match tenants::query::device(transaction, tenant, name)? {
        Some(device) => (device, ""),
        None => {
            (tenants::apply::add_device(transaction, tenant, name, &Labels::new(), None)?, "; device created")
        }
    };
    identity.first_used = Some(transaction.time);
    identity.last_used = Some(transaction.time);
    let status = identity.status.used().unwrap_or(identity.status);
    set_status(transaction, identity, status, device.status)?;
    Ok(described(format!("issuer {}{created}", issuer.name)))
}

/// Updates the denied set from the statuses of an identity and its device. Also stores the identity, so that
/// selectors still find it after the tenant's last issuer is deleted.
pub(crate) fn deny(
    transaction: &mut CommandTransaction<'_>,
    identity: &JwtIdentity,
    device: Status,
) -> Result<bool, ReadError> {
    let fingerprint = identity.fingerprint();
    let status = recovery::apply::take_lost_denial(transaction, &fingerprint, identity.status)?;
    let identity = &JwtIdentity { status, ..identity.clone() };
    transaction.put(logins::keys::jwt_identity(&identity.tenant, &identity.device), identity);
    transaction.put(logins::keys::jwt_fingerprint(&fingerprint), &(&identity.tenant, &identity.device));
    let denial = denials::denial(fingerprint, identity.status, device, denials::NEVER_EXPIRES);
    denials::set(transaction, fingerprint, denial)
}

/// Sets an identity's status. `device` is the status of its device.
pub(crate) fn set_status(
    transaction: &mut CommandTransaction<'_>,
    identity: JwtIdentity,
    status: Status,
    device: Status,
) -> Result<(), ReadError> {
    if status.state != State::Deleted {
        let revision = transaction.revision;
        return deny(transaction, &JwtIdentity { status, revision, ..identity }, device).map(drop);
    }
    let successor = identity.successor(transaction.effective_time);
    transaction.put(logins::keys::jwt_identity(&identity.tenant, &identity.device), &successor);
    transaction.delete(logins::keys::jwt_fingerprint(&identity.fingerprint()));
    withdraw(transaction, identity.fingerprint(), State::Deleted, status.reason).map(drop)
}

/// Applies a transition to the identities that its selector omits because the tenant has no issuer. An issuer
/// that is trusted later may already have signed JWTs for them. They have no sessions, so broker nodes need no
/// denial.
pub(crate) fn record_without_issuer(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    if !transaction.uses(Feature::DerivedDenials)? {
        return Ok(());
    }
    match selector {
        // Any other state is read from the device's row.
        Selector::Device { tenant, name } if transition == Transition::Delete => {
            record_omitted(transaction, tenant, name, transition)
        }
        Selector::Label { tenant, key, value }
            if logins::query::jwt::issuers(transaction, tenant)?.is_empty() =>
        {
            let devices = transaction.scan_prefix(tenants::keys::labelled(tenant, key, value), usize::MAX)?;
            devices.iter().try_for_each(|(key, name)| {
                record_omitted(transaction, tenant, &decode_row(key, name)?, transition)
            })
        }
        _ => Ok(()),
    }
}

pub(crate) fn record_omitted(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
    transition: Transition,
) -> Result<(), ReadError> {
    if logins::query::jwt::identity(transaction, tenant, device)?.is_some() {
        return Ok(());
    }
    let old = stored_or_unused(transaction, tenant, device)?;
    let reached = Reached { tenant, target: SuspensionTarget::Jwt(device.clone()), is_one_of_several: true };
    let new = match transitions::next(transaction, old.status, transition)? {
        Ok(status) if status.state == State::Deleted => old.successor(transaction.effective_time),
        Ok(status) => JwtIdentity { status, revision: transaction.revision, ..old },
        Err(_) => return reached.unchanged(transaction, transition),
    };
    transaction.put(logins::keys::jwt_identity(tenant, device), &new);
    reached.changed(transaction, transition)
}

/// Rejects the JWTs from before a past deletion of a device, which may exist again.
pub(crate) fn record_past_deletion(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
    time: Millis,
) -> Result<(), ReadError> {
    let old = stored_or_unused(transaction, tenant, device)?;
    let JwtIdentity { generation, issued_after, .. } = old.successor(time);
    if issued_after == old.issued_after {
        return Ok(());
    }
    let fingerprint = old.fingerprint();
    let new = JwtIdentity { generation, issued_after, ..old };
    transaction.put(logins::keys::jwt_identity(tenant, device), &new);
    if transaction.exists(&logins::keys::jwt_fingerprint(&fingerprint))? {
        // Any session may have an old JWT. A suspension lets the others reconnect and resume.
        let device = tenants::query::device_status(transaction, tenant, device)?;
        let state = State::Suspended.max(new.status.state).max(device.state);
        transaction.delete(logins::keys::jwt_fingerprint(&fingerprint));
        withdraw(transaction, fingerprint, state, new.status.reason.or(device.reason))?;
        deny(transaction, &new, device)?;
    }
    Ok(())
}

fn stored_or_unused(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<JwtIdentity, ReadError> {
    let stored = read::row(reader, &logins::keys::jwt_identity(tenant, device))?;
    Ok(stored.unwrap_or_else(|| JwtIdentity::unused(tenant, device)))
}
