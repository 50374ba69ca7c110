//! The way in which release 0.4.0 accounts for the administrative changes that a recovery may have lost.
//!
//! This code is frozen: after a crash, a replica applies that release's commands again, and must write the same
//! rows. In format 5 it adds no row, and rejects certificates only on behalf of an earlier recovery.

pub(crate) mod alias_updates;
pub(crate) mod aliases;
mod issuers;
pub(crate) mod missed_dates;
pub(crate) mod past_rules;
pub(crate) mod registrations;
pub(crate) mod rules;
pub(crate) mod unknown_issuers;

use revoq_credentials::{Revision, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::{audit, format, recovery};

/// Whether the cluster was recovered before format 5.
pub fn has_recovery(reader: &dyn Reader) -> Result<bool, ReadError> {
    let first = recovery::query::gaps(reader)?.first().copied();
    first.map_or(Ok(false), |gap| format::precedes_format_5(reader, gap.revision))
}

/// Whether a revision may be a denial whose fence release 0.4.0 has withheld. Always false until the upgrade is final.
pub fn needs_repeat(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Revision,
) -> Result<bool, ReadError> {
    let is_denial =
        |action: &str| matches!(action, "suspend" | "revoke" | "delete") || action.starts_with("crl.");
    Ok(format::precedes_format_5(reader, revision)?
        && format::has_format_5(reader)?
        && (recovery::query::gaps(reader)?.first().is_some_and(|gap| gap.revision <= revision)
            || missed_dates::includes(reader, scope, revision)?)
        && audit::query::audit_at(reader, revision, 1)?.iter().all(|entry| is_denial(&entry.action)))
}

/// Whether commands add aliases and past rules.
fn keeps_aliases(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(recovery::query::tracks_lost_certificates(reader)? && !format::has_format_5(reader)?)
}
