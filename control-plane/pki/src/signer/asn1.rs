//! Signs the structures that `rcgen` cannot write, and reads stored CA certificates.

use rcgen::SigningKey;
use x509_cert::der::asn1::BitString;
use x509_cert::der::oid::db::rfc5912::ECDSA_WITH_SHA_256;
use x509_cert::der::{self, Encode};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer;

use super::{GeneratedKey, signing_error};
use crate::error::Error;

/// Returns the signature algorithm and the signature of a structure.
pub(super) fn sign(
    key: &GeneratedKey,
    content: &impl Encode,
) -> Result<(AlgorithmIdentifierOwned, BitString), Error> {
    let signature = key.pair().sign(&content.to_der().map_err(encoding_error)?).map_err(signing_error)?;
    let algorithm = AlgorithmIdentifierOwned { oid: ECDSA_WITH_SHA_256, parameters: None };
    Ok((algorithm, BitString::from_bytes(&signature).map_err(encoding_error)?))
}

pub(super) fn encoding_error(error: der::Error) -> Error {
    Error::Signing(error.to_string())
}

/// Parses a certificate that is known to be well-formed.
pub(super) fn ca_certificate(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let parsed = X509Certificate::from_der(der).map_err(|error| Error::corrupt("a CA certificate", error))?;
    Ok(parsed.1)
}

pub(super) fn subject_key_identifier<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}
