//! [Row keys](crate::keys) for the data of releases up to 0.4.0, and for its migrations.
//!
//! | table | key | row |
//! |---|---|---|
//! | `jm` | tenant, issuer | its `iss` at the audit entry that the migration to format 4 has reached |
//! | `ya` | tenant, authority | –; before format 4: another authority has renewed a certificate below this one |
//! | `yx` | tenant, SHA-256 of the issuer's DER, id | –; before format 4: certificates with a successor from another issuer, until they are revoked with it |
//! | `ym` | fingerprint, or SHA-256 of an audit subject | during the migration to format 4, the audit entry of a certificate without a row, or of an authority's rule |
//! | `ga` | tenant, kind, device name or label or time of issue, id | [`Alias`](crate::certificates::Alias) |
//! | `gb` | tenant, device with an alias | [`AliasedDevice`](crate::certificates::AliasedDevice) |
//! | `gc` | fingerprint, id | the names and labels that rules derive for a certificate whose registration may have been lost |
//! | `gd` | tenant, another device name that such a certificate may have had, id | – |
//! | `gn` | – | the number of rows in `ga` |
//! | `dm` | tenant (empty: any) | the denials that missed a [future date](crate::query::future_dates) |
//! | `er` | tenant, authority | the confirmation of a first-use rule after a recovery |
//! | `eu` | tenant, authority | whether its issuers are confirmed, or since when that is needed |
//! | `ew` | tenant, issuer name | whether a manual registration of an older certificate had no authority |
//! | `ey` | tenant | the first such registration without an authority since the last confirmation of issuers |
//! | `ev` | tenant | the last revision at which a CA may have restored a lost path |
//! | `eo` | tenant, subject name, SHA-256 of the templates | a first-use rule that a CA has had since a recovery |
//! | `eq` | tenant, authority | the revision of new templates, and the key in `ca`, `cn` or `yz` from which certificates lack their aliases |

use revoq_credentials::{
    AuthorityName, CertificateId, DeviceName, Fingerprint, LabelKey, LabelValue, TenantName,
};
use sha2::{Digest, Sha256};

use crate::certificates::keys::with_id;
use crate::keys::{RowKeyBuilder, table};
use crate::logins::keys::jwt_rows;

pub(crate) const JWT_PAST_ISSUERS: [u8; 2] = *b"jm";

pub(crate) fn jwt_past_issuer(tenant: &TenantName, name: &str) -> Vec<u8> {
    RowKeyBuilder(jwt_rows(JWT_PAST_ISSUERS, tenant)).text(name).end()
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

pub(crate) fn past_rules(tenant: &TenantName, subject: Option<&Fingerprint>) -> Vec<u8> {
    subject.iter().fold(RowKeyBuilder::of(b"eo").text(tenant), |key, subject| key.bytes(&subject.0)).end()
}

pub(crate) fn alias_update(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"eq").text(tenant).text(authority).end()
}

pub(crate) fn confirmed_rule(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"er").text(tenant).text(authority).end()
}

pub(crate) fn issuer_confirmation(tenant: &TenantName, authority: &AuthorityName) -> Vec<u8> {
    RowKeyBuilder::of(b"eu").text(tenant).text(authority).end()
}

pub(crate) fn manual_issuers(tenant: &TenantName, issuer: Option<&Fingerprint>) -> Vec<u8> {
    issuer.iter().fold(RowKeyBuilder::of(b"ew").text(tenant), |key, issuer| key.bytes(&issuer.0)).end()
}

pub(crate) fn unknown_issuer(tenant: Option<&TenantName>) -> Vec<u8> {
    tenant.iter().fold(RowKeyBuilder::of(b"ey"), |key, tenant| key.text(*tenant)).end()
}

pub(crate) const PATH_EXTENDED: [u8; 2] = *b"ev";

pub(crate) fn path_extended(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&PATH_EXTENDED).text(tenant).end()
}

pub(crate) fn aliases(tenant: Option<&TenantName>) -> Vec<u8> {
    tenant.iter().fold(RowKeyBuilder::of(b"ga"), |key, tenant| key.text(*tenant)).end()
}

pub(crate) fn name_aliases(tenant: &TenantName, name: Option<&DeviceName>) -> Vec<u8> {
    name.iter().fold(RowKeyBuilder(aliases(Some(tenant))).text("name"), |key, name| key.text(*name)).end()
}

pub(crate) fn label_aliases(tenant: &TenantName, key: &LabelKey, value: &LabelValue) -> Vec<u8> {
    RowKeyBuilder(aliases(Some(tenant))).text("label").text(key).text(value).end()
}

pub(crate) fn time_aliases(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder(aliases(Some(tenant))).text("time").end()
}

pub(crate) fn alias_count() -> Vec<u8> {
    table(*b"gn")
}

pub(crate) fn aliased_device(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(b"gb").text(tenant).text(device).end()
}

pub(crate) fn reregistrations(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"gc").bytes(&fingerprint.0).end()
}

pub(crate) fn reregistration(fingerprint: &Fingerprint, id: &CertificateId) -> Vec<u8> {
    with_id(reregistrations(fingerprint), id)
}

pub(crate) fn renamed_from(tenant: &TenantName, device: &DeviceName) -> Vec<u8> {
    RowKeyBuilder::of(b"gd").text(tenant).text(device).end()
}

pub(crate) fn missed_dates(scope: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(b"dm").text(scope.map_or("", TenantName::as_str)).end()
}
