//! Serial numbers that are revoked in bulk before any certificate with them is known. Like the entries of a
//! list, they stay in the control plane and prevent registration.

use revoq_credentials::x509::{CertificateSummary, SignatureCheck};
use revoq_credentials::{Feature, RevokedSerial, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::entries;
use crate::error::Error;
use crate::limits::{CERTIFICATE_BYTES_MAX, DISTINGUISHED_NAME_BYTES_MAX, UNSEEN_SERIALS_PER_TENANT_MAX};
use crate::read::row;
use crate::revocation::query::crls;
use crate::transaction::{CommandTransaction, check_length, check_limit};
use crate::{certificates, format, revocation};

/// Stores a revocation, and returns whether it is new. Also revokes a leaf that was registered after the
/// proposer looked for one.
pub(crate) fn revoke_unseen(
    transaction: &mut CommandTransaction<'_>,
    revoked: &RevokedSerial,
) -> Result<bool, Error> {
    check_length("issuer", revoked.issuer.len(), DISTINGUISHED_NAME_BYTES_MAX)?;
    check_length("issuer key", revoked.issuer_key.len(), CERTIFICATE_BYTES_MAX)?;
    let key = transaction.current_key(revocation::keys::unseen_serial(revoked))?;
    let count_key = revocation::keys::unseen_serial_count(&revoked.tenant);
    if transaction.exists(&key)? {
        return Ok(false);
    }
    let count: u64 = row(transaction, &count_key)?.unwrap_or_default();
    let remedy = "follow the authority's revocation list, or revoke the authority";
    check_limit("unseen_serials_per_tenant_max", count, UNSEEN_SERIALS_PER_TENANT_MAX, remedy)?;
    transaction.put(count_key, &(count + 1));
    transaction.put(key, revoked);
    revoke_leaves(transaction, revoked)?;
    Ok(true)
}

/// Revokes the registered certificates that have a revoked serial number.
pub(crate) fn revoke_leaves(
    transaction: &mut CommandTransaction<'_>,
    revoked: &RevokedSerial,
) -> Result<(), ReadError> {
    for id in crls::candidates(transaction, &revoked.tenant, &revoked.issuer, &revoked.serial)? {
        let der = certificates::query::certificate_der(transaction, &id)?;
        if der.is_empty() || has_issuer_key(&der, revoked, transaction.uses(Feature::DerivedDenials)?) {
            entries::update_leaf(transaction, &id, Some(revoked.reason))?;
        }
    }
    Ok(())
}

/// The stored revocation that names a DER certificate.
pub(crate) fn revocation_of(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<Option<RevokedSerial>, ReadError> {
    if reader.get(&revocation::keys::unseen_serial_count(tenant))?.is_none() {
        return Ok(None);
    }
    let Some(summary @ CertificateSummary { serial: Some(serial), .. }) = &CertificateSummary::of(der) else {
        return Ok(None);
    };
    let accepts_doubt = format::is_in_use(reader, Feature::DerivedDenials)?;
    let mut found = crls::unseen_revocations(reader, tenant, summary, serial)?.into_iter();
    Ok(found.find(|revoked| has_issuer_key(der, revoked, accepts_doubt)))
}

/// Sends the stored revocation of a DER CA certificate, if there is one, to broker nodes.
pub(crate) fn revoke_issuer(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), ReadError> {
    if let Some(revoked) = revocation_of(transaction, tenant, der)? {
        entries::revoke_issuer(transaction, &revoked)?;
    }
    Ok(())
}

fn has_issuer_key(der: &[u8], revoked: &RevokedSerial, accepts_doubt: bool) -> bool {
    revoked.issuer_key.is_empty()
        || match x509::check_signature(der, &revoked.issuer_key) {
            SignatureCheck::Valid => true,
            SignatureCheck::Unverifiable => accepts_doubt,
            SignatureCheck::Invalid => false,
        }
}
