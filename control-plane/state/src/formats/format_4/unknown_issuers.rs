//! Writes the rows that track the paths which a recovery may have lost; see [`may_have_lost_issuers`].

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::x509::name_id;
use revoq_credentials::{Authority, AuthorityName, Certificate, ObjectKind, Refusal, Revision, TenantName};
use revoq_rows::ReadError;

use super::issuers::{IssuerConfirmation, UnknownIssuer, may_have_lost_issuers};
use super::{alias_updates, issuers};
use crate::error::Error;
use crate::formats::keys;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, read, recovery};

/// Records that a rule has registered a certificate whose earlier registration may lie in `gap`.
pub(super) fn note_first_use(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    gap: HistoryGap,
) -> Result<(), ReadError> {
    if let Certificate { tenant, authority: Some(name), .. } = certificate
        && may_have_lost_issuers(transaction, tenant, name, gap)?
    {
        require_confirmation(transaction, tenant, name)?;
    }
    Ok(())
}

/// Records a manual registration. Its chain may differ from the one that the device had presented to a rule.
pub(super) fn note_manual(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Certificate { tenant, authority, issuer, issuer_text, .. } = certificate;
    let key = keys::manual_issuers(tenant, Some(&name_id(issuer)));
    let was_unknown = read::row(transaction, &key)? == Some(true);
    transaction.put(key, &(was_unknown || authority.is_none()));
    let first = keys::unknown_issuer(Some(tenant));
    if let Some(name) = authority {
        require_confirmation(transaction, tenant, name)?;
    } else if !was_unknown && !transaction.exists(&first)? {
        let since = transaction.revision;
        transaction.put(first, &UnknownIssuer { tenant: tenant.clone(), name: issuer_text.clone(), since });
    }
    Ok(())
}

fn require_confirmation(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<(), ReadError> {
    let key = keys::issuer_confirmation(tenant, name);
    let needed = transaction.revision;
    if !transaction.exists(&key)?
        && authorities::query::authority(transaction, tenant, name)?.is_none_or(|of| of.sealed_key.is_none())
    {
        transaction.put(key, &IssuerConfirmation::Needed(needed));
    }
    Ok(())
}

/// Puts a selection by authority and time in doubt if a CA has restored a path
/// after the proposer completed the links.
pub(crate) fn note_selection_by_links(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    if !super::keeps_aliases(transaction)? {
        return Ok(());
    }
    let Some(extended) = read::row(transaction, &keys::path_extended(tenant))? else { return Ok(()) };
    let next = Revision(transaction.revision.0 + 1);
    for authority in authorities::query::queued_for_linking(transaction, Some(tenant))? {
        if !alias_updates::has_begun_since(transaction, &authority, extended)? {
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
    let path = format!("{tenant}/{name}");
    let subject = format!("authority {tenant}/{name}");
    let authority: Option<Authority> = read::row(transaction, &authorities::keys::authority(tenant, name))?;
    if read::expect_found(authority, ObjectKind::Authority, &path)?.sealed_key.is_some()
        || !recovery::query::tracks_lost_certificates(transaction)?
    {
        let remedy = "only an external authority in a recovered cluster does";
        return Err(Refusal::precondition(subject, "needs no confirmation of its issuers", remedy).into());
    }
    transaction.put(keys::issuer_confirmation(tenant, name), &IssuerConfirmation::Given);
    if issuers::authority_with_rule(transaction, tenant)?.as_ref() == Some(name) {
        transaction.delete(keys::unknown_issuer(Some(tenant)));
    }
    transaction.audit(subject);
    Ok(OperationResult::one())
}
