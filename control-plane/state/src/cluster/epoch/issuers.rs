//! Authorities that were trusted after a recovery, and that an unknown CA certificate may place below another authority.
//!
//! That authority's rule may have registered their certificates, and the lost registrations may have had the only copy
//! of the CA certificate. Its denials and templates cannot simply apply, because they would deny the devices of unrelated
//! CAs. Until an operator confirms the issuers, they reject first use, and later denials are in doubt.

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

/// The revisions between which denials may miss the certificates of an authority.
#[derive(Default, Encode, Decode)]
pub(crate) struct IssuerConfirmation {
    /// When its rule first registered a certificate that predates the recovery.
    #[n(0)]
    pub(crate) needed: Option<Revision>,
    #[n(1)]
    pub(crate) given: Option<Revision>,
}

impl IssuerConfirmation {
    pub(crate) fn of(
        reader: &dyn Reader,
        tenant: &TenantName,
        name: &AuthorityName,
    ) -> Result<IssuerConfirmation, ReadError> {
        Ok(query::row(reader, &keys::issuer_confirmation(tenant, name))?.unwrap_or_default())
    }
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
        && IssuerConfirmation::of(reader, tenant, name)?.given.is_none())
}

/// The external authorities that a tenant has had since a recovery.
pub(crate) struct ExternalAuthorities {
    /// Each with whether it has had a rule since then.
    all: Vec<(Authority, bool)>,
}

impl ExternalAuthorities {
    pub(crate) fn of(reader: &dyn Reader, tenant: &TenantName) -> Result<ExternalAuthorities, ReadError> {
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
        Ok(ExternalAuthorities { all })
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

    /// Keeps the `candidates` that a lost path may place below `upper`, or below any authority.
    fn possibly_below(
        &self,
        reader: &dyn Reader,
        candidates: &[Authority],
        upper: Option<&AuthorityName>,
    ) -> Result<Vec<Authority>, ReadError> {
        let index = AuthorityIndex::new(self.all.iter().map(|(authority, _)| AuthorityView::from(authority)));
        let mut found = Vec::new();
        for lower in candidates {
            if self
                .unreached_from(reader, &index, lower)?
                .iter()
                .any(|of| upper.is_none_or(|name| *name == of.name))
            {
                found.push(lower.clone());
            }
        }
        Ok(found)
    }
}

/// The authorities that can have [`unconfirmed_issuers`] as soon as their rules register a certificate.
pub fn issuers_to_confirm(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Authority>, ReadError> {
    let mut candidates = Vec::new();
    let gap = query::lineages::gaps(reader)?.into_iter().min_by_key(|gap| gap.from.min(gap.until));
    for authority in query::list_authorities(reader, tenant)? {
        if let Some(gap) = gap.filter(|_| authority.first_use.is_some())
            && may_have_lost_issuers(reader, tenant, &authority.name, gap)?
        {
            candidates.push(authority);
        }
    }
    ExternalAuthorities::of(reader, tenant)?.possibly_below(reader, &candidates, None)
}

/// The authorities that had registered a certificate by `revision` whose lost registration may have been below `upper`,
/// or below any other authority. An earlier denial rejects such a certificate instead.
pub fn unconfirmed_issuers(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    upper: Option<&AuthorityName>,
    revision: Revision,
) -> Result<Vec<Authority>, ReadError> {
    let mut found = Vec::new();
    let candidates = unconfirmed_between(reader, scope, revision, Revision(u64::MAX))?;
    for candidates in candidates.chunk_by(|one, next| one.tenant == next.tenant) {
        let tenant = &candidates[0].tenant;
        if query::tenant(reader, tenant)?.is_some() {
            found.extend(ExternalAuthorities::of(reader, tenant)?.possibly_below(reader, candidates, upper)?);
        }
    }
    Ok(found)
}

/// Whether a CA that became known after `revision` may have restored a lost path to `upper`.
pub fn has_later_issuer(
    reader: &dyn Reader,
    tenant: &TenantName,
    upper: &AuthorityName,
    revision: Revision,
) -> Result<bool, ReadError> {
    Ok(query::row(reader, &keys::hierarchy_revision(tenant))? > Some(revision)
        && query::authority(reader, tenant, upper)?.is_none_or(|upper| upper.sealed_key.is_none())
        && unconfirmed_between(reader, Some(tenant), revision, revision)?
            .iter()
            .any(|lower| lower.name != *upper))
}

/// The authorities that needed a confirmation at `start`, and still lacked it at `end`.
fn unconfirmed_between(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    start: Revision,
    end: Revision,
) -> Result<Vec<Authority>, ReadError> {
    let mut found = Vec::new();
    if !query::tracks_lost_certificates(reader)? {
        return Ok(found);
    }
    // The migration notes registrations later than they were made.
    let is_early = query::migration_end(reader)?.is_none_or(|migrated| start <= migrated);
    let prefix = scope.map_or_else(|| keys::table(keys::AUTHORITIES), keys::authorities);
    for authority in query::rows::<Authority>(reader, prefix, usize::MAX)? {
        let IssuerConfirmation { needed, given } =
            IssuerConfirmation::of(reader, &authority.tenant, &authority.name)?;
        if needed.is_some_and(|needed| is_early || needed <= start) && given.is_none_or(|given| end < given) {
            found.push(authority);
        }
    }
    Ok(found)
}
