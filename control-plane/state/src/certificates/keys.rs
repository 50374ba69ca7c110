//! [Row keys](crate::keys) for device certificates.
//!
//! | table | key | row |
//! |---|---|---|
//! | `ce` | id | [`Certificate`](revoq_credentials::Certificate); a deleted issued one stays until it expires |
//! | `cx` | id | its DER |
//! | `cf` | fingerprint | id |
//! | `ci` | SHA-256 of the issuer's DER, serial, id | – |
//! | `ct` | SHA-256 of the issuer's text in normal form, serial, id | – |
//! | `cr` | id | [`Registration`](crate::Registration) |
//! | `cj` | issuer name, serial, id | –; registered certificates |
//! | `cq` | tenant, issuer name, CRL partition, inverted notAfter, id | –; registered certificates |
//! | `cd` | tenant, device, id | –; this index and the next two omit deleted certificates |
//! | `ca` | tenant, authority (empty: registered leaf), time of issue, id | – |
//! | `cn` | tenant, time of issue, id | – |
//! | `ex` | tenant, notAfter, id | –; omits deleted certificates |
//! | `ei` | | the key in `ce` up to which `ex` is complete |
//! | `cy` | tenant, [key id](revoq_credentials::x509::key_id), id | –; omits deleted certificates |
//! | `cz` | | the key in `ce` up to which `cy` is complete |
//! | `yp` | tenant | [`RenewalPolicy`](crate::certificates::renewal::RenewalPolicy) |
//! | `yd` | tenant, device | [`EnrolmentToken`](crate::certificates::renewal::EnrolmentToken) |
//! | `yt` | fingerprint | tenant and device of an enrolment token |
//! | `yr` | id | [`Succession`](crate::certificates::renewal::Succession) |
//! | `ys` | id | the ids of the certificate's successors |
//! | `yi` | id | [`Ancestry`](crate::certificates::renewal::Ancestry) |
//! | `yv` | kind, key of the item | the last [`LineageChange`] of each item in the view |
//! | `yn` | tenant, lineage | the numbers of certificates with that lineage |
//! | `yz` | tenant, time of issue, id | –; deleted certificates that are kept for their successors |
//! | `cu` | tenant, id | –; certificates that were restored without their DER |

use revoq_credentials::lineage::{LineageChange, LineageId};
use revoq_credentials::x509::{CrlPartition, name_id};
use revoq_credentials::{AuthorityName, CertificateId, DeviceName, Fingerprint, Millis, Serial, TenantName};
use sha2::{Digest, Sha256};

use crate::keys::{RowKeyBuilder, table};

pub(crate) const CERTIFICATES: [u8; 2] = *b"ce";

pub(crate) fn certificate(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(&CERTIFICATES).bytes(&id.0).end()
}

pub(crate) fn certificate_der(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"cx").bytes(&id.0).end()
}

pub(crate) const CERTIFICATE_FINGERPRINTS: [u8; 2] = *b"cf";

pub(crate) fn certificate_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&CERTIFICATE_FINGERPRINTS).bytes(&fingerprint.0).end()
}

pub(crate) fn registration(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"cr").bytes(&id.0).end()
}

pub(crate) fn partitions(tenant: &TenantName, issuer: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"cq").text(tenant).bytes(&issuer.0).end()
}

/// The id follows. The first certificate of a partition is the last to expire.
pub(crate) fn partition(
    tenant: &TenantName,
    issuer: &[u8],
    partition: &CrlPartition,
    not_after: Millis,
) -> Vec<u8> {
    RowKeyBuilder(partitions(tenant, &name_id(issuer))).bytes(&partition.id.0).number(!not_after.0).end()
}

pub(crate) const ISSUER_SERIALS: [u8; 2] = *b"ci";

/// Certificates of an issuer (DER); serial and id follow.
pub(crate) fn issuer(issuer: &[u8]) -> Vec<u8> {
    RowKeyBuilder::of(&ISSUER_SERIALS).bytes(&Sha256::digest(issuer)).end()
}

/// Certificates of an issuer (DER) and serial; the id follows.
pub(crate) fn issuer_serial(issuer: &[u8], serial: &Serial) -> Vec<u8> {
    RowKeyBuilder(self::issuer(issuer)).serial(serial).end()
}

/// Registered certificates of an issuer (DER), however they encode its name; serial and id follow.
pub(crate) fn registered_by(issuer: &[u8]) -> Vec<u8> {
    RowKeyBuilder::of(b"cj").bytes(&name_id(issuer).0).end()
}

pub(crate) fn registered_serial(issuer: &[u8], serial: &Serial, id: &CertificateId) -> Vec<u8> {
    with_id(with_serial(registered_by(issuer), serial), id)
}

/// Appends a serial number to an index prefix.
pub(crate) fn with_serial(prefix: Vec<u8>, serial: &Serial) -> Vec<u8> {
    RowKeyBuilder(prefix).serial(serial).end()
}

/// Certificates of an issuer (text in normal form) and serial; the id follows.
pub(crate) fn issuer_text_serial(normal_form: &str, serial: &Serial) -> Vec<u8> {
    RowKeyBuilder::of(b"ct").bytes(&Sha256::digest(normal_form)).serial(serial).end()
}

/// Certificates of a device; the id follows.
pub(crate) fn of_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(b"cd").text(tenant).text(device).end()
}

/// Certificates of an authority, or registered leaves; time of issue and id follow.
pub(crate) fn of_authority(tenant: &TenantName, authority: Option<&AuthorityName>) -> Vec<u8> {
    RowKeyBuilder::of(b"ca").text(tenant).text(authority.map_or("", AuthorityName::as_str)).end()
}

/// Certificates of a tenant; time of issue and id follow.
pub(crate) fn of_tenant(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"cn").text(tenant).end()
}

pub(crate) const EXPIRING: [u8; 2] = *b"ex";

/// Certificates of a tenant by expiry time; the id follows.
pub(crate) fn expiring(tenant: &TenantName, not_after: Millis) -> Vec<u8> {
    RowKeyBuilder::of(&EXPIRING).text(tenant).number(not_after.0).end()
}

pub(crate) fn expiry_index_progress() -> Vec<u8> {
    table(*b"ei")
}

/// Certificates of a tenant for one private key; the id follows.
pub(crate) fn of_key(tenant: &TenantName, key: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"cy").text(tenant).bytes(&key.0).end()
}

pub(crate) fn key_index_progress() -> Vec<u8> {
    table(*b"cz")
}

/// Appends the time of issue to an index prefix.
pub(crate) fn issued(prefix: Vec<u8>, issued: Millis) -> Vec<u8> {
    RowKeyBuilder(prefix).number(issued.0).end()
}

/// Appends the certificate id to an index prefix.
pub(crate) fn with_id(prefix: Vec<u8>, id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder(prefix).bytes(&id.0).end()
}

pub(crate) fn renewal_policy(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"yp").text(tenant).end()
}

pub(crate) const ENROLMENT_TOKENS: [u8; 2] = *b"yd";

pub(crate) fn enrolment_tokens(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&ENROLMENT_TOKENS).text(tenant).end()
}

pub(crate) fn enrolment_token(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(enrolment_tokens(tenant)).text(device).end()
}

pub(crate) const ENROLMENT_FINGERPRINTS: [u8; 2] = *b"yt";

pub(crate) fn enrolment_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&ENROLMENT_FINGERPRINTS).bytes(&fingerprint.0).end()
}

pub(crate) fn ancestry(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"yi").bytes(&id.0).end()
}

pub(crate) const LINEAGE_VIEW: [u8; 2] = *b"yv";

pub(crate) fn lineages(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&LINEAGE_VIEW).bytes(b"d").text(tenant).end()
}

pub(crate) fn exemptions(tenant: Option<&TenantName>) -> Vec<u8> {
    tenant.into_iter().fold(RowKeyBuilder::of(&LINEAGE_VIEW).bytes(b"e"), RowKeyBuilder::text).end()
}

/// The key of the item that a change concerns.
pub(crate) fn lineage_item(change: &LineageChange) -> Vec<u8> {
    let key = match change {
        LineageChange::Certificate(of, _) => RowKeyBuilder::of(&LINEAGE_VIEW).bytes(b"c").bytes(&of.0),
        LineageChange::Definition(tenant, id, _) => RowKeyBuilder(lineages(tenant)).number(id.0),
        LineageChange::Exemption(tenant, subject, _) => {
            RowKeyBuilder(exemptions(Some(tenant))).bytes(&Sha256::digest(subject))
        }
        LineageChange::Gaps(_) => RowKeyBuilder::of(&LINEAGE_VIEW).bytes(b"g"),
    };
    key.end()
}

pub(crate) fn lineage_counts(tenant: &TenantName, id: LineageId) -> Vec<u8> {
    RowKeyBuilder::of(b"yn").text(tenant).number(id.0).end()
}

pub(crate) fn deleted_predecessors(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"yz").text(tenant).end()
}

pub(crate) fn succession(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"yr").bytes(&id.0).end()
}

pub(crate) fn successors(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"ys").bytes(&id.0).end()
}

pub(crate) const INCOMPLETE: [u8; 2] = *b"cu";

/// Certificates that were restored without their DER; the id follows.
pub(crate) fn incomplete(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&INCOMPLETE).text(tenant).end()
}
