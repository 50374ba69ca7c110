//! Writes the [`IssuerConfirmation`] of an authority that was trusted after a recovery.

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Authority, AuthorityName, Certificate, Refusal, TenantName};
use revoq_rows::ReadError;

use crate::apply::OperationResult;
use crate::apply::transaction::CommandTransaction;
use crate::cluster::epoch::{IssuerConfirmation, may_have_lost_issuers};
use crate::error::Error;
use crate::{keys, query};

/// Records that a rule has registered a certificate whose earlier registration may lie in `gap`.
pub(super) fn note_registration(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    gap: HistoryGap,
) -> Result<(), ReadError> {
    let Certificate { tenant, authority: Some(name), .. } = certificate else { return Ok(()) };
    let (key, needed) = (keys::issuer_confirmation(tenant, name), transaction.revision);
    if !transaction.exists(&key)? && may_have_lost_issuers(transaction, tenant, name, gap)? {
        transaction.put(key, &IssuerConfirmation::Needed(needed));
    }
    Ok(())
}

/// Records an operator's confirmation. The authority may be deleted, because its certificates can have successors.
pub(crate) fn confirm(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<OperationResult, Error> {
    let (path, subject) = (format!("{tenant}/{name}"), format!("authority {tenant}/{name}"));
    let authority: Option<Authority> = query::row(transaction, &keys::authority(tenant, name))?;
    if query::expect_found(authority, "authority", &path)?.sealed_key.is_some()
        || !query::tracks_lost_certificates(transaction)?
    {
        let remedy = "only an external authority in a recovered cluster does";
        return Err(Refusal::precondition(subject, "needs no confirmation of its issuers", remedy).into());
    }
    transaction.put(keys::issuer_confirmation(tenant, name), &IssuerConfirmation::Given);
    transaction.audit(subject);
    Ok(OperationResult::one())
}
