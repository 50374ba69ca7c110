//! Signing requests (PKCS#10) with which an external CA certifies an issuing authority.

use std::collections::BTreeSet;

use revoq_credentials::{Authority, x509};
use x509_cert::der::asn1::{Ia5StringRef, OctetString, PrintableStringRef};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, Decode, Encode, Tag, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, KeyUsages};
use x509_cert::name::{Name, RelativeDistinguishedName};
use x509_cert::request::{CertReq, CertReqInfo, ExtensionReq, Version};

use super::asn1::{ca_certificate, encoding_error};
use super::{AuthorityPublicKey, SUBJECT_CHARACTERS_MAX, Unsigned};
use crate::error::Error;

const SUBJECT_BYTES_MAX: usize = 1_024;

/// The subject of an authority.
#[derive(Clone, Debug)]
pub struct AuthoritySubject(Name);

impl AuthoritySubject {
    /// Parses an RFC 4514 string. Spaces around the separators are allowed, because OpenSSL prints them.
    pub fn parse(text: &str) -> Result<AuthoritySubject, Error> {
        let invalid = |remedy: &str| Error::invalid("subject", text, remedy);
        if text.len() > SUBJECT_BYTES_MAX {
            return Err(invalid(&format!("use at most {SUBJECT_BYTES_MAX} bytes")));
        }
        let escaped = text.replace(r"\\", r"\5c").replace(r"\,", r"\2c");
        let attribute = |text: &str| {
            let (key, value) = text.split_once('=')?;
            format!("{}={}", key.trim(), value.trim()).parse().ok().filter(is_plain_attribute)
        };
        let attributes: Vec<_> = escaped.rsplit(',').map(attribute).collect::<Option<_>>().ok_or_else(|| {
            invalid(
                "write it as in `CN=Devices,O=Acme\\, Inc.,C=US`, with values of 1 to 64 characters and a \
                 backslash before each comma or plus sign in a value",
            )
        })?;
        // `rcgen` keeps one value per type when it writes the issuer of a certificate.
        let types: BTreeSet<_> = attributes.iter().flat_map(|one| one.0.iter()).map(|one| one.oid).collect();
        if types.len() < attributes.len() {
            return Err(invalid("use each attribute type only once"));
        }
        Ok(AuthoritySubject(attributes.into()))
    }

    /// Reads the subject of a stored DER request.
    pub fn of_request(csr: &[u8]) -> Result<AuthoritySubject, Error> {
        let request = CertReq::from_der(csr).map_err(|error| Error::corrupt("a signing request", error))?;
        Ok(AuthoritySubject(request.info.subject))
    }

    /// Builds the signing request for this subject and a key.
    pub fn request(self, key: AuthorityPublicKey) -> Result<Unsigned, Error> {
        let content = request_info(&key, self.0).and_then(|info| info.to_der());
        Ok(Unsigned::new(content.map_err(encoding_error)?, key))
    }

    /// Builds the signing request for the subject and the key of an existing authority.
    pub fn renewal_request(authority: &Authority) -> Result<Unsigned, Error> {
        let subject = Name::from_der(ca_certificate(&authority.der)?.subject().as_raw());
        AuthoritySubject(subject.map_err(encoding_error)?)
            .request(AuthorityPublicKey::of_certificate(&authority.der)?)
    }

    /// Formats the subject like those of certificates.
    pub fn text(&self) -> String {
        self.0.to_der().ok().and_then(|der| x509::name_text_of(&der)).unwrap_or_default()
    }
}

/// Whether a part of a name is a single attribute with a valid string.
fn is_plain_attribute(part: &RelativeDistinguishedName) -> bool {
    let [attribute] = part.0.as_slice() else { return false };
    let Ok(text) = std::str::from_utf8(attribute.value.value()) else { return false };
    let fits_type = match attribute.value.tag() {
        Tag::PrintableString => PrintableStringRef::new(text).is_ok(),
        Tag::Ia5String => Ia5StringRef::new(text).is_ok(),
        tag => tag == Tag::Utf8String,
    };
    fits_type
        && (1..=SUBJECT_CHARACTERS_MAX).contains(&text.chars().count())
        && !text.contains(char::is_control)
}

fn request_info(key: &AuthorityPublicKey, subject: Name) -> der::Result<CertReqInfo> {
    let extensions = ExtensionReq(vec![
        critical(&BasicConstraints { ca: true, path_len_constraint: Some(0) })?,
        // Some OCSP clients require digitalSignature.
        critical(&KeyUsage(KeyUsages::DigitalSignature | KeyUsages::KeyCertSign | KeyUsages::CRLSign))?,
    ]);
    Ok(CertReqInfo {
        version: Version::V1,
        subject,
        public_key: Decode::from_der(&key.spki())?,
        attributes: vec![extensions.try_into()?].try_into()?,
    })
}

fn critical<T: AssociatedOid + Encode>(value: &T) -> der::Result<Extension> {
    Ok(Extension { extn_id: T::OID, critical: true, extn_value: OctetString::new(value.to_der()?)? })
}
