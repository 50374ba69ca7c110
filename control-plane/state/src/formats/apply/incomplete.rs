//! Incomplete certificates: those restored from an audit entry of release 0.2.0 or earlier, which has no record, and so no DER.
//!
//! Their issuer is unknown, so a selector may miss them. [`plan::precautions`](crate::plan::precautions)
//! finds them through the index that this module maintains. Registering such a certificate again completes
//! it.

use revoq_credentials::{Certificate, State};
use revoq_rows::ReadError;

use crate::certificates::NewCertificate;
use crate::format::format_3;
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates};

/// Indexes a certificate if it is incomplete, and returns whether it is. A certificate issued by this cluster
/// needs no DER, because its authority is its whole path.
pub(crate) fn index_if_incomplete(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<bool, ReadError> {
    // Only restored certificates can lack a subject.
    if !certificate.subject_text.is_empty()
        || !format_3::has_link_indexes(transaction)?
        || !certificates::query::certificate_der(transaction, &certificate.id)?.is_empty()
    {
        return Ok(false);
    }
    let issuer = certificate
        .authority
        .as_ref()
        .map(|name| authorities::query::authority(transaction, &certificate.tenant, name));
    let is_incomplete = issuer.transpose()?.flatten().is_none_or(|issuer| issuer.sealed_key.is_none());
    if is_incomplete {
        transaction.put_index_entry(key(certificate));
    }
    Ok(is_incomplete)
}

pub(crate) fn unindex(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if transaction.exists(&key(certificate))? {
        transaction.delete(key(certificate));
    }
    Ok(())
}

/// The incomplete certificate that a registration completes.
pub(crate) fn completed_by(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<Option<Certificate>, ReadError> {
    let Some(known) = certificates::query::row_by_fingerprint(transaction, &new.fingerprint)? else {
        return Ok(None);
    };
    let is_same =
        (&known.tenant, &known.device) == (&new.tenant, &new.device) && known.status.state != State::Deleted;
    Ok((is_same && transaction.exists(&key(&known))?).then_some(known))
}

fn key(certificate: &Certificate) -> Vec<u8> {
    certificates::keys::with_id(certificates::keys::incomplete(&certificate.tenant), &certificate.id)
}
