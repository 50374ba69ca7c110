//! Replays the certificates of audit entries. Those from before format 3 have no record.

use revoq_credentials::{Millis, Status, x509};

use crate::certificates::NewCertificate;
use crate::error::Error;
use crate::format::format_3;
use crate::lifecycle::authorities::first_use;
use crate::recovery::RecalledCertificate;
use crate::recovery::apply::restore::expect_restored;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, lifecycle};

/// Adds a certificate that was issued or registered after the backup, from the text of its audit entry.
pub(crate) fn certificate(
    transaction: &mut CommandTransaction<'_>,
    recalled: &RecalledCertificate,
) -> Result<OperationResult, Error> {
    expect_restored(transaction)?;
    let RecalledCertificate { tenant, authority, .. } = recalled;
    let authority = authority
        .as_ref()
        .map(|name| authorities::query::authority(transaction, tenant, name))
        .transpose()?;
    // An external authority is only the likely issuer: an intermediate may have signed the certificate.
    let guesses = format_3::has_authority_paths(transaction)?;
    let issuer = authority.flatten().filter(|authority| guesses || authority.sealed_key.is_some());
    let is_external = issuer.as_ref().is_some_and(|authority| authority.sealed_key.is_none());
    let issuer = issuer.and_then(|authority| x509::parse(&authority.der).ok());
    let (issuer, issuer_text) = issuer.map_or_default(|issuer| (issuer.subject, issuer.subject_text));
    let new = NewCertificate {
        id: recalled.id,
        tenant: tenant.clone(),
        device: recalled.device.clone(),
        authority: recalled.authority.clone(),
        fingerprint: recalled.fingerprint,
        serial: recalled.serial.clone(),
        issuer,
        issuer_text,
        subject_text: String::new(),
        not_before: recalled.issued,
        not_after: recalled.not_after,
        der: Vec::new(),
        registration: is_external.then(Default::default),
        taken: None,
    };
    let status = if recalled.is_suspended { Status::SUSPENDED_UNUSED } else { Status::INACTIVE };
    lifecycle::certificates::restore(transaction, &new, status, recalled.issued)
}

/// Adds a certificate that was issued or registered after the backup, from the record of its audit entry.
pub(crate) fn from_record(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
    issued: Millis,
) -> Result<OperationResult, Error> {
    expect_restored(transaction)?;
    lifecycle::certificates::check_fields(new)?;
    lifecycle::certificates::restore(transaction, new, first_use::status(new), issued)
}
