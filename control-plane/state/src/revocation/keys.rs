//! [Row keys](crate::keys) for denials and revocation lists.
//!
//! | table | key | row |
//! |---|---|---|
//! | `pc` | tenant, authority | [`CrlEdition`](crate::revocation::CrlEdition) |
//! | `pg` | | the last revision that may have changed a published status |
//! | `pt` | a key of `dn`, `te`, `au` or `sr` | the time since which that row denies credentials |
//! | `sr` | tenant, SHA-256 of the issuer's DER, serial, SHA-256 of its key | [`RevokedSerial`] |
//! | `ns` | tenant | the number of revoked serial numbers |
//! | `ls` | tenant, source | [`CrlSource`](crate::revocation::crl::CrlSource) |
//! | `li` | tenant, issuer name, source id | id and name of the source |
//! | `le` | source id, serial with its sign | the reason of a list entry |
//! | `lm` | id | the certificate's [listings](crate::revocation::crl::CertificateListing) |
//! | `lo` | a key of `sr` | the source that revoked the serial number |
//! | `lh` | tenant, source, SHA-256 of the key unless it is the source's own | [`IssuerHold`](revoq_credentials::IssuerHold) |
//! | `lg` | source id | a removed source, until its entries are deleted |
//! | `lu` | tenant, issuer name, serial, SHA-256 of its key | a [`RevokedSerial`] that broker nodes do not receive |
//! | `ln` | tenant | the number of rows in `lu` |
//! | `kc` | tenant, [key id](revoq_credentials::x509::key_id) | –; compromised keys |
//! | `kb` | tenant, key id of the authority if there is one | [`Cutoff`](super::rows::Cutoff) |
//! | `dd` | tenant, device | [`DeviceDenial`](revoq_credentials::DeviceDenial) |
//! | `dn` | fingerprint | [`Denial`](revoq_credentials::Denial): the denied set |
//! | `dx` | notAfter, fingerprint | – |
//! | `dp` | notAfter, fingerprint | a [`Denial`](revoq_credentials::Denial) that was pruned from the denied set |
//! | `da` | fingerprint | that fingerprint, and the revision that registered it again after its deletion |
//! | `dh` | | the pruning horizon |
//! | `sd` | tenant | –; tenants that follow the CRL distribution points in their certificates |
//! | `uh` | tenant, encoded target | [`Suspension`](super::suspension::Suspension) |
//! | `ur` | revision | the tenant and the change of a batch |
//! | `ut` | tenant, change | [`ChangeCounts`](crate::revocation::suspension::ChangeCounts) |
//! | `uc` | tenant, change, revision | that revision; the change's batches that have an event |

use revoq_credentials::{
    AuthorityName, CertificateId, CrlSourceName, DeviceName, Fingerprint, Millis, Revision, RevokedSerial,
    Serial, TenantName,
};
use sha2::{Digest, Sha256};

use super::suspension::SuspensionTarget;
use crate::keys::{RowKeyBuilder, name_hashes, table};

pub(crate) fn suspensions(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"uh").text(tenant).end()
}

pub(crate) fn suspension(tenant: &TenantName, target: &SuspensionTarget) -> Vec<u8> {
    RowKeyBuilder(suspensions(tenant)).bytes(&revoq_rows::encode(target)).end()
}

pub(crate) fn batch_change(revision: Revision) -> Vec<u8> {
    RowKeyBuilder::of(b"ur").number(revision.0).end()
}

pub(crate) fn change_counts(tenant: &TenantName, id: u64) -> Vec<u8> {
    RowKeyBuilder::of(b"ut").text(tenant).number(id).end()
}

pub(crate) fn change_batches(tenant: &TenantName, id: u64) -> Vec<u8> {
    RowKeyBuilder::of(b"uc").text(tenant).number(id).end()
}

pub(crate) fn change_batch(tenant: &TenantName, id: u64, revision: Revision) -> Vec<u8> {
    RowKeyBuilder(change_batches(tenant, id)).number(revision.0).end()
}

pub(crate) fn crl_edition(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"pc").text(tenant).text(authority).end()
}

pub(crate) fn status_changed() -> Vec<u8> {
    table(*b"pg")
}

pub(crate) fn denied_since(row_key: &[u8]) -> Vec<u8> {
    RowKeyBuilder::of(b"pt").bytes(row_key).end()
}

pub(crate) const REVOKED_SERIALS: [u8; 2] = *b"sr";

pub(crate) fn revoked_serials(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&REVOKED_SERIALS).text(tenant).end()
}

pub(crate) fn revoked_serial(revoked: &RevokedSerial) -> Vec<u8> {
    let RevokedSerial { tenant, issuer, serial, issuer_key, .. } = revoked;
    let key = RowKeyBuilder(revoked_serials(tenant)).bytes(&Sha256::digest(issuer)).serial(serial);
    key.bytes(&Sha256::digest(issuer_key)).end()
}

pub(crate) fn revoked_serial_count(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"ns").text(tenant).end()
}

pub(crate) const CRL_SOURCES: [u8; 2] = *b"ls";

pub(crate) fn crl_sources(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&CRL_SOURCES).text(tenant).end()
}

pub(crate) fn crl_source(tenant: &TenantName, name: &CrlSourceName) -> Vec<u8> {
    RowKeyBuilder(crl_sources(tenant)).text(name).end()
}

/// Sources with an issuer name.
pub(crate) fn crl_issuer(tenant: &TenantName, issuer: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"li").text(tenant).bytes(&issuer.0).end()
}

pub(crate) fn crl_of_issuer(tenant: &TenantName, issuer: &Fingerprint, source: Revision) -> Vec<u8> {
    RowKeyBuilder(crl_issuer(tenant, issuer)).number(source.0).end()
}

pub(crate) fn crl_entry(source: Revision, serial: &[u8]) -> Vec<u8> {
    RowKeyBuilder::of(b"le").number(source.0).bytes(serial).end()
}

pub(crate) fn certificate_listings(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"lm").bytes(&id.0).end()
}

pub(crate) fn serial_origin(revoked: &RevokedSerial) -> Vec<u8> {
    RowKeyBuilder::of(b"lo").bytes(&revoked_serial(revoked)).end()
}

pub(crate) const ISSUER_HOLDS: [u8; 2] = *b"lh";

pub(crate) fn issuer_holds(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&ISSUER_HOLDS).text(tenant).end()
}

pub(crate) fn issuer_hold(tenant: &TenantName, source: &CrlSourceName) -> Vec<u8> {
    RowKeyBuilder(issuer_holds(tenant)).text(source).end()
}

pub(crate) const REMOVED_CRL_SOURCES: [u8; 2] = *b"lg";

pub(crate) fn removed_crl_source(source: Revision) -> Vec<u8> {
    RowKeyBuilder::of(&REMOVED_CRL_SOURCES).number(source.0).end()
}

pub(crate) const UNSEEN_SERIALS: [u8; 2] = *b"lu";

pub(crate) fn unseen_serials_of(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&UNSEEN_SERIALS).text(tenant).end()
}

/// Revocations of a serial number; the SHA-256 of the issuer's key follows.
pub(crate) fn unseen_serials(tenant: &TenantName, issuer: &Fingerprint, serial: &Serial) -> Vec<u8> {
    RowKeyBuilder(unseen_serials_of(tenant)).bytes(&issuer.0).serial(serial).end()
}

pub(crate) fn unseen_serial(revoked: &RevokedSerial) -> [Vec<u8>; 2] {
    name_hashes(&revoked.issuer).map(|name| {
        let prefix = unseen_serials(&revoked.tenant, &name, &revoked.serial);
        RowKeyBuilder(prefix).bytes(&Sha256::digest(&revoked.issuer_key)).end()
    })
}

pub(crate) fn unseen_serial_count(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"ln").text(tenant).end()
}

pub(crate) fn compromised_key(tenant: &TenantName, key: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"kc").text(tenant).bytes(&key.0).end()
}

pub(crate) fn cutoff(tenant: &TenantName, authority: Option<&Fingerprint>) -> Vec<u8> {
    RowKeyBuilder::of(b"kb").text(tenant).bytes(authority.map_or(&[][..], |key| &key.0)).end()
}

pub(crate) const DENIED: [u8; 2] = *b"dn";

pub(crate) fn denied(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&DENIED).bytes(&fingerprint.0).end()
}

pub(crate) const REGISTERED_AGAIN: [u8; 2] = *b"da";

pub(crate) fn registered_again(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&REGISTERED_AGAIN).bytes(&fingerprint.0).end()
}

/// Denials by the expiry time of their credentials; the fingerprint follows.
pub(crate) fn denied_until(not_after: Millis) -> Vec<u8> {
    RowKeyBuilder::of(b"dx").number(not_after.0).end()
}

pub(crate) fn denied_expiry(not_after: Millis, fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder(denied_until(not_after)).bytes(&fingerprint.0).end()
}

pub(crate) const PRUNED: [u8; 2] = *b"dp";

/// Pruned denials by the expiry time of their credentials; the fingerprint follows.
pub(crate) fn pruned_until(not_after: Millis) -> Vec<u8> {
    RowKeyBuilder::of(&PRUNED).number(not_after.0).end()
}

pub(crate) fn pruned(not_after: Millis, fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder(pruned_until(not_after)).bytes(&fingerprint.0).end()
}

pub(crate) fn horizon() -> Vec<u8> {
    table(*b"dh")
}

pub(crate) const CRL_DISCOVERY: [u8; 2] = *b"sd";

pub(crate) fn crl_discovery(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&CRL_DISCOVERY).text(tenant).end()
}

pub(crate) const DENIED_DEVICES: [u8; 2] = *b"dd";

pub(crate) fn denied_device(tenant: &TenantName, name: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(&DENIED_DEVICES).text(tenant).text(name).end()
}
