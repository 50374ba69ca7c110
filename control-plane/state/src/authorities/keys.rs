//! [Row keys](crate::keys) for authorities.
//!
//! | table | key | row |
//! |---|---|---|
//! | `au` | tenant, authority | [`Authority`](revoq_credentials::Authority), including deleted ones |
//! | `af` | fingerprint | tenant and name of an authority that is not deleted |
//! | `aq` | tenant, authority | [`AuthorityRequest`](crate::authorities::AuthorityRequest) |
//! | `xk` | tenant, authority | [`ExternalKeyRow`](crate::authorities::ExternalKeyRow), also for a deleted authority |
//! | `xu` | tenant, authority, fingerprint | [`UnrecordedCertificate`](crate::authorities::UnrecordedCertificate) |
//! | `ck` | issuer name of an intermediate, id of the leaf registered with it | – |
//! | `cs` | subject name of an intermediate, SHA-256 of tenant and intermediate, id | – |
//! | `ia` | tenant, subject name, fingerprint | [`KnownIntermediate`](revoq_credentials::KnownIntermediate) |
//! | `lq` | tenant | the revision at which its authorities were last queued for linking again |
//! | `lv` | tenant | the revision that last added a CA to its hierarchy |
//! | `cb` | tenant, authority, id | –; registered certificates that are linked to the authority |
//! | `co` | tenant, authority, id | –; certificates of other tenants below the authority. They may be deleted |
//! | `lp` | tenant, authority | tenant and name of an authority whose certificates are not all linked yet |
//! | `na` | tenant, authority | certificates of an authority |

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{AuthorityName, Fingerprint, TenantName};
use sha2::{Digest, Sha256};

use crate::keys::RowKeyBuilder;

pub(crate) const AUTHORITIES: [u8; 2] = *b"au";

pub(crate) fn authorities(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&AUTHORITIES).text(tenant).end()
}

pub(crate) fn authority(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(&AUTHORITIES).text(tenant).text(name).end()
}

pub(crate) const AUTHORITY_REQUESTS: [u8; 2] = *b"aq";

pub(crate) fn authority_requests(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&AUTHORITY_REQUESTS).text(tenant).end()
}

pub(crate) fn authority_request(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder(authority_requests(tenant)).text(name).end()
}

pub(crate) const EXTERNAL_KEYS: [u8; 2] = *b"xk";

pub(crate) fn external_key(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(&EXTERNAL_KEYS).text(tenant).text(name).end()
}

/// The unrecorded certificates of one tenant, or of all.
pub(crate) fn unrecorded_in(tenant: Option<&TenantName>) -> Vec<u8> {
    tenant.into_iter().fold(RowKeyBuilder::of(b"xu"), RowKeyBuilder::text).end()
}

/// The unrecorded certificates of an authority; the fingerprint follows.
pub(crate) fn unrecorded(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder(unrecorded_in(Some(tenant))).text(name).end()
}

pub(crate) fn authority_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"af").bytes(&fingerprint.0).end()
}

/// Certificates that were registered with an intermediate from this issuer; the id follows.
pub(crate) fn companion_issuer(issuer: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"ck").bytes(&issuer.0).end()
}

pub(crate) const ANNOUNCED_INTERMEDIATES: [u8; 2] = *b"ia";

pub(crate) fn announced_intermediates(tenant: &TenantName, subject: Option<&Fingerprint>) -> Vec<u8> {
    RowKeyBuilder::of(&ANNOUNCED_INTERMEDIATES).text(tenant).bytes(subject.map_or(&[], |name| &name.0)).end()
}

pub(crate) fn announced_intermediate(tenant: &TenantName, der: &[u8]) -> Option<Vec<u8>> {
    let named = announced_intermediates(tenant, Some(&CertificateSummary::of(der)?.subject));
    Some(RowKeyBuilder(named).bytes(&Sha256::digest(der)).end())
}

pub(crate) const INTERMEDIATES: [u8; 2] = *b"cs";

/// Intermediates with a subject name.
pub(crate) fn intermediates(subject: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&INTERMEDIATES).bytes(&subject.0).end()
}

/// A tenant's certificates that were registered with this intermediate (DER); the id follows. `None` if the
/// intermediate is malformed.
pub(crate) fn intermediate(tenant: &TenantName, der: &[u8]) -> Option<[Vec<u8>; 2]> {
    let digest = Sha256::new().chain_update(tenant.as_str()).chain_update([0]).chain_update(der).finalize();
    let CertificateSummary { subject, exact_subject, .. } = CertificateSummary::of(der)?;
    Some([subject, exact_subject].map(|name| RowKeyBuilder(intermediates(&name)).bytes(&digest).end()))
}

/// Registered certificates that are linked to an authority; the id follows.
pub(crate) fn linked(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"cb").text(tenant).text(authority).end()
}

/// Certificates of other tenants below an authority; the id follows.
pub(crate) fn overlaps(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"co").text(tenant).text(authority).end()
}

pub(crate) const LINKING: [u8; 2] = *b"lp";

pub(crate) fn linking_in(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&LINKING).text(tenant).end()
}

pub(crate) fn linking(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder(linking_in(tenant)).text(authority).end()
}

pub(crate) fn linking_restarted(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"lq").text(tenant).end()
}

pub(crate) fn hierarchy_revision(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"lv").text(tenant).end()
}

pub(crate) fn authority_count(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"na").text(tenant).text(name).end()
}
