//! Row keys. A key is a two-letter table prefix followed by its components. Strings end in a zero byte and
//! numbers are big-endian. No name contains a zero byte, so keys are unambiguous and sort by their
//! components.
//!
//! A *name* is a [`name_id`]. Rows that the migration to format 4 has not reached have the SHA-256 of the DER
//! name instead. Functions that return two keys return those of format 4 and format 3, and readers try both.
//!
//! | table | key | row |
//! |---|---|---|
//! | `cl` | | [`Cluster`](crate::Cluster) |
//! | `te` | tenant | [`Tenant`](crate::Tenant), including deleted ones, because names are never reused |
//! | `au` | tenant, authority | [`Authority`](crate::Authority), including deleted ones |
//! | `af` | fingerprint | tenant and name of an authority that is not deleted |
//! | `aq` | tenant, authority | [`AuthorityRequest`](crate::subordinate::AuthorityRequest) |
//! | `pc` | tenant, authority | [`CrlEdition`](crate::publication::CrlEdition) |
//! | `pg` | | the last revision that may have changed a published status |
//! | `pt` | a key of `dn`, `te`, `au` or `sr` | the time since which that row denies credentials |
//! | `de` | tenant, device | [`Device`](crate::Device) |
//! | `la` | tenant, key, value, device | – |
//! | `lc` | | the revision at which the labels of any device last changed |
//! | `ce` | id | [`Certificate`](crate::Certificate); a deleted issued one stays until it expires |
//! | `cx` | id | its DER |
//! | `cf` | fingerprint | id |
//! | `ci` | SHA-256 of the issuer's DER, serial, id | – |
//! | `ct` | SHA-256 of the issuer's text in normal form, serial, id | – |
//! | `cr` | id | [`Registration`](crate::Registration) |
//! | `ck` | issuer name of an intermediate, id of the leaf registered with it | – |
//! | `cs` | subject name of an intermediate, SHA-256 of tenant and intermediate, id | – |
//! | `cj` | issuer name, serial, id | –; registered certificates |
//! | `cq` | tenant, issuer name, CRL partition, inverted notAfter, id | –; registered certificates |
//! | `ia` | tenant, subject name, fingerprint | [`KnownIntermediate`](crate::KnownIntermediate) |
//! | `lq` | tenant | the revision at which its authorities were last queued for linking again |
//! | `cb` | tenant, authority, id | –; registered certificates that are linked to the authority |
//! | `co` | tenant, authority, id | –; certificates of other tenants below the authority. They may be deleted |
//! | `cu` | tenant, id | –; certificates that were restored without their DER |
//! | `lp` | tenant, authority | tenant and name of an authority whose certificates are not all linked yet |
//! | `sr` | tenant, SHA-256 of the issuer's DER, serial, SHA-256 of its key | [`RevokedSerial`](crate::RevokedSerial) |
//! | `ns` | tenant | the number of revoked serial numbers |
//! | `ls` | tenant, source | [`CrlSource`](crate::crl::CrlSource) |
//! | `li` | tenant, issuer name, source id | id and name of the source |
//! | `le` | source id, serial with its sign | the reason of a list entry |
//! | `lm` | id | the certificate's [listings](crate::crl::CertificateListing) |
//! | `lo` | a key of `sr` | the source that revoked the serial number |
//! | `lh` | tenant, source, SHA-256 of the key unless it is the source's own | [`IssuerHold`](crate::IssuerHold) |
//! | `lg` | source id | a removed source, until its entries are deleted |
//! | `lu` | tenant, issuer name, serial, SHA-256 of its key | a [`RevokedSerial`](crate::RevokedSerial) that broker nodes do not receive |
//! | `ln` | tenant | the number of rows in `lu` |
//! | `kc` | tenant, [key id](crate::x509::key_id) | –; compromised keys |
//! | `cd` | tenant, device, id | –; this index and the next two omit deleted certificates |
//! | `ca` | tenant, authority (empty: registered leaf), time of issue, id | – |
//! | `cn` | tenant, time of issue, id | – |
//! | `ex` | tenant, notAfter, id | –; omits deleted certificates |
//! | `ei` | | the key in `ce` up to which `ex` is complete |
//! | `pw` | tenant, username | [`Password`](crate::Password) |
//! | `pf` | fingerprint | tenant and username of a password |
//! | `pd` | tenant, device, username | username |
//! | `to` | fingerprint | [`Token`](crate::Token) |
//! | `td` | tenant, device, fingerprint | – |
//! | `ji` | tenant, issuer | [`JwtIssuer`] |
//! | `jn` | tenant | the number of JWT issuers that were ever created |
//! | `jd` | tenant, device | [`JwtIdentity`](crate::jwt::JwtIdentity), also of deleted devices |
//! | `jf` | fingerprint | tenant and device of a JWT identity |
//! | `jr` | tenant, SHA-256 of `iss`, SHA-256 of the JWT ID | [`RevokedJwt`](crate::jwt::RevokedJwt) |
//! | `js` | tenant | the size of its `jr` rows since format 4, in bytes |
//! | `jb` | tenant, block number | a block of the Bloom filter of the revoked JWT IDs that have no `jr` row |
//! | `jx` | tenant | the name of a deleted tenant that still has JWT rows |
//! | `jk` | tenant, SHA-256 of `iss` | [`JwtKeyHistory`](crate::jwt::JwtKeyHistory) |
//! | `jm` | tenant, issuer | its `iss` at the audit entry that the migration to format 4 has reached |
//! | `yp` | tenant | [`RenewalPolicy`](crate::renewal::RenewalPolicy) |
//! | `yd` | tenant, device | [`EnrolmentToken`](crate::renewal::EnrolmentToken) |
//! | `yt` | fingerprint | tenant and device of an enrolment token |
//! | `yr` | id | [`Succession`](crate::renewal::Succession) |
//! | `ys` | id | the ids of the certificate's successors |
//! | `ya` | tenant, authority | –; before format 4: another authority has renewed a certificate below this one |
//! | `yx` | tenant, SHA-256 of the issuer's DER, id | –; before format 4: certificates with a successor from another issuer, until they are revoked with it |
//! | `yi` | id | [`Ancestry`](crate::renewal::Ancestry) |
//! | `yv` | kind, key of the item | the last [`LineageChange`] of each item in the view |
//! | `yn` | tenant, lineage | the numbers of certificates with that lineage |
//! | `yz` | tenant, time of issue, id | –; deleted certificates that are kept for their successors |
//! | `ym` | fingerprint | during the migration to format 4, the audit entry of a certificate without a row |
//! | `gp` | | the [gaps](crate::lineage::HistoryGap) in the history |
//! | `gj` | tenant, device (empty: any), SHA-256 of the selection | a transition that awaits lost certificates |
//! | `dd` | tenant, device | [`DeviceDenial`](crate::DeviceDenial) |
//! | `po` | tenant, policy | [`Policy`](crate::Policy) |
//! | `px` | tenant, attachment, policy | attachment and name of the policy |
//! | `np` | tenant | the number of attachments |
//! | `nq` | tenant | the number and the total size of the policies |
//! | `tm` | tenant, client-side topic | [`TopicMap`](crate::TopicMap) |
//! | `wh` | tenant, webhook | [`Webhook`](crate::webhook::Webhook) |
//! | `dn` | fingerprint | [`Denial`](crate::Denial): the denied set |
//! | `dx` | notAfter, fingerprint | – |
//! | `dp` | notAfter, fingerprint | a [`Denial`](crate::Denial) that was pruned from the denied set |
//! | `dh` | | the pruning horizon |
//! | `rp` | | progress of the migration to format 3 |
//! | `r4` | | progress of the migration to format 4 |
//! | `se` | key | value |
//! | `sh` | revision, key | the value of `lease` or `stale_grace` that the revision replaced |
//! | `sd` | tenant | –; tenants that follow the CRL distribution points in their certificates |
//! | `so` | key | the value of a [`ControlSetting`](crate::settings::control::ControlSetting) |
//! | `qu` | tenant (empty: the cluster) | [`QuotaSettings`](crate::settings::quota::QuotaSettings) |
//! | `fe` | feature | the revision since which the feature is in use |
//! | `no` | node | [`Node`](crate::Node) |
//! | `nf` | fingerprint | node |
//! | `nx` | node | [`NodeFence`](crate::NodeFence) |
//! | `dr` | name of broker nodes | [`Drained`](crate::Drained) |
//! | `ad` | administrator, and its tenant if the name is shared | [`Administrator`](crate::Administrator) |
//! | `df` | fingerprint | administrator |
//! | `si` | fingerprint | [`ConsoleSignIn`](crate::ConsoleSignIn) |
//! | `fk` | revision | [`KeptFence`](crate::KeptFence) |
//! | `fh` | | [`StoredFenceRange`](crate::StoredFenceRange) |
//! | `mf` | | the replica that bootstraps the message log |
//! | `ep` | first revision | [`Epoch`](crate::epoch::Epoch) |
//! | `ed` | fingerprint | a [`Denial`](crate::Denial) of a lost history, while its credential has no row |
//! | `ec` | id in a lost history | the certificate's fingerprint |
//! | `rb` | | [`RestoreState`](crate::RestoreState), until the audit log of the lost cluster was replayed |
//! | `rq` | idempotency key | the request's outcome |
//! | `rx` | expiry time of the outcome, idempotency key | – |
//! | `nr` | | the number of stored outcomes |
//! | `jt` | hash | [`JoinToken`](crate::JoinToken) |
//! | `tk` | | ticket keys |
//! | `kr` | | [`SealingKeys`](crate::key_rotation::SealingKeys) |
//! | `nu` | | [`ClusterRowCounts`](crate::query::ClusterRowCounts) of the cluster |
//! | `nt` | tenant | counts of a tenant |
//! | `na` | tenant, authority | certificates of an authority |
//! | `ah` | | number and hash of the last audit entry |
//! | `ap` | | number and hash of the last audit entry that was pruned |
//! | `an` | number | [`AuditEntry`](crate::AuditEntry) |

use sha2::{Digest, Sha256};

use crate::authority_path::RevokedSerial;
use crate::ids::{CertificateId, Fingerprint, Millis, NodeId, Revision, Serial, TokenId};
use crate::jwt::JwtIssuer;
use crate::lineage::{LineageChange, LineageId};
use crate::names::{
    AdministratorName, AuthorityName, CrlSourceName, DeviceName, LabelKey, LabelValue, NodeName, PolicyName,
    TenantName, Username,
};
use crate::policy::{Attachment, TopicMap};
use crate::x509::{CertificateSummary, CrlPartition, name_id};
use revoq_rows::ReadError;

/// A key under construction.
#[derive(Debug, Clone)]
pub(crate) struct RowKeyBuilder(Vec<u8>);

impl RowKeyBuilder {
    fn of(table: &[u8; 2]) -> RowKeyBuilder {
        let mut bytes = Vec::with_capacity(64);
        bytes.extend_from_slice(table);
        RowKeyBuilder(bytes)
    }

    fn text(mut self, text: impl AsRef<str>) -> RowKeyBuilder {
        self.0.extend_from_slice(text.as_ref().as_bytes());
        self.0.push(0);
        self
    }

    fn bytes(mut self, bytes: &[u8]) -> RowKeyBuilder {
        self.0.extend_from_slice(bytes);
        self
    }

    fn number(self, number: u64) -> RowKeyBuilder {
        self.bytes(&number.to_be_bytes())
    }

    fn serial(self, serial: &Serial) -> RowKeyBuilder {
        let length = u8::try_from(serial.as_bytes().len()).expect("a serial has at most 20 bytes");
        self.bytes(&[length]).bytes(serial.as_bytes())
    }

    fn end(self) -> Vec<u8> {
        self.0
    }
}

/// Parses the tenant name that follows the table prefix of a key.
pub(crate) fn tenant_of(key: &[u8]) -> Result<TenantName, ReadError> {
    let name = key.get(2..).and_then(|rest| rest.split(|&byte| byte == 0).next());
    let name = name.and_then(|name| std::str::from_utf8(name).ok()).and_then(|name| name.parse().ok());
    name.ok_or_else(|| ReadError(format!("key {} has no valid tenant name", key.escape_ascii())))
}

/// The key prefix of a whole table.
pub(crate) fn table(table: [u8; 2]) -> Vec<u8> {
    table.to_vec()
}

pub(crate) fn cluster() -> Vec<u8> {
    table(*b"cl")
}

pub(crate) fn sealing_keys() -> Vec<u8> {
    table(*b"kr")
}

pub(crate) const TENANTS: [u8; 2] = *b"te";

pub(crate) fn tenant(name: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&TENANTS).text(name).end()
}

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

pub(crate) fn crl_edition(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"pc").text(tenant).text(authority).end()
}

pub(crate) fn status_changed() -> Vec<u8> {
    table(*b"pg")
}

pub(crate) fn denied_since(row_key: &[u8]) -> Vec<u8> {
    RowKeyBuilder::of(b"pt").bytes(row_key).end()
}

pub(crate) fn authority_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"af").bytes(&fingerprint.0).end()
}

pub(crate) fn devices(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&DEVICES).text(tenant).end()
}

/// The key prefix of devices whose names start with `beginning`.
pub(crate) fn devices_named(tenant: &TenantName, beginning: &str) -> Vec<u8> {
    RowKeyBuilder::of(&DEVICES).text(tenant).bytes(beginning.as_bytes()).end()
}

pub(crate) fn device(tenant: &TenantName, name: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(&DEVICES).text(tenant).text(name).end()
}

pub(crate) fn labelled(tenant: &TenantName, key: &LabelKey, value: &LabelValue) -> Vec<u8> {
    RowKeyBuilder::of(b"la").text(tenant).text(key).text(value).end()
}

pub(crate) fn label(tenant: &TenantName, key: &LabelKey, value: &LabelValue, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(labelled(tenant, key, value)).text(device).end()
}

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

/// The hashes that stand for a DER name.
pub(crate) fn name_hashes(name: &[u8]) -> [Fingerprint; 2] {
    [name_id(name), Fingerprint::of(name)]
}

/// Certificates that were registered with an intermediate from this issuer; the id follows.
pub(crate) fn companion_issuer(issuer: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"ck").bytes(&issuer.0).end()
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

pub(crate) const INCOMPLETE: [u8; 2] = *b"cu";

/// Certificates that were restored without their DER; the id follows.
pub(crate) fn incomplete(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&INCOMPLETE).text(tenant).end()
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

pub(crate) const WEBHOOKS: [u8; 2] = *b"wh";

pub(crate) fn webhooks(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&WEBHOOKS).text(tenant).end()
}

pub(crate) fn webhook(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(webhooks(tenant)).text(name).end()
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

/// Appends the time of issue to an index prefix.
pub(crate) fn issued(prefix: Vec<u8>, issued: Millis) -> Vec<u8> {
    RowKeyBuilder(prefix).number(issued.0).end()
}

/// Appends the certificate id to an index prefix.
pub(crate) fn with_id(prefix: Vec<u8>, id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder(prefix).bytes(&id.0).end()
}

pub(crate) fn passwords(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"pw").text(tenant).end()
}

pub(crate) fn password(tenant: &TenantName, username: &Username) -> Vec<u8> {
    RowKeyBuilder(passwords(tenant)).text(username).end()
}

pub(crate) fn password_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"pf").bytes(&fingerprint.0).end()
}

pub(crate) fn passwords_of_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(b"pd").text(tenant).text(device).end()
}

pub(crate) fn password_of_device(tenant: &TenantName, device: &DeviceName, username: &Username) -> Vec<u8> {
    RowKeyBuilder(passwords_of_device(tenant, device)).text(username).end()
}

pub(crate) const TOKENS: [u8; 2] = *b"to";

pub(crate) fn token(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&TOKENS).bytes(&fingerprint.0).end()
}

/// The key prefix of the token with this id.
pub(crate) fn token_by_id(id: &TokenId) -> Vec<u8> {
    RowKeyBuilder::of(&TOKENS).bytes(&id.0).end()
}

pub(crate) fn tokens(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"td").text(tenant).end()
}

pub(crate) fn tokens_of_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(tokens(tenant)).text(device).end()
}

pub(crate) fn token_of_device(tenant: &TenantName, device: &DeviceName, token: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder(tokens_of_device(tenant, device)).bytes(&token.0).end()
}

pub(crate) const JWT_ISSUERS: [u8; 2] = *b"ji";
pub(crate) const JWT_ISSUERS_CREATED: [u8; 2] = *b"jn";
pub(crate) const JWT_IDENTITIES: [u8; 2] = *b"jd";
pub(crate) const REVOKED_JWTS: [u8; 2] = *b"jr";
pub(crate) const JWT_KEY_HISTORIES: [u8; 2] = *b"jk";
pub(crate) const JWT_PAST_ISSUERS: [u8; 2] = *b"jm";
pub(crate) const REVOKED_JWT_BYTES: [u8; 2] = *b"js";
pub(crate) const REVOKED_JWT_FILTER: [u8; 2] = *b"jb";
pub(crate) const JWT_REMOVALS: [u8; 2] = *b"jx";

/// A tenant's rows in one of the tables above.
pub(crate) fn jwt_rows(table: [u8; 2], tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&table).text(tenant).end()
}

pub(crate) fn jwt_issuer(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_ISSUERS, tenant)).text(name).end()
}

pub(crate) fn jwt_key_history(tenant: &TenantName, iss: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_KEY_HISTORIES, tenant)).bytes(&Sha256::digest(iss)).end()
}

pub(crate) fn jwt_past_issuer(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_PAST_ISSUERS, tenant)).text(name).end()
}

pub(crate) fn jwt_identity(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_IDENTITIES, tenant)).text(device).end()
}

pub(crate) fn jwt_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"jf").bytes(&fingerprint.0).end()
}

pub(crate) fn revoked_jwt(issuer: &JwtIssuer, id: &str) -> Vec<u8> {
    RowKeyBuilder(revoked_jwts(issuer)).bytes(&Sha256::digest(id)).end()
}

pub(crate) fn revoked_jwt_block(tenant: &TenantName, block: u16) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(REVOKED_JWT_FILTER, tenant)).bytes(&block.to_be_bytes()).end()
}

pub(crate) fn revoked_jwts(issuer: &JwtIssuer) -> Vec<u8> {
    let key = RowKeyBuilder(jwt_rows(REVOKED_JWTS, &issuer.tenant));
    key.bytes(&Sha256::digest(&issuer.config.issuer)).end()
}

pub(crate) const POLICIES: [u8; 2] = *b"po";

pub(crate) fn policies(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&POLICIES).text(tenant).end()
}

pub(crate) fn policy(tenant: &TenantName, name: &PolicyName) -> Vec<u8> {
    RowKeyBuilder(policies(tenant)).text(name).end()
}

pub(crate) const TOPIC_MAPS: [u8; 2] = *b"tm";

pub(crate) fn topic_maps(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&TOPIC_MAPS).text(tenant).end()
}

pub(crate) fn topic_map(tenant: &TenantName, map: &TopicMap) -> Vec<u8> {
    RowKeyBuilder(topic_maps(tenant)).text(map.key()).end()
}

pub(crate) const ATTACHMENTS: [u8; 2] = *b"px";

pub(crate) fn attachments(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&ATTACHMENTS).text(tenant).end()
}

/// Policies with a given attachment; the policy name follows. A label value is prefixed with `=` to
/// distinguish an empty value from none.
pub(crate) fn attached(tenant: &TenantName, attachment: &Attachment) -> Vec<u8> {
    let key = RowKeyBuilder(attachments(tenant));
    match attachment {
        Attachment::Device(device) => key.text("d").text(device),
        Attachment::Label(label, value) => {
            let value = value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
            key.text("l").text(label).text(value)
        }
        Attachment::Tenant => key.text("t"),
    }
    .end()
}

pub(crate) fn attachment(tenant: &TenantName, attachment: &Attachment, policy: &PolicyName) -> Vec<u8> {
    RowKeyBuilder(attached(tenant, attachment)).text(policy).end()
}

pub(crate) fn policy_totals(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"nq").text(tenant).end()
}

pub(crate) fn attachment_count(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"np").text(tenant).end()
}

pub(crate) const DENIED: [u8; 2] = *b"dn";

pub(crate) fn denied(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&DENIED).bytes(&fingerprint.0).end()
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

pub(crate) fn labels_changed() -> Vec<u8> {
    table(*b"lc")
}

pub(crate) fn format_4() -> Vec<u8> {
    table(*b"r4")
}

pub(crate) fn repair() -> Vec<u8> {
    table(*b"rp")
}

pub(crate) fn setting(key: &str) -> Vec<u8> {
    RowKeyBuilder::of(b"se").text(key).end()
}

pub(crate) fn control_setting(key: &str) -> Vec<u8> {
    RowKeyBuilder::of(b"so").text(key).end()
}

pub(crate) const EVENT_SETTINGS: [u8; 2] = *b"sv";

pub(crate) fn event_setting(tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&EVENT_SETTINGS).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) const CRL_DISCOVERY: [u8; 2] = *b"sd";

pub(crate) fn crl_discovery(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&CRL_DISCOVERY).text(tenant).end()
}

pub(crate) const QUOTAS: [u8; 2] = *b"qu";

pub(crate) fn quota(tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&QUOTAS).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) const FEATURES: [u8; 2] = *b"fe";

pub(crate) fn feature(name: &str) -> Vec<u8> {
    RowKeyBuilder::of(&FEATURES).text(name).end()
}

pub(crate) const NODES: [u8; 2] = *b"no";

pub(crate) fn node(id: NodeId) -> Vec<u8> {
    RowKeyBuilder::of(&NODES).number(id.0).end()
}

pub(crate) fn node_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"nf").bytes(&fingerprint.0).end()
}

pub(crate) const NODE_FENCES: [u8; 2] = *b"nx";

pub(crate) fn node_fence(id: NodeId) -> Vec<u8> {
    RowKeyBuilder::of(&NODE_FENCES).number(id.0).end()
}

pub(crate) const DRAINED: [u8; 2] = *b"dr";

pub(crate) fn drained(name: &NodeName) -> Vec<u8> {
    RowKeyBuilder::of(&DRAINED).text(name).end()
}

pub(crate) const ADMINISTRATORS: [u8; 2] = *b"ad";

pub(crate) fn administrator(name: &AdministratorName) -> Vec<u8> {
    RowKeyBuilder::of(&ADMINISTRATORS).text(name).end()
}

/// The key of an administrator whose name is also used in another tenant. [`administrator`] is a prefix of
/// it.
pub(crate) fn administrator_within(name: &AdministratorName, tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&ADMINISTRATORS).text(name).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) fn administrator_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"df").bytes(&fingerprint.0).end()
}

pub(crate) const SIGN_INS: [u8; 2] = *b"si";

pub(crate) fn sign_in(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&SIGN_INS).bytes(&fingerprint.0).end()
}

pub(crate) const KEPT_FENCES: [u8; 2] = *b"fk";

pub(crate) fn kept_fence(revision: Revision) -> Vec<u8> {
    RowKeyBuilder::of(&KEPT_FENCES).number(revision.0).end()
}

pub(crate) fn kept_fences() -> Vec<u8> {
    table(*b"fh")
}

pub(crate) fn message_log_bootstrap_replica() -> Vec<u8> {
    table(*b"mf")
}

pub(crate) fn restored() -> Vec<u8> {
    table(*b"rb")
}

pub(crate) const REPLACED_SETTINGS: [u8; 2] = *b"sh";

pub(crate) fn replaced_setting(revision: Revision, key: &str) -> Vec<u8> {
    RowKeyBuilder::of(&REPLACED_SETTINGS).number(revision.0).text(key).end()
}

pub(crate) const EPOCHS: [u8; 2] = *b"ep";

pub(crate) fn epoch(first: Revision) -> Vec<u8> {
    RowKeyBuilder::of(&EPOCHS).number(first.0).end()
}

pub(crate) fn lost_denial(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"ed").bytes(&fingerprint.0).end()
}

pub(crate) fn confirmed_rule(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"er").text(tenant).text(authority).end()
}

pub(crate) fn lost_certificate_id(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"ec").bytes(&id.0).end()
}

pub(crate) fn desired_replicas() -> Vec<u8> {
    table(*b"rs")
}

pub(crate) const JOIN_TOKENS: [u8; 2] = *b"jt";

pub(crate) fn join_token(hash: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder::of(&JOIN_TOKENS).bytes(hash).end()
}

pub(crate) fn request(key: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder::of(b"rq").bytes(key).end()
}

/// Stored request outcomes by expiry time; the idempotency key follows.
pub(crate) fn requests_until(time: Millis) -> Vec<u8> {
    RowKeyBuilder::of(b"rx").number(time.0).end()
}

pub(crate) fn request_until(until: Millis, key: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder(requests_until(until)).bytes(key).end()
}

pub(crate) fn stored_outcome_count() -> Vec<u8> {
    table(*b"nr")
}

pub(crate) fn ticket_keys() -> Vec<u8> {
    table(*b"tk")
}

pub(crate) fn counts() -> Vec<u8> {
    table(*b"nu")
}

pub(crate) fn tenant_counts(name: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"nt").text(name).end()
}

pub(crate) fn authority_count(tenant: &TenantName, name: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"na").text(tenant).text(name).end()
}

pub(crate) fn audit_head() -> Vec<u8> {
    table(*b"ah")
}

pub(crate) fn audit_pruned() -> Vec<u8> {
    table(*b"ap")
}

pub(crate) const AUDIT: [u8; 2] = *b"an";

pub(crate) fn audit(number: u64) -> Vec<u8> {
    RowKeyBuilder::of(&AUDIT).number(number).end()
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

pub(crate) const DEVICES: [u8; 2] = *b"de";
pub(crate) const DENIED_DEVICES: [u8; 2] = *b"dd";

pub(crate) fn denied_device(tenant: &TenantName, name: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(&DENIED_DEVICES).text(tenant).text(name).end()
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

pub(crate) const AUDITED_CERTIFICATES: [u8; 2] = *b"ym";

pub(crate) fn audited_certificate(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&AUDITED_CERTIFICATES).bytes(&fingerprint.0).end()
}

pub(crate) fn history_gaps() -> Vec<u8> {
    table(*b"gp")
}

pub(crate) fn pending_transitions(tenant: &TenantName, device: Option<&DeviceName>) -> Vec<u8> {
    RowKeyBuilder::of(b"gj").text(tenant).text(device.map_or("", DeviceName::as_str)).end()
}

pub(crate) fn succession(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"yr").bytes(&id.0).end()
}

pub(crate) fn successors(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"ys").bytes(&id.0).end()
}

pub(crate) const EXCHANGED: [u8; 2] = *b"yx";

pub(crate) fn exchanged_in(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&EXCHANGED).text(tenant).end()
}

pub(crate) fn exchanged(tenant: &TenantName, issuer: &[u8]) -> Vec<u8> {
    RowKeyBuilder(exchanged_in(tenant)).bytes(&Sha256::digest(issuer)).end()
}

pub(crate) fn renewed_elsewhere(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"ya").text(tenant).text(authority).end()
}
