//! Authorities that were trusted after a recovery, and that an unknown CA certificate may place below another authority.
//!
//! That authority's rule may have registered their certificates, and the lost registrations may have had the only copy
//! of the CA certificate. Its templates cannot simply apply, because they would deny the devices of unrelated CAs. Until
//! an operator confirms that every issuer is known, they only reject first use and put denials in doubt.

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Authority, AuthorityName, Certificate, Refusal, Revision, TenantName};
use revoq_rows::{ReadError, Reader};

use super::past_rules;
use crate::apply::OperationResult;
use crate::apply::transaction::CommandTransaction;
use crate::authorities::plan::links::authorities_above_ca;
use crate::error::Error;
use crate::{keys, query};

#[derive(PartialEq, Encode, Decode)]
enum Issuers {
    /// Has the revision at which the authority first registered a certificate that predates the recovery.
    #[n(0)]
    Unconfirmed(#[n(0)] Revision),
    #[n(1)]
    Confirmed,
}

/// Whether any other rule of the tenant may have registered an authority's certificates in `gap`. An authority that
/// existed by then was the nearest one itself.
pub(super) fn are_possible(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
    gap: HistoryGap,
) -> Result<bool, ReadError> {
    let authority: Option<Authority> = query::row(reader, &keys::authority(tenant, name))?;
    Ok(authority.is_some_and(|of| of.created > gap.from || of.created >= gap.until)
        && query::derives_denials(reader)?
        && query::row(reader, &keys::issuer_confirmation(tenant, name))? != Some(Issuers::Confirmed))
}

/// Records that a rule has registered a certificate whose earlier registration may lie in `gap`.
pub(super) fn note_registration(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    gap: HistoryGap,
) -> Result<(), ReadError> {
    let Certificate { tenant, authority: Some(name), .. } = certificate else { return Ok(()) };
    let (key, revision) = (keys::issuer_confirmation(tenant, name), transaction.revision);
    if !transaction.exists(&key)? && are_possible(transaction, tenant, name, gap)? {
        transaction.put(key, &Issuers::Unconfirmed(revision));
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
    transaction.put(keys::issuer_confirmation(tenant, name), &Issuers::Confirmed);
    transaction.audit(subject);
    Ok(OperationResult::one())
}

/// Whether an authority's issuers need a confirmation, because the tenant has templates that no known path leads to.
pub fn has_unconfirmed_issuers(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    let Authority { tenant, name, der, .. } = authority;
    let Some(gap) = query::lineages::gaps(reader)?.into_iter().min_by_key(|gap| gap.from.min(gap.until))
    else {
        return Ok(false);
    };
    if !are_possible(reader, tenant, name, gap)? || !past_rules::differ(reader, tenant)? {
        return Ok(false);
    }
    let above = authorities_above_ca(reader, authority)?;
    Ok(!past_rules::all_apply_below(reader, tenant, above.iter().chain([name]), der)?)
}

/// The authorities with [unconfirmed issuers](has_unconfirmed_issuers) whose certificates a denial at `revision` may
/// have missed. A denial that precedes their first registration rejects the certificates instead.
pub fn unconfirmed_issuers(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Revision,
) -> Result<Vec<Authority>, ReadError> {
    let mut found = Vec::new();
    if !query::tracks_lost_certificates(reader)? {
        return Ok(found);
    }
    // The migration notes registrations later than they were made.
    let is_early = query::migration_end(reader)?.is_none_or(|end| revision <= end);
    let prefix = scope.map_or_else(|| keys::table(keys::AUTHORITIES), keys::authorities);
    for authority in query::rows::<Authority>(reader, prefix, usize::MAX)? {
        let issuers = query::row(reader, &keys::issuer_confirmation(&authority.tenant, &authority.name))?;
        if matches!(issuers, Some(Issuers::Unconfirmed(since)) if is_early || since <= revision)
            && query::tenant(reader, &authority.tenant)?.is_some()
            && has_unconfirmed_issuers(reader, &authority)?
        {
            found.push(authority);
        }
    }
    Ok(found)
}
