//! The extensions of a CRL (RFC 5280 section 5.2).

use revoq_credentials::Fingerprint;
use revoq_credentials::x509::CrlScope;
use revoq_state::revocation::crl::CrlNumber;

use super::CrlError;
use super::der::{Cursor, EXPLICIT_0, INTEGER, SEQUENCE};
use super::distribution_points::{FRESHEST_CRL, delta_url};

const ISSUER_ALT_NAME: &[u8] = &[0x55, 29, 18];
const CRL_NUMBER: &[u8] = &[0x55, 29, 20];
const DELTA_CRL_INDICATOR: &[u8] = &[0x55, 29, 27];
const ISSUING_DISTRIBUTION_POINT: &[u8] = &[0x55, 29, 28];
pub(super) const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[0x55, 29, 35];

/// The tags of the fields of an issuing distribution point.
const ONLY_USER_CERTS: u8 = 0x81;
const ONLY_CA_CERTS: u8 = 0x82;
const ONLY_SOME_REASONS: u8 = 0x83;
const INDIRECT_CRL: u8 = 0x84;
const ONLY_ATTRIBUTE_CERTS: u8 = 0x85;

#[derive(Default)]
pub(super) struct CrlExtensions {
    pub(super) number: Option<CrlNumber>,
    /// In a delta CRL, the number of the full CRL that it extends.
    pub(super) base: Option<CrlNumber>,
    pub(super) scope: Option<Fingerprint>,
    pub(super) scope_contents: Option<CrlScope>,
    pub(super) delta_url: Option<String>,
}

impl CrlExtensions {
    pub(super) fn read(der: &[u8]) -> Result<CrlExtensions, CrlError> {
        let mut all = Cursor::new("crlExtensions", Cursor::new("crlExtensions", der).last(SEQUENCE)?);
        let mut found = CrlExtensions::default();
        while let Some(extension) = all.extension()? {
            let value = extension.value;
            match extension.oid {
                CRL_NUMBER => set_once(&mut found.number, number("cRLNumber", value)?)?,
                DELTA_CRL_INDICATOR => set_once(&mut found.base, number("deltaCRLIndicator", value)?)?,
                ISSUING_DISTRIBUTION_POINT => {
                    set_once(&mut found.scope, scope(value)?)?;
                    found.scope_contents = CrlScope::of(value);
                }
                FRESHEST_CRL => found.delta_url = delta_url(value),
                AUTHORITY_KEY_IDENTIFIER | ISSUER_ALT_NAME => {}
                _ => extension.ignore()?,
            }
        }
        if found.base.is_some() && found.number.is_none() {
            return Err(CrlError::Malformed("cRLNumber"));
        }
        Ok(found)
    }
}

fn set_once<T>(place: &mut Option<T>, value: T) -> Result<(), CrlError> {
    if place.replace(value).is_some() { Err(CrlError::Malformed("crlExtensions")) } else { Ok(()) }
}

/// Reads the number as unsigned, because some CAs omit the leading zero byte that keeps it positive.
fn number(field: &'static str, der: &[u8]) -> Result<CrlNumber, CrlError> {
    CrlNumber::from_bytes(Cursor::new(field, der).last(INTEGER)?).ok_or(CrlError::Malformed(field))
}

fn scope(der: &[u8]) -> Result<Fingerprint, CrlError> {
    const FIELD: &str = "issuingDistributionPoint";
    let mut fields = Cursor::new(FIELD, Cursor::new(FIELD, der).last(SEQUENCE)?);
    for tag in [EXPLICIT_0, ONLY_USER_CERTS, ONLY_CA_CERTS, ONLY_SOME_REASONS] {
        fields.optional(tag)?;
    }
    if fields.flag(INDIRECT_CRL)? {
        return Err(CrlError::Indirect);
    }
    if fields.flag(ONLY_ATTRIBUTE_CERTS)? {
        return Err(CrlError::AttributeCertificates);
    }
    fields.end().map(|()| Fingerprint::of(der))
}
