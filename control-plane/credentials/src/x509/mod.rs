//! A strict certificate parser. It accepts any possible client leaf, including self-signed, CA:TRUE and X.509
//! v1 certificates, and explains each rejection. Trust is decided elsewhere.

mod device_uri;
mod fields;
mod key;
mod name;
pub(crate) mod name_id;
mod partition;
mod path;
mod path_problem;
mod pkcs7;
mod signature;
mod spellings;
mod summary;
mod twin;
mod version_1;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::FromDer;
use x509_parser::time::ASN1Time;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::ids::{Fingerprint, Millis, Serial};
use crate::limits::{CERTIFICATE_BYTES_MAX, DISTINGUISHED_NAME_BYTES_MAX};
use crate::outcome::Refusal;
pub use device_uri::DeviceUri;
pub use fields::{Field, Fields};
pub use key::{PublicKeyType, SUPPORTED_KEYS};
pub use name::{name_text, name_text_of, normal_form, reversed, value_text};
pub use name_id::name_id;
pub use partition::{CrlPartition, CrlScope};
pub(crate) use path::is_direct_path;
pub use path::verify_path;
pub(crate) use path_problem::{quoted, unsupported_signature};
pub use pkcs7::Pkcs7Bundle;
pub(crate) use signature::has_common_signature;
pub use signature::{SignatureCheck, check_signature, is_signed_by, may_be_signed_by, signature_checks};
pub use spellings::{spellings, without_label};
pub use summary::{CertificateSummary, key_id, signer_hint};
pub(crate) use summary::{KeyIdentifier, authority_key_identifier, key_identifiers};
pub use twin::twin;

/// A parsed certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedCertificate {
    /// SHA-256 of the DER.
    pub fingerprint: Fingerprint,
    /// The serial number.
    pub serial: Serial,
    /// The issuer name, in DER.
    pub issuer: Vec<u8>,
    /// The issuer as an RFC 4514 string.
    pub issuer_text: String,
    /// The subject name, in DER.
    pub subject: Vec<u8>,
    /// The subject as an RFC 4514 string.
    pub subject_text: String,
    /// The subject's first common name.
    pub common_name: Option<String>,
    /// The start of the validity period. Times before 1970 become 1970.
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    pub not_after: Millis,
    /// The subject's `SubjectPublicKeyInfo`, in DER.
    pub spki: Vec<u8>,
    /// The type of the public key.
    pub key: PublicKeyType,
    /// The X.509 version: 1, 2 or 3.
    pub version: u8,
    /// Whether the basic constraints say CA:TRUE.
    pub is_ca: bool,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
}

impl ParsedCertificate {
    /// The device URI in a certificate issued by this cluster.
    pub fn device_uri(&self) -> Option<DeviceUri> {
        self.uris.iter().find_map(|uri| uri.parse().ok())
    }
}

/// The input is not exactly one valid DER certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum X509Error {
    /// The input is empty.
    #[error("the certificate is empty")]
    Empty,
    /// Longer than [`CERTIFICATE_BYTES_MAX`].
    #[error("the certificate has {0} bytes; the limit is {CERTIFICATE_BYTES_MAX}")]
    TooLong(usize),
    /// The input is PEM instead of DER.
    #[error("the certificate is PEM, but DER is required; convert it with `openssl x509 -outform der`")]
    Pem,
    /// More than one certificate, or trailing garbage.
    #[error("{0} bytes follow the certificate; give exactly one certificate in DER")]
    TrailingBytes(usize),
    /// Not a certificate.
    #[error("the bytes are not an X.509 certificate in DER: {0}")]
    Malformed(String),
    /// A field of the certificate cannot be used.
    #[error("the certificate's {field} cannot be used: {problem}")]
    Field {
        /// The field's name.
        field: &'static str,
        /// The reason.
        problem: String,
    },
}

impl From<X509Error> for Refusal {
    fn from(error: X509Error) -> Refusal {
        Refusal::invalid("certificate", "DER", error.to_string())
    }
}

/// Parses exactly one certificate.
pub fn parse(der: &[u8]) -> Result<ParsedCertificate, X509Error> {
    match der {
        [] => return Err(X509Error::Empty),
        long if long.len() > CERTIFICATE_BYTES_MAX => return Err(X509Error::TooLong(long.len())),
        pem if pem.trim_ascii_start().starts_with(b"-----BEGIN") => return Err(X509Error::Pem),
        _ => {}
    }
    let (rest, certificate) =
        X509Certificate::from_der(der).map_err(|error| X509Error::Malformed(describe(error)))?;
    if !rest.is_empty() {
        return Err(X509Error::TrailingBytes(rest.len()));
    }
    let issuer = certificate.issuer();
    let subject = certificate.subject();
    let validity = certificate.validity();
    let not_before = millis(validity.not_before);
    let not_after = millis(validity.not_after);
    if not_before > not_after {
        return Err(field("validity", format!("notBefore {not_before} is later than notAfter {not_after}")));
    }
    Ok(ParsedCertificate {
        fingerprint: Fingerprint::of(der),
        serial: Serial::from_bytes(certificate.raw_serial())
            .map_err(|error| field("serial number", error.to_string()))?,
        issuer: name_bytes("issuer", issuer.as_raw())?,
        issuer_text: name_text(issuer),
        subject: name_bytes("subject", subject.as_raw())?,
        subject_text: name_text(subject),
        common_name: subject.iter_common_name().next().and_then(value_text),
        not_before,
        not_after,
        spki: certificate.public_key().raw.to_vec(),
        key: key(certificate.public_key())?,
        version: version(&certificate)?,
        is_ca: is_ca(&certificate)?,
        uris: uris(&certificate)?,
    })
}

fn field(field: &'static str, problem: String) -> X509Error {
    X509Error::Field { field, problem }
}

fn describe(error: x509_parser::nom::Err<x509_parser::error::X509Error>) -> String {
    match error {
        x509_parser::nom::Err::Incomplete(_) => "the data is truncated".to_owned(),
        x509_parser::nom::Err::Error(error) | x509_parser::nom::Err::Failure(error) => error.to_string(),
    }
}

fn name_bytes(which: &'static str, der: &[u8]) -> Result<Vec<u8>, X509Error> {
    match der.len() {
        0..=DISTINGUISHED_NAME_BYTES_MAX => Ok(der.to_vec()),
        length => Err(field(which, format!("{length} bytes; the limit is {DISTINGUISHED_NAME_BYTES_MAX}"))),
    }
}

fn millis(time: ASN1Time) -> Millis {
    Millis(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000))
}

fn version(certificate: &X509Certificate<'_>) -> Result<u8, X509Error> {
    match certificate.version().0 {
        0 if !certificate.extensions().is_empty() => {
            Err(field("version", "a version 1 certificate cannot have extensions".to_owned()))
        }
        0 => Ok(1),
        1 => Ok(2),
        2 => Ok(3),
        other => Err(field("version", format!("the encoded value {other} is not 0, 1 or 2"))),
    }
}

fn is_ca(certificate: &X509Certificate<'_>) -> Result<bool, X509Error> {
    let constraints =
        certificate.basic_constraints().map_err(|error| field("basic constraints", error.to_string()))?;
    Ok(constraints.is_some_and(|constraints| constraints.value.ca))
}

fn uris(certificate: &X509Certificate<'_>) -> Result<Vec<String>, X509Error> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| field("subject alternative names", error.to_string()))?;
    let names = names.iter().flat_map(|extension| &extension.value.general_names);
    Ok(names
        .filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        })
        .collect())
}

fn key(spki: &SubjectPublicKeyInfo<'_>) -> Result<PublicKeyType, X509Error> {
    spki.parsed().map_err(|error| field("public key", error.to_string()))?;
    Ok(PublicKeyType::of(spki))
}

/// The dotted form of an OID.
fn dotted(oid: &Oid<'_>) -> String {
    oid.to_id_string()
}
