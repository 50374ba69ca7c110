//! Authorities that were trusted after a recovery, and that an unknown CA certificate may place below another authority.
//!
//! That authority's rule may have registered their certificates, and the lost registrations may have had the only copy
//! of the CA certificate. Its denials and templates cannot simply apply, because they would deny the devices of unrelated
//! CAs. Until an operator confirms the issuers, they reject first use, and later denials are in doubt.
//!
//! A manual registration raises the same doubt for any authority, or for an issuer that is below none.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::authority_path::AuthorityIndex;
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, PathCertificate, Revision, State, TenantName,
};
use revoq_rows::{ReadError, Reader};

use crate::authorities::past_rules::{self, NamedPath};
use crate::authorities::plan::intermediates::add_announced;
use crate::{keys, query};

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
pub struct UnknownIssuer {
    /// The certificate's tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The distinguished name.
    #[n(1)]
    pub name: String,
    #[n(2)]
    pub(crate) since: Revision,
}

/// The first unconfirmed issuer of each tenant that has had a rule, and the authority whose confirmation covers it. For the
/// denial at a `revision`, only earlier registrations count.
pub fn unknown_issuers(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Option<Revision>,
) -> Result<Vec<(UnknownIssuer, AuthorityName)>, ReadError> {
    let mut found = Vec::new();
    for issuer in query::rows::<UnknownIssuer>(reader, keys::unknown_issuer(scope), usize::MAX)? {
        if may_precede(reader, issuer.since, revision)? && query::tenant(reader, &issuer.tenant)?.is_some() {
            found.extend(authority_with_rule(reader, &issuer.tenant)?.map(|name| (issuer, name)));
        }
    }
    Ok(found)
}

/// Whether a registration that was `noted` at a revision may precede a denial. The migration notes earlier ones.
fn may_precede(reader: &dyn Reader, noted: Revision, denial: Option<Revision>) -> Result<bool, ReadError> {
    Ok(Some(noted) <= denial || query::migration_end(reader)?.is_none_or(|end| denial <= Some(end)))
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
    let authority: Option<Authority> = query::row(reader, &keys::authority(tenant, name))?;
    Ok(authority.is_some_and(|of| of.created > gap.from || of.created >= gap.until)
        && query::derives_denials(reader)?
        && query::row(reader, &keys::issuer_confirmation(tenant, name))? != Some(IssuerConfirmation::Given))
}

/// The external authorities that a tenant has had since a recovery.
pub(crate) struct PossibleIssuers {
    /// Each with whether it has had a rule since then.
    all: Vec<(Authority, bool)>,
}

impl PossibleIssuers {
    pub(crate) fn of(reader: &dyn Reader, tenant: &TenantName) -> Result<PossibleIssuers, ReadError> {
        let mut all = Vec::new();
        for authority in query::rows::<Authority>(reader, keys::authorities(tenant), usize::MAX)? {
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

    /// Those that are [unreached](Self::unreached) from the certificates of `lower`.
    fn unreached_from(
        &self,
        reader: &dyn Reader,
        index: &AuthorityIndex,
        lower: &Authority,
    ) -> Result<Vec<&Authority>, ReadError> {
        let mut reached = BTreeSet::from([&lower.name]);
        let mut offered = Vec::new();
        let ca = PathCertificate::new(&lower.der);
        if let Some(ca) = &ca {
            add_announced(reader, index, &lower.tenant, ca, &mut offered)?;
            let same = index.nodes().iter().filter(|node| node.has_subject_of(ca));
            reached.extend(
                same.chain(index.above(ca, &offered, None).authorities).map(|node| &node.authority.name),
            );
        }
        let path =
            past_rules::path(reader, &lower.tenant, reached.iter().copied(), [&*lower.der].into_iter())?;
        Ok(self.unreached(&reached, &path))
    }
}

/// Keeps the `candidates` that a lost path may place below `upper`, or below any authority. They are sorted by tenant.
pub(crate) fn possibly_below(
    reader: &dyn Reader,
    candidates: &[Authority],
    upper: Option<&AuthorityName>,
) -> Result<Vec<Authority>, ReadError> {
    let mut found = Vec::new();
    for candidates in candidates.chunk_by(|one, next| one.tenant == next.tenant) {
        let external = PossibleIssuers::of(reader, &candidates[0].tenant)?;
        let index = AuthorityIndex::new(external.all.iter().map(|(of, _)| AuthorityView::from(of)));
        for lower in candidates {
            let unreached = external.unreached_from(reader, &index, lower)?;
            if unreached.iter().any(|of| upper.is_none_or(|name| *name == of.name)) {
                found.push(lower.clone());
            }
        }
    }
    Ok(found)
}

/// The authorities whose certificates may have had a lost registration below `upper`, or below any other authority.
///
/// For the denial at a `revision`, these are the ones that had registered such a certificate by then, because the others
/// reject it. Without a revision, they include the ones that can register one.
pub fn unconfirmed_issuers(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    upper: Option<&AuthorityName>,
    revision: Option<Revision>,
) -> Result<Vec<Authority>, ReadError> {
    let mut found = Vec::new();
    let gap = query::lineages::gaps(reader)?.into_iter().min_by_key(|gap| gap.from.min(gap.until));
    let Some(gap) = gap else { return Ok(found) };
    let prefix = scope.map_or_else(|| keys::table(keys::AUTHORITIES), keys::authorities);
    for authority in query::rows::<Authority>(reader, prefix, usize::MAX)? {
        let Authority { tenant, name, first_use, status, .. } = &authority;
        let is_unconfirmed = match query::row(reader, &keys::issuer_confirmation(tenant, name))? {
            Some(IssuerConfirmation::Needed(since)) => may_precede(reader, since, revision)?,
            _ => {
                revision.is_none()
                    && first_use.is_some()
                    && status.state < State::Revoked
                    && may_have_lost_issuers(reader, tenant, name, gap)?
            }
        };
        if is_unconfirmed && query::tenant(reader, tenant)?.is_some() {
            found.push(authority);
        }
    }
    possibly_below(reader, &found, upper)
}

/// Whether `revision` follows a recovery, and a CA that became known later may have restored a lost path.
pub fn has_later_issuer(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Revision,
) -> Result<bool, ReadError> {
    let prefix = scope.map_or_else(|| keys::table(keys::PATH_EXTENDED), keys::path_extended);
    Ok(query::rows::<Revision>(reader, prefix, usize::MAX)?.into_iter().any(|extended| extended > revision)
        && query::lineages::gaps(reader)?.first().is_some_and(|gap| gap.revision <= revision))
}
