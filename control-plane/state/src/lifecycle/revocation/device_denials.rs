//! Announces the states of devices, from which admission derives those of their credentials.

use revoq_credentials::{Change, DeviceDenial, DeviceName, State, Status, TenantName};
use revoq_rows::ReadError;

use crate::read::row;
use crate::transaction::CommandTransaction;
use crate::{format, recovery, revocation};

/// Announces a device's status, if that changes its denial.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &DeviceName,
    status: Status,
) -> Result<(), ReadError> {
    if !format::derives_denials(transaction)? {
        return Ok(());
    }
    let key = revocation::keys::denied_device(tenant, name);
    let is_deleted = status.state == State::Deleted;
    let old: Option<DeviceDenial> = row(transaction, &key)?;
    // Without a recovery, every certificate has a row and is deleted with its device.
    let was_deleted = old.as_ref().is_some_and(|old| old.was_deleted)
        || (is_deleted && transaction.exists(&recovery::keys::history_gaps())?);
    let status = if is_deleted { Status::ACTIVE } else { status };
    let new = DeviceDenial { tenant: tenant.clone(), name: name.clone(), status, was_deleted };
    if old.as_ref() != Some(&new).filter(|new| !new.is_empty()) {
        match new.is_empty() {
            true => transaction.delete(key),
            false => transaction.put(key, &new),
        }
        transaction.changes.push(Change::Device(new));
    }
    Ok(())
}

/// See [`DeviceDenial::was_deleted`].
pub(crate) fn was_deleted(
    transaction: &CommandTransaction<'_>,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<bool, ReadError> {
    Ok(row::<DeviceDenial>(transaction, &revocation::keys::denied_device(tenant, name))?
        .is_some_and(|of| of.was_deleted))
}
