//! The first-use rules that authorities have had since a recovery.
//!
//! A denial of a lost certificate names the device or the label that a rule derives for it. The rule is therefore kept
//! when it is replaced, so that the denial still applies.

use revoq_credentials::{Authority, AuthorityName, Fingerprint, FirstUse, LabelKey, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::apply::transaction::CommandTransaction;
use crate::certificates::command::NewCertificate;
use crate::{keys, query};

/// The maximum number of past rules of one authority, and of a tenant's deleted authorities together. Each first use
/// evaluates them. One more is stored, to show that the limit is exceeded.
pub(crate) const PAST_RULES_MAX: usize = 32;

/// Keeps the rule of an authority before it is replaced.
pub(crate) fn keep(transaction: &mut CommandTransaction<'_>, authority: &Authority) -> Result<(), ReadError> {
    let prefix = keys::past_rules(&authority.tenant, Some(&authority.name));
    authority.first_use.iter().try_for_each(|rule| store(transaction, &prefix, rule))
}

/// Applies the rules of a deleted authority to the whole tenant, because no new certificate is linked to it.
pub(crate) fn keep_for_tenant(
    transaction: &mut CommandTransaction<'_>,
    deleted: &Authority,
) -> Result<(), ReadError> {
    let prefix = keys::past_rules(&deleted.tenant, None);
    let past = stored(transaction, &deleted.tenant, Some(&deleted.name))?;
    past.iter().chain(&deleted.first_use).try_for_each(|rule| store(transaction, &prefix, rule))
}

fn store(transaction: &mut CommandTransaction<'_>, prefix: &[u8], rule: &FirstUse) -> Result<(), ReadError> {
    if !query::lineages::gaps(transaction)?.is_empty()
        && query::derives_denials(transaction)?
        && transaction.scan_prefix(prefix.to_vec(), usize::MAX)?.len() <= PAST_RULES_MAX
    {
        let templates = Fingerprint::of(&revoq_rows::encode(&(rule.device(), rule.labels())));
        transaction.put([prefix, &templates.0].concat(), rule);
    }
    Ok(())
}

fn stored(
    reader: &dyn Reader,
    tenant: &TenantName,
    authority: Option<&AuthorityName>,
) -> Result<Vec<FirstUse>, ReadError> {
    query::rows(reader, keys::past_rules(tenant, authority), usize::MAX)
}

/// The current and past rules that may have applied to a certificate, or `None` if not all of them were kept.
pub(super) fn of_certificate(
    reader: &dyn Reader,
    new: &NewCertificate,
) -> Result<Option<Vec<FirstUse>>, ReadError> {
    let above = new.authority.iter().chain(new.registration.iter().flat_map(|of| &of.authorities));
    let mut rules = Vec::new();
    for name in above.map(Some).chain([None]) {
        let past = stored(reader, &new.tenant, name)?;
        if past.len() > PAST_RULES_MAX {
            return Ok(None);
        }
        let authority = name.map(|name| query::authority(reader, &new.tenant, name)).transpose()?.flatten();
        rules.extend(past.into_iter().chain(authority.and_then(|authority| authority.first_use)));
    }
    Ok(Some(rules))
}

/// Whether a current or past rule of a tenant gives devices a label with this key.
pub(super) fn derive_label(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &LabelKey,
) -> Result<bool, ReadError> {
    for authority in query::rows::<Authority>(reader, keys::authorities(tenant), usize::MAX)? {
        let past = stored(reader, tenant, Some(&authority.name))?;
        if past.iter().chain(&authority.first_use).any(|rule| rule.labels().contains_key(key)) {
            return Ok(true);
        }
    }
    Ok(false)
}
