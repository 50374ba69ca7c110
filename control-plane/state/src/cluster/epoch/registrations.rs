//! Finds the first-use rules that can accept a certificate whose registration a recovery has lost.

use revoq_credentials::{Authority, AuthorityName, Revision, State, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::{keys, query};

/// Stored instead of the revision of a confirmation, to keep a rule in doubt even if it ends. That applies once an
/// unconfirmed rule has registered a certificate, and if the authority's past templates are uncertain.
pub(crate) const NEEDS_CONFIRMATION: Revision = Revision(0);

/// The authorities that register certificates without approval by a rule that predates the latest recovery, or that
/// have registered one by such a rule, or whose past templates are uncertain.
///
/// Only its lost registration tied such a certificate to a device and its labels, so a denial that selects by
/// registration can miss it. An operator ends the doubt by setting the rule again.
pub fn unconfirmed_rules(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<Authority>, ReadError> {
    let (mut found, recovered) = (Vec::new(), query::lineages::gaps(reader)?.last().map(|gap| gap.revision));
    if recovered.is_none() || !query::derives_denials(reader)? {
        return Ok(found);
    }
    let prefix = scope.map_or_else(|| keys::table(keys::AUTHORITIES), keys::authorities);
    for authority in query::rows::<Authority>(reader, prefix, usize::MAX)? {
        let is_unconfirmed = match confirmed(reader, &authority.tenant, &authority.name)? {
            Some(NEEDS_CONFIRMATION) => query::tenant(reader, &authority.tenant)?.is_some(),
            confirmed => confirmed < recovered && accepts_unknown(&authority),
        };
        if is_unconfirmed {
            found.push(authority);
        }
    }
    Ok(found)
}

/// Whether `revision` follows a recovery, and a rule that was unconfirmed then has been confirmed since.
pub fn has_later_rule(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Revision,
) -> Result<bool, ReadError> {
    if query::lineages::gaps(reader)?.first().is_none_or(|gap| revision < gap.revision) {
        return Ok(false);
    }
    let prefix = scope.map_or_else(|| keys::table(keys::AUTHORITIES), keys::authorities);
    for Authority { tenant, name, .. } in query::rows(reader, prefix, usize::MAX)? {
        if confirmed(reader, &tenant, &name)? > Some(revision) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The authority whose rule can be set. A deleted one qualifies until its rule is confirmed.
pub fn authority_of_rule(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Authority>, ReadError> {
    let Some(found) = query::row::<Authority>(reader, &keys::authority(tenant, name))? else {
        return Ok(None);
    };
    Ok((found.status.state != State::Deleted || needs_confirmation(reader, &found)?).then_some(found))
}

/// Whether an authority registers certificates without approval.
pub(crate) fn accepts_unknown(authority: &Authority) -> bool {
    authority.status.state < State::Revoked
        && authority.first_use.as_ref().is_some_and(|rule| !rule.needs_approval())
}

/// Whether an authority's rule has not been confirmed since the latest recovery. Always false before format 4.
pub(crate) fn predates_recovery(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<bool, ReadError> {
    let recovered = query::lineages::gaps(reader)?.last().map(|gap| gap.revision);
    Ok(confirmed(reader, tenant, name)? < recovered && query::derives_denials(reader)?)
}

pub(crate) fn needs_confirmation(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    Ok(confirmed(reader, &authority.tenant, &authority.name)? == Some(NEEDS_CONFIRMATION))
}

fn confirmed(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Revision>, ReadError> {
    query::row(reader, &keys::confirmed_rule(tenant, name))
}
