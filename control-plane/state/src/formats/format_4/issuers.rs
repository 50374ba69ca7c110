//! Authorities that were trusted after a recovery, and that an unknown CA certificate may place below another authority.
//!
//! That authority's rule may have registered their certificates, and the lost registrations may have had the only copy
//! of the CA certificate. Its denials and templates cannot simply apply, because they would deny the devices of unrelated
//! CAs. Until an operator confirms the issuers, they reject first use.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{Authority, AuthorityName, Revision, State, TenantName};
use revoq_rows::{ReadError, Reader};

use super::past_rules;
use super::past_rules::NamedPath;
use crate::formats::keys;
use crate::{authorities, format, read};

#[derive(PartialEq, Encode, Decode)]
pub(crate) enum IssuerConfirmation {
    /// Needed since this revision, at which the authority got its first certificate that predates the recovery.
    #[n(0)]
    Needed(#[n(0)] Revision),
    #[n(1)]
    Given,
}

/// The issuer of a manually registered certificate that predates a recovery and was below no authority.
#[derive(Debug, Encode, Decode)]
pub(super) struct UnknownIssuer {
    /// The certificate's tenant.
    #[n(0)]
    pub(super) tenant: TenantName,
    /// The distinguished name.
    #[n(1)]
    pub(super) name: String,
    #[n(2)]
    pub(crate) since: Revision,
}

/// The first authority of a tenant that has had a rule since a recovery.
pub(crate) fn authority_with_rule(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Option<AuthorityName>, ReadError> {
    Ok(PossibleIssuers::of(reader, tenant)?
        .all
        .into_iter()
        .find_map(|(of, has_rule)| has_rule.then_some(of.name)))
}

/// Whether any other rule of the tenant may have registered an authority's certificates in `gap`. An authority that
/// existed by then was the nearest one itself.
pub(crate) fn may_have_lost_issuers(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
    gap: HistoryGap,
) -> Result<bool, ReadError> {
    let authority: Option<Authority> = read::row(reader, &authorities::keys::authority(tenant, name))?;
    Ok(authority.is_some_and(|of| of.created > gap.from || of.created >= gap.until)
        && format::derives_denials(reader)?
        && read::row(reader, &keys::issuer_confirmation(tenant, name))? != Some(IssuerConfirmation::Given))
}

/// The external authorities that a tenant has had since a recovery.
pub(crate) struct PossibleIssuers {
    /// Each with whether it has had a rule since then.
    all: Vec<(Authority, bool)>,
}

impl PossibleIssuers {
    pub(crate) fn of(reader: &dyn Reader, tenant: &TenantName) -> Result<PossibleIssuers, ReadError> {
        let mut all = Vec::new();
        for authority in read::rows::<Authority>(reader, authorities::keys::authorities(tenant), usize::MAX)?
        {
            let past = past_rules::of_ca(reader, &authority)?;
            if authority.sealed_key.is_none()
                && (authority.status.state != State::Deleted || !past.is_empty())
            {
                let has_rule = authority.first_use.is_some() || past.iter().any(Option::is_some);
                all.push((authority, has_rule));
            }
        }
        Ok(PossibleIssuers { all })
    }

    /// Those that only a lost path can have placed above a certificate. There was no such path unless one of them has a rule.
    pub(crate) fn unreached(&self, linked: &BTreeSet<&AuthorityName>, path: &NamedPath) -> Vec<&Authority> {
        let is_reached = |of: &Authority| linked.contains(&of.name) || path.has_deleted(of);
        let rest = self.all.iter().filter(|(authority, _)| !is_reached(authority));
        let has_rule = rest.clone().any(|(_, has_rule)| *has_rule);
        rest.filter(|_| has_rule).map(|(authority, _)| authority).collect()
    }
}
