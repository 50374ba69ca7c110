//! Finds the first-use rules that can accept a certificate whose registration a recovery has lost.

use revoq_credentials::{Authority, Revision, State, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::{keys, query};

/// The authorities that register certificates without approval, by a rule that predates the latest recovery.
///
/// Only its lost registration tied such a certificate to a device, to labels and to a time, so a denial that
/// selects by those can miss it. An operator ends the doubt by setting the rule again.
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
        if authority.status.state < State::Revoked
            && authority.first_use.as_ref().is_some_and(|rule| !rule.needs_approval())
            && query::row::<Revision>(reader, &keys::confirmed_rule(&authority.tenant, &authority.name))?
                < recovered
        {
            found.push(authority);
        }
    }
    Ok(found)
}

/// Whether `revision` follows a recovery, and a rule was set after it. That rule may have been unconfirmed then.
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
        if query::row(reader, &keys::confirmed_rule(&tenant, &name))? > Some(revision) {
            return Ok(true);
        }
    }
    Ok(false)
}
