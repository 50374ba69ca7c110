//! The parts of a certificate that place it in a hierarchy.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;

use super::name_id::id_of;
use crate::ids::{Fingerprint, Serial};

/// The names, serial number and key of a certificate. Much cheaper to obtain than a
/// [`ParsedCertificate`](super::ParsedCertificate).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The issuer's [name id](super::name_id).
    pub issuer: Fingerprint,
    /// The subject's name id.
    pub subject: Fingerprint,
    /// SHA-256 of the issuer name's DER, by which format 3 compares names.
    pub exact_issuer: Fingerprint,
    /// SHA-256 of the subject name's DER.
    pub exact_subject: Fingerprint,
    /// The serial number; `None` if it is longer than RFC 5280 allows.
    pub serial: Option<Serial>,
    /// The contents of the `subjectPublicKey` bit string.
    pub public_key: Box<[u8]>,
    /// False if the certificate has a key usage that lacks keyCertSign (RFC 5280 section 4.2.1.3).
    pub may_sign_certificates: bool,
}

impl CertificateSummary {
    /// Reads a DER certificate; `None` if it is malformed.
    pub fn of(der: &[u8]) -> Option<CertificateSummary> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let usage = certificate.key_usage();
        Some(CertificateSummary {
            issuer: id_of(certificate.issuer()),
            subject: id_of(certificate.subject()),
            exact_issuer: Fingerprint::of(certificate.issuer().as_raw()),
            exact_subject: Fingerprint::of(certificate.subject().as_raw()),
            serial: Serial::from_bytes(certificate.raw_serial()).ok(),
            public_key: certificate.public_key().subject_public_key.data.as_ref().into(),
            may_sign_certificates: usage
                .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign())),
        })
    }

    /// The hashes that stand for the issuer's name in format 4 and in format 3.
    pub fn issuer_hashes(&self) -> [Fingerprint; 2] {
        [self.issuer, self.exact_issuer]
    }

    /// Whether issuer and subject are the same name, as in a root certificate.
    pub fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }
}

/// Hashes the authority key identifier and the signature algorithm, which tell apart CAs that share a name.
pub fn signer_hint(der: &[u8]) -> Option<Fingerprint> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let key = certificate.iter_extensions().find(|one| one.oid == OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER);
    let algorithm = certificate.signature_algorithm.algorithm.as_bytes();
    Some(Fingerprint::of(&[algorithm, key.map_or(&[][..], |key| key.value)].concat()))
}

/// A key identifier of 160 bits.
pub(crate) type KeyIdentifier = [u8; 20];

/// The identifiers that CAs commonly derive from a public key: method 1 of RFC 5280 section 4.2.1.2, and method 1
/// of RFC 7093 section 2.
pub(crate) fn key_identifiers(public_key: &[u8]) -> impl Iterator<Item = KeyIdentifier> {
    let algorithms = [&SHA1_FOR_LEGACY_USE_ONLY, &SHA256].into_iter();
    algorithms.filter_map(move |algorithm| digest(algorithm, public_key).as_ref().first_chunk().copied())
}

/// The authority key identifier of a DER certificate, if it has one of 160 bits.
pub(crate) fn authority_key_identifier(der: &[u8]) -> Option<KeyIdentifier> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(key) => key.key_identifier.as_ref()?.0.try_into().ok(),
        _ => None,
    })
}

/// Identifies the private key behind a DER certificate.
///
/// Public keys have the same id if the same private key can produce valid signatures for them. An elliptic
/// curve point and its negation share their x coordinate, whether compressed or not, and RSA keys with
/// different exponents share their modulus.
pub fn key_id(der: &[u8]) -> Option<Fingerprint> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let key = certificate.public_key();
    Some(match key.parsed().ok()? {
        PublicKey::RSA(rsa) => Fingerprint::of(rsa.modulus.strip_prefix(&[0]).unwrap_or(rsa.modulus)),
        PublicKey::EC(point) => match point.data() {
            [2 | 3, x @ ..] => Fingerprint::of(x),
            [_, both @ ..] => Fingerprint::of(&both[..both.len() / 2]),
            [] => return None,
        },
        _ => Fingerprint::of(&key.subject_public_key.data),
    })
}
