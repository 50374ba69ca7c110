//! Writes the JWT identities of devices.

use revoq_rows::ReadError;

use super::{StepResult, described, withdraw};
use crate::apply::{denials, tenants};
use crate::jwt::{JwtIdentity, JwtIssuer};
use crate::keys;
use crate::names::{DeviceName, Labels};
use crate::query::{self, expect_found};
use crate::state::{State, Status};
use crate::transaction::CommandTransaction;

pub(super) fn record_first_use(
    transaction: &mut CommandTransaction<'_>,
    issuer: &JwtIssuer,
    name: &DeviceName,
) -> StepResult {
    let tenant = &issuer.tenant;
    tenants::expect_usable(transaction, tenant)?;
    let identity = query::jwt::usable_identity(transaction, issuer, name)?;
    let mut identity = expect_found(identity, "device", &format!("{tenant}/{name}"))?;
    if identity.first_used.is_some() {
        return Ok(None);
    }
    let (device, created) = match query::device(transaction, tenant, name)? {
        Some(device) => (device, ""),
        None => (tenants::add_device(transaction, tenant, name, &Labels::new(), None)?, "; device created"),
    };
    (identity.first_used, identity.last_used) = (Some(transaction.time), Some(transaction.time));
    let status = identity.status.used().unwrap_or(identity.status);
    set_status(transaction, identity, status, device.status)?;
    Ok(described(format!("issuer {}{created}", issuer.name)))
}

/// Updates the denied set from the statuses of an identity and its device. Also stores the identity, so that
/// selectors still find it after the tenant's last issuer is deleted.
pub(in crate::apply) fn deny(
    transaction: &mut CommandTransaction<'_>,
    identity: &JwtIdentity,
    device: Status,
) -> Result<bool, ReadError> {
    let fingerprint = identity.fingerprint();
    transaction.put(keys::jwt_identity(&identity.tenant, &identity.device), identity);
    transaction.put(keys::jwt_fingerprint(&fingerprint), &(&identity.tenant, &identity.device));
    let denial = denials::denial(fingerprint, identity.status, device, denials::NEVER_EXPIRES);
    denials::set(transaction, fingerprint, denial)
}

/// Sets an identity's status. `device` is the status of its device.
pub(in crate::apply) fn set_status(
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
    transaction.put(keys::jwt_identity(&identity.tenant, &identity.device), &successor);
    transaction.delete(keys::jwt_fingerprint(&identity.fingerprint()));
    withdraw(transaction, identity.fingerprint(), State::Deleted, status.reason).map(drop)
}
