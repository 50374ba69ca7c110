//! [Row keys](crate::keys) for migrations and older formats.
//!
//! | table | key | row |
//! |---|---|---|
//! | `cu` | tenant, id | –; certificates that were restored without their DER |
//! | `jm` | tenant, issuer | its `iss` at the audit entry that the migration to format 4 has reached |
//! | `ya` | tenant, authority | –; before format 4: another authority has renewed a certificate below this one |
//! | `yx` | tenant, SHA-256 of the issuer's DER, id | –; before format 4: certificates with a successor from another issuer, until they are revoked with it |
//! | `ym` | fingerprint, or SHA-256 of an audit subject | during the migration to format 4, the audit entry of a certificate without a row, or of an authority's rule |
//! | `rp` | | progress of the migration to format 3 |
//! | `r4` | | progress of the migration to format 4 |

use revoq_credentials::{AuthorityName, Fingerprint, TenantName};
use sha2::{Digest, Sha256};

use crate::keys::{RowKeyBuilder, jwt_rows, table};

pub(crate) const INCOMPLETE: [u8; 2] = *b"cu";

/// Certificates that were restored without their DER; the id follows.
pub(crate) fn incomplete(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&INCOMPLETE).text(tenant).end()
}

pub(crate) const JWT_PAST_ISSUERS: [u8; 2] = *b"jm";

pub(crate) fn jwt_past_issuer(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_PAST_ISSUERS, tenant)).text(name).end()
}

pub(crate) fn format_4() -> Vec<u8> {
    table(*b"r4")
}

pub(crate) fn repair() -> Vec<u8> {
    table(*b"rp")
}

pub(crate) const AUDITED: [u8; 2] = *b"ym";

pub(crate) fn audited(digest: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&AUDITED).bytes(&digest.0).end()
}

pub(crate) const EXCHANGED: [u8; 2] = *b"yx";

pub(crate) fn exchanged_in(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&EXCHANGED).text(tenant).end()
}

pub(crate) fn exchanged(tenant: &TenantName, issuer: &[u8]) -> Vec<u8> {
    RowKeyBuilder(exchanged_in(tenant)).bytes(&Sha256::digest(issuer)).end()
}

pub(crate) fn renewed_elsewhere_in(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"ya").text(tenant).end()
}

pub(crate) fn renewed_elsewhere(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder(renewed_elsewhere_in(tenant)).text(authority).end()
}
