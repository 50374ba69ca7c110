//! Keeps the evidence that an authority's key was used outside the cluster.

use revoq_rows::Reader as _;

use crate::authorities::{UNRECORDED_PER_AUTHORITY_MAX, UnrecordedCertificate, keys};
use crate::error::Error;
use crate::transaction::{CommandTransaction, OperationResult};

pub(crate) fn note(
    transaction: &mut CommandTransaction<'_>,
    found: &UnrecordedCertificate,
) -> Result<OperationResult, Error> {
    let UnrecordedCertificate { tenant, authority, device, fingerprint, .. } = found;
    let prefix = keys::unrecorded(tenant, authority);
    let key = [&prefix[..], &fingerprint.0].concat();
    let is_new = !transaction.exists(&key)?
        && transaction.scan_prefix(prefix, UNRECORDED_PER_AUTHORITY_MAX)?.len()
            < UNRECORDED_PER_AUTHORITY_MAX;
    if is_new {
        transaction.put(key, found);
        let detail = format!("authority {authority} signed {fingerprint} outside this cluster");
        transaction.audit(format!("device {tenant}/{device}")).detail(detail);
    }
    Ok(OperationResult { announce: false, ..OperationResult::one_if(is_new) })
}
