//! The work that older formats have left to do.

use revoq_credentials::{Authority, Feature, Millis, TenantName};
use revoq_rows::{ReadError, Reader};

use super::keys;
use crate::authorities::query::queued_for_linking;
use crate::cluster::query::cluster;
use crate::format::{has_format_4, is_in_use, is_migrated};
use crate::logins::query::jwt;
use crate::read::row;
use crate::revocation::query::horizon;

/// Whether [`Operation::Repair`](crate::Operation::Repair) has work to do: the
/// migration is unfinished, the pruning horizon is in the future, or a deleted tenant still has rows.
pub fn needs_repair(reader: &dyn Reader, now: Millis) -> Result<bool, ReadError> {
    Ok(!is_migrated(reader)? || horizon(reader)? > now || jwt::next_removal(reader)?.is_some())
}

/// Whether the state is older than format 4, so that the cluster must migrate it before any other change.
pub fn needs_migration(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(!has_format_4(reader)? && cluster(reader)?.is_some())
}

/// Whether the state is older than format 7, so that the cluster must not serve devices yet.
pub fn precedes_format_7(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(!is_in_use(reader, Feature::Format7)? && cluster(reader)?.is_some())
}

/// The number of names, labels and times that are kept because a lost registration may have had them.
pub fn alias_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::alias_count())?.unwrap_or_default())
}

/// Whether certificates below an authority may still lack the aliases of its new templates.
pub fn has_alias_update(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::alias_update(&authority.tenant, &authority.name))?.is_some())
}

/// The first authority for which [`has_alias_update`] holds, in one tenant or in all.
pub fn next_alias_update(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Option<Authority>, ReadError> {
    for authority in queued_for_linking(reader, tenant)? {
        if has_alias_update(reader, &authority)? {
            return Ok(Some(authority));
        }
    }
    Ok(None)
}
