//! Reads and verifies the CRLs of external authorities (RFC 5280 section 5).
//!
//! The CRL parsers of the X.509 libraries either reject version 1 and delta CRLs, or allocate for every entry
//! and drop malformed ones. This module walks the DER instead, and keeps only serial numbers and reasons.

mod der;
mod distribution_points;
mod entries;
mod error;
mod extensions;
#[cfg(test)]
mod tests;
mod verify;

use std::borrow::Cow;

use revoq_credentials::limits::DISTINGUISHED_NAME_BYTES_MAX;
use revoq_credentials::{Fingerprint, Millis, pem, x509};
use revoq_proto::CRL_BYTES_MAX;
use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;

use der::{BIT_STRING, Cursor, EXPLICIT_0, INTEGER, SEQUENCE, Value};
pub use distribution_points::{DistributionPoints, is_http};
pub use entries::CrlEntries;
pub use error::CrlError;
use extensions::CrlExtensions;
pub use verify::VerifiedCrl;

const PEM_LABEL: &str = "X509 CRL";
/// The maximum number of dashes and non-ASCII bytes in PEM text. Each can make the decoder allocate.
const PEM_MARKS_MAX: usize = 65_536;

/// A CRL whose signature and entries have not been checked.
pub struct UnverifiedCrl<'a> {
    /// The DER of `tbsCertList`.
    signed: &'a [u8],
    /// The contents of the signature's `AlgorithmIdentifier`.
    algorithm: &'a [u8],
    signature: &'a [u8],
    issuer: String,
    issuer_id: Fingerprint,
    this_update: Millis,
    next_update: Option<Millis>,
    /// The contents of `revokedCertificates`.
    entries: &'a [u8],
    extensions: CrlExtensions,
}

impl<'a> UnverifiedCrl<'a> {
    /// Parses exactly one CRL.
    pub fn from_der(der: &'a [u8]) -> Result<UnverifiedCrl<'a>, CrlError> {
        let mut outer = outer_fields(der)?;
        let signed = outer.required(SEQUENCE)?;
        let algorithm = outer.required(SEQUENCE)?.contents;
        let [0, signature @ ..] = outer.last(BIT_STRING)? else {
            return Err(CrlError::Malformed("signatureValue"));
        };
        let mut fields = Cursor::new("tbsCertList", signed.contents);
        if fields.optional(INTEGER)?.is_some_and(|version| !matches!(version.contents, [0 | 1])) {
            return Err(CrlError::Malformed("version"));
        }
        if fields.required(SEQUENCE)?.contents != algorithm {
            return Err(CrlError::Malformed("signatureAlgorithm"));
        }
        let (issuer, issuer_id) = name(fields.required(SEQUENCE)?).ok_or(CrlError::Malformed("issuer"))?;
        let this_update = fields.time()?.and_then(millis).ok_or(CrlError::Malformed("thisUpdate"))?;
        let next_update = fields.time()?.map(|time| millis(time).ok_or(CrlError::Malformed("nextUpdate")));
        let next_update = next_update.transpose()?;
        let entries = fields.optional(SEQUENCE)?.map_or_default(|entries| entries.contents);
        let extensions = fields.optional(EXPLICIT_0)?.map(|all| CrlExtensions::read(all.contents));
        let signed = signed.der;
        let extensions = extensions.transpose()?.unwrap_or_default();
        fields.end()?;
        Ok(UnverifiedCrl {
            signed,
            algorithm,
            signature,
            issuer,
            issuer_id,
            this_update,
            next_update,
            entries,
            extensions,
        })
    }
}

/// Returns the DER of the one CRL in a file, which is DER or PEM.
pub fn decode(file: &[u8]) -> Result<Cow<'_, [u8]>, CrlError> {
    if file.len() > CRL_BYTES_MAX {
        return Err(CrlError::TooLarge);
    }
    if let [SEQUENCE, 0x81..=0x84, ..] = file {
        return Ok(Cow::Borrowed(file));
    }
    if file.iter().filter(|byte| **byte == b'-' || !byte.is_ascii()).count() > PEM_MARKS_MAX {
        return Err(CrlError::NotACrl);
    }
    let all =
        pem::der_or_all_pem("CRL", PEM_LABEL, file).map_err(|error| CrlError::Pem(error.to_string()))?;
    let [der] = <[_; 1]>::try_from(all).map_err(|all| CrlError::Several(all.len()))?;
    Ok(Cow::Owned(der))
}

fn outer_fields(der: &[u8]) -> Result<Cursor<'_>, CrlError> {
    let mut file = Cursor::new("CertificateList", der);
    let list = file.optional(SEQUENCE).map_err(|_| CrlError::Truncated)?.ok_or(CrlError::NotACrl)?;
    // Some servers append a line break.
    if !file.rest.trim_ascii().is_empty() {
        return Err(CrlError::TrailingBytes(file.rest.len()));
    }
    Ok(Cursor::new("CertificateList", list.contents))
}

fn name(Value { der, .. }: Value<'_>) -> Option<(String, Fingerprint)> {
    (der.len() <= DISTINGUISHED_NAME_BYTES_MAX)
        .then(|| Some((x509::name_text_of(der)?, x509::name_id(der))))?
}

fn millis(time: Value<'_>) -> Option<Millis> {
    let (_, time) = ASN1Time::from_der(time.der).ok()?;
    Some(Millis(u64::try_from(time.timestamp()).unwrap_or(0) * 1_000))
}
