//! Decides whether an issued certificate shows that its authority's key was used outside the cluster.

use revoq_credentials::lineage::{gap_of_issue, position_of};
use revoq_credentials::{Fingerprint, Millis, x509};
use revoq_rows::{ReadError, Reader};

use crate::authorities::UnrecordedCertificate;
use crate::certificates::NewCertificate;
use crate::{certificates, recovery, revocation};

/// Returns the evidence, unless the cluster knows the certificate, or may have lost or pruned its row. The caller has
/// verified that the authority signed it.
pub fn evidence_of_theft(
    reader: &dyn Reader,
    issued: &NewCertificate,
    now: Millis,
) -> Result<Option<UnrecordedCertificate>, ReadError> {
    let twin = x509::twin(&issued.der).map(|twin| Fingerprint::of(&twin));
    for fingerprint in [issued.fingerprint].iter().chain(&twin) {
        if certificates::query::row_by_fingerprint(reader, fingerprint)?.is_some()
            || revocation::query::denied(reader, fingerprint)?.is_some()
        {
            return Ok(None);
        }
    }
    let gaps = recovery::query::gaps(reader)?;
    if issued.not_after < revocation::query::horizon(reader)?
        || gap_of_issue(&gaps, position_of(&issued.serial), issued.not_before).is_some()
    {
        return Ok(None);
    }
    Ok(issued.authority.clone().map(|authority| UnrecordedCertificate {
        tenant: issued.tenant.clone(),
        authority,
        device: issued.device.clone(),
        fingerprint: issued.fingerprint,
        time: now,
    }))
}
