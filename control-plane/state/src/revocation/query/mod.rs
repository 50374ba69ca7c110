//! Queries about denials and revocation lists.

pub mod crls;
pub mod suspensions;

use revoq_credentials::{Denial, DeviceCredential, Fingerprint, Millis, Revision, State, TenantName};
use revoq_rows::{ReadError, Reader};

use super::keys;
use crate::certificates::query::row_by_fingerprint;
use crate::keys::{table, tenant_of};
use crate::limits;
use crate::logins::query::{jwt, password_by_fingerprint, token};
use crate::read::{row, rows};
use crate::tenants::query::tenant;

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

/// The credentials that were deleted, and then registered again after `revision`. A snapshot shows no trace of their
/// deletion, although they may have another owner.
pub fn registered_again(reader: &dyn Reader, revision: Revision) -> Result<Vec<Fingerprint>, ReadError> {
    let all: Vec<(Fingerprint, Revision)> = rows(reader, table(keys::REGISTERED_AGAIN), usize::MAX)?;
    Ok(all
        .into_iter()
        .filter(|(_, registered)| *registered > revision)
        .map(|(fingerprint, _)| fingerprint)
        .collect())
}

/// A page of the denials that were pruned, which continues `after` the last of the previous page.
pub fn pruned_denials(reader: &dyn Reader, after: Option<&Denial>) -> Result<Vec<Denial>, ReadError> {
    let (first, end) = revoq_rows::prefix(table(keys::PRUNED));
    let from =
        after.map_or(first, |last| [keys::pruned(last.not_after, &last.fingerprint), vec![0]].concat());
    let rows = reader.scan(&from, &end, limits::PAGE_SIZE_MAX)?;
    rows.iter().map(|(key, bytes)| revoq_rows::decode_row(key, bytes)).collect()
}

/// Whether a pruned denial still ends sessions. A deleted token may have been added again.
pub fn still_ends_sessions(reader: &dyn Reader, pruned: &Denial) -> Result<bool, ReadError> {
    Ok(pruned.state.ends_sessions(pruned.reason)
        && token(reader, &pruned.fingerprint)?.is_none_or(|token| token.status.state >= State::Revoked))
}

/// The tenants that follow the CRL distribution points in their certificates, unless they are revoked or deleted.
pub fn crl_discovery_tenants(reader: &dyn Reader) -> Result<Vec<TenantName>, ReadError> {
    let (from, to) = revoq_rows::prefix(table(keys::CRL_DISCOVERY));
    let mut names = Vec::new();
    for (key, _) in reader.scan(&from, &to, usize::MAX)? {
        let found = tenant(reader, &tenant_of(&key)?)?;
        names.extend(found.filter(|found| found.status.state < State::Revoked).map(|found| found.name));
    }
    Ok(names)
}

/// The pruning horizon; see [`Change::Horizon`](revoq_credentials::Change::Horizon).
pub(crate) fn horizon(reader: &dyn Reader) -> Result<Millis, ReadError> {
    Ok(row(reader, &keys::horizon())?.unwrap_or_default())
}
