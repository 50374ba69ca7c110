//! Administrators and their console sign-ins.

use revoq_credentials::{Administrator, AdministratorName, ConsoleSignIn, Fingerprint, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::cluster::keys;
use crate::keys::table;
use crate::limits::{ADMINISTRATORS_MAX, SIGN_INS_MAX};
use crate::read::{row, rows};

/// The administrator of this name that is bound to `tenant`, or the cluster-wide one for `None`.
pub fn administrator_within(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    name: &AdministratorName,
) -> Result<Option<Administrator>, ReadError> {
    Ok(administrators_named(reader, name)?.into_iter().find(|one| one.tenant.as_ref() == tenant))
}

/// All administrators of this name: at most one per tenant, and one cluster-wide.
pub fn administrators_named(
    reader: &dyn Reader,
    name: &AdministratorName,
) -> Result<Vec<Administrator>, ReadError> {
    rows(reader, keys::administrator(name), usize::try_from(ADMINISTRATORS_MAX).unwrap_or(usize::MAX))
}

/// The administrator with this certificate.
pub fn administrator_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Administrator>, ReadError> {
    let name: Option<AdministratorName> = row(reader, &keys::administrator_fingerprint(fingerprint))?;
    let Some(name) = name else { return Ok(None) };
    Ok(administrators_named(reader, &name)?.into_iter().find(|one| one.fingerprint == *fingerprint))
}

/// All administrators, by name.
pub fn administrators(reader: &dyn Reader) -> Result<Vec<Administrator>, ReadError> {
    rows(reader, table(keys::ADMINISTRATORS), usize::try_from(ADMINISTRATORS_MAX).unwrap_or(usize::MAX))
}

/// The sign-in with this link or cookie fingerprint.
pub fn sign_in(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<ConsoleSignIn>, ReadError> {
    row(reader, &keys::sign_in(fingerprint))
}

/// All sign-ins, including ended ones that have not been pruned.
pub fn sign_ins(reader: &dyn Reader) -> Result<Vec<ConsoleSignIn>, ReadError> {
    rows(reader, table(keys::SIGN_INS), usize::try_from(SIGN_INS_MAX).unwrap_or(usize::MAX))
}
