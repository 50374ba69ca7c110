//! Hides the owner of a name, certificate or token from calls that are limited to another tenant.
//!
//! The text of a refusal is part of the hashed audit log, so `apply` must keep producing it. It is redacted
//! on output: in the error, and in the audit entries that a scoped call lists.

use revoq_credentials::{AuditEntry, Fingerprint, Refusal, TenantName};
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use crate::access::AuthorizationProof;

/// All that a scoped call learns about a conflict with another tenant.
const IN_USE: &str = "it is in use";

/// Resource kinds whose conflicts never involve a second tenant. All other conflicts are redacted.
const UNIQUE_PER_TENANT: [&str; 5] =
    ["tenant", "administrator", "authority", "device", "certificate with serial number"];

/// Redacts a refusal for a call that is limited to `scope`.
pub(crate) fn redact_refusal(
    reader: &dyn Reader,
    scope: &TenantName,
    refusal: Refusal,
) -> Result<Refusal, ReadError> {
    match refusal {
        Refusal::Exists { what, value, .. } if !is_within(reader, scope, &what, &value)? => {
            // Other values come from the request, but a token's id is derived by the cluster.
            let value = if what == "token" { "…".to_owned() } else { value };
            Ok(Refusal::Exists { what, value, remedy: IN_USE.to_owned() })
        }
        refusal => Ok(refusal),
    }
}

/// Redacts an entry for a scoped call. Its hash still covers the original text.
pub(crate) fn redact_entry(entry: &mut AuditEntry) {
    let Some(query::AuditedConflict { what, device }) = query::audited_conflict(entry) else { return };
    if !UNIQUE_PER_TENANT.contains(&what) {
        let detail = format!("{what} exists already; {IN_USE}");
        // The id in the subject of a duplicate token is the id of the existing token.
        if let ("token", Some(device)) = (what, device) {
            entry.subject = format!("token … of device {device}");
        }
        entry.detail = detail;
    }
}

/// Returns the error for a token that equals a username, or the reverse. The existing credential may belong
/// to any tenant, so only cluster-wide callers are given the `reason`.
pub(crate) fn secret_in_use(permit: AuthorizationProof<'_>, field: &'static str, reason: &str) -> Error {
    let reason = if permit.caller().bound_to().is_some() { IN_USE } else { reason };
    Error::invalid(field, "…", format!("{reason}; choose another"))
}

/// Whether the conflicting resource belongs to `scope`.
fn is_within(reader: &dyn Reader, scope: &TenantName, what: &str, value: &str) -> Result<bool, ReadError> {
    let owner = match (what, value.parse::<Fingerprint>(), value.parse()) {
        ("certificate with fingerprint", Ok(fingerprint), _) => {
            query::certificate_by_fingerprint(reader, &fingerprint)?.map(|found| found.tenant)
        }
        ("authority with fingerprint", Ok(fingerprint), _) => {
            query::authority_by_fingerprint(reader, &fingerprint)?.map(|found| found.tenant)
        }
        ("token", _, Ok(id)) => query::token_by_id(reader, &id)?.map(|found| found.tenant),
        _ => return Ok(UNIQUE_PER_TENANT.contains(&what)),
    };
    Ok(owner.as_ref() == Some(scope))
}
