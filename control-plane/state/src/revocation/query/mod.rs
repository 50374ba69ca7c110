//! Queries about denials and revocation lists.

mod admissions;
pub mod crls;
pub mod dependents;
mod select;

use revoq_credentials::{Denial, DeviceCredential, Fingerprint, Millis, State, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::keys;
use crate::query::{jwt, password_by_fingerprint, row, row_by_fingerprint, tenant, token};
pub use admissions::AdmissionEvaluator;
pub(crate) use admissions::{chain, revoked_and_deleted};
pub(crate) use select::expect_found;
pub use select::{SELECTOR_MATCH_MAX, SelectorMatches, select};

/// The credential of any kind with this fingerprint.
pub(crate) fn credential_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<DeviceCredential>, ReadError> {
    if let Some(certificate) = row_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Certificate(Box::new(certificate))));
    }
    if let Some(password) = password_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Password(Box::new(password))));
    }
    if let Some(identity) = jwt::identity_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Jwt(Box::new(identity))));
    }
    Ok(token(reader, fingerprint)?.map(|token| DeviceCredential::Token(Box::new(token))))
}

/// The denial of a credential, caused by its own state or its device's.
pub fn denied(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<Denial>, ReadError> {
    row(reader, &keys::denied(fingerprint))
}

/// The tenants that follow the CRL distribution points in their certificates, unless they are revoked or deleted.
pub fn crl_discovery_tenants(reader: &dyn Reader) -> Result<Vec<TenantName>, ReadError> {
    let (from, to) = revoq_rows::prefix(keys::table(keys::CRL_DISCOVERY));
    let mut names = Vec::new();
    for (key, _) in reader.scan(&from, &to, usize::MAX)? {
        let found = tenant(reader, &keys::tenant_of(&key)?)?;
        names.extend(found.filter(|found| found.status.state < State::Revoked).map(|found| found.name));
    }
    Ok(names)
}

/// The pruning horizon; see [`Change::Horizon`](revoq_credentials::Change::Horizon).
pub(crate) fn horizon(reader: &dyn Reader) -> Result<Millis, ReadError> {
    Ok(row(reader, &keys::horizon())?.unwrap_or_default())
}
