//! Writes the rows that track the paths which a recovery may have lost; see [`may_have_lost_issuers`].

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Authority, AuthorityName, Certificate, Refusal, Revision, TenantName};
use revoq_rows::ReadError;

use super::aliases;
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

/// Puts a selection by authority and time [in doubt](crate::cluster::epoch::has_later_issuer) if a CA has restored a path
/// after the proposer completed the links.
pub(super) fn note_selection_by_links(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    let Some(extended) = query::row(transaction, &keys::path_extended(tenant))? else { return Ok(()) };
    let next = Revision(transaction.revision.0 + 1);
    for authority in query::queued_for_linking(transaction, tenant)? {
        if !aliases::has_begun_since(transaction, &authority, extended)? {
            transaction.put(keys::path_extended(tenant), &next);
        }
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
