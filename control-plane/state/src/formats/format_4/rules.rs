//! Tracks the changes and confirmations of first-use rules after a recovery.

use revoq_credentials::{Authority, AuthorityName, FirstUse, Revision, State, TenantName};
use revoq_rows::{ReadError, Reader};

use super::past_rules;
use crate::error::Error;
use crate::formats::keys;
use crate::lifecycle::authorities::links;
use crate::transaction::CommandTransaction;
use crate::{authorities, format, read, recovery};

/// Stored instead of the revision of a confirmation, to keep a rule in doubt even if it ends. That applies once an
/// unconfirmed rule has registered a certificate, and if the authority's past templates are uncertain.
pub(crate) const NEEDS_CONFIRMATION: Revision = Revision(0);

/// The authority whose rule can be set. A deleted one qualifies until its rule is confirmed.
pub(crate) fn authority_of_rule(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Authority>, ReadError> {
    let Some(found) = read::row::<Authority>(reader, &authorities::keys::authority(tenant, name))? else {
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
    let recovered = recovery::query::gaps(reader)?.last().map(|gap| gap.revision);
    Ok(confirmed(reader, tenant, name)? < recovered && format::derives_denials(reader)?)
}

pub(crate) fn needs_confirmation(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    Ok(confirmed(reader, &authority.tenant, &authority.name)? == Some(NEEDS_CONFIRMATION))
}

fn confirmed(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Revision>, ReadError> {
    read::row(reader, &keys::confirmed_rule(tenant, name))
}

/// Records that the rule of an authority is about to change.
pub(crate) fn note_change(
    transaction: &mut CommandTransaction<'_>,
    before: &Authority,
    authority: &Authority,
) -> Result<(), Error> {
    if before.first_use.is_some() {
        keep_rule(transaction, before, before.first_use.as_ref())?;
    }
    if authority.status.state != State::Deleted {
        admit_templates(transaction, authority, before.first_use.as_ref())?;
    }
    // An operator who only stops the rule has not dealt with the certificates that it has registered.
    if accepts_unknown(authority) || !accepts_unknown(before) {
        confirm_rule(transaction, authority, Some(before))?;
    }
    Ok(())
}

/// Adds a rule of an authority to its [`past_rules`].
pub(crate) fn keep_rule(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    rule: Option<&FirstUse>,
) -> Result<(), ReadError> {
    if let Some((key, past)) = past_rules::entry(transaction, authority, rule)? {
        transaction.put(key, &past);
    }
    Ok(())
}

/// Records the rule of a new authority, and requests an update of the aliases if more templates apply below it now.
pub(crate) fn admit_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), Error> {
    confirm_rule(transaction, authority, None)?;
    admit_templates(transaction, authority, None)?;
    if authority.sealed_key.is_none() && note_extension(transaction, &authority.tenant, &authority.der)? {
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Requests an update of a tenant's aliases if an untrusted DER intermediate may connect certificates to more templates.
pub(crate) fn admit_intermediate(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), ReadError> {
    if !note_extension(transaction, tenant, der)? {
        return Ok(());
    }
    let all = read::rows::<Authority>(transaction, authorities::keys::authorities(tenant), usize::MAX)?;
    let external = all.iter().filter(|authority| authority.sealed_key.is_none());
    let (deleted, present): (Vec<_>, Vec<_>) =
        external.partition(|authority| authority.status.state == State::Deleted);
    // The update of a deleted authority reads the whole tenant, so one such update is enough.
    for authority in present.iter().chain(deleted.first()) {
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Records a new DER CA certificate that may restore a lost path. Returns whether that path
/// can lead to other templates.
fn note_extension(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    if !past_rules::may_be_extended_by(transaction, tenant, der)? {
        return Ok(false);
    }
    // The fences of earlier denials wait for the end of the migration.
    if !format::is_migrating(transaction)? {
        let revision = transaction.revision;
        transaction.put(keys::path_extended(tenant), &revision);
    }
    past_rules::differ(transaction, tenant)
}

/// In a recovered cluster, requests an update of the aliases if a rule has other templates than `before`.
fn admit_templates(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    before: Option<&FirstUse>,
) -> Result<(), Error> {
    if has_new_templates(transaction, authority, before)? {
        past_rules::check_limit(transaction, authority)?;
        keep_rule(transaction, authority, authority.first_use.as_ref())?;
        links::queue_alias_update(transaction, authority);
    }
    Ok(())
}

/// Records that an operator has set a rule since the latest recovery. A replayed rule predates that recovery.
fn confirm_rule(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    before: Option<&Authority>,
) -> Result<(), ReadError> {
    let Authority { tenant, name, .. } = authority;
    let now = transaction.revision;
    let is_needed = needs_confirmation(transaction, authority)?;
    if (authority.first_use.is_none() && !is_needed)
        || !format::derives_denials(transaction)?
        || format::has_format_5(transaction)?
        || recovery::query::restored(transaction)?.is_some()
    {
        return Ok(());
    }
    // Release 0.4.0 withholds the fences of denials before this revision.
    let since = match recovery::query::gaps(transaction)?.last() {
        Some(_) if !predates_recovery(transaction, tenant, name)? => return Ok(()),
        // The rule is not in doubt, but only a denial in format 4 reaches the certificates that the rule will register.
        Some(gap) if !is_needed && !before.is_some_and(accepts_unknown) => {
            gap.revision.max(format::migration_end(transaction)?.unwrap_or(now))
        }
        _ => now,
    };
    transaction.put(keys::confirmed_rule(tenant, name), &since);
    Ok(())
}

/// Whether the rule of an authority in a recovered cluster has other templates than `before`.
fn has_new_templates(
    reader: &dyn Reader,
    authority: &Authority,
    before: Option<&FirstUse>,
) -> Result<bool, ReadError> {
    let Some(rule) = &authority.first_use else { return Ok(false) };
    Ok(before.is_none_or(|before| (before.device(), before.labels()) != (rule.device(), rule.labels()))
        && super::keeps_aliases(reader)?)
}
