//! The certificates of delegated OCSP responders (RFC 6960 section 4.2.2.2), with which anonymous requests need no
//! signature of an external key.

use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyUsagePurpose, SerialNumber, SubjectPublicKeyInfo,
};
use revoq_credentials::{Authority, Millis};
use revoq_state::authorities::ResponderCertificate;

use super::profile::date;
use super::{AuthorityPublicKey, Unsigned, not_before, random_serial, seconds, signing_error};
use crate::error::Error;

const RENEWAL_MS: u64 = 24 * 3_600_000;
const VALIDITY_MS: u64 = 7 * RENEWAL_MS;
/// `id-pkix-ocsp-nocheck`, whose value is NULL.
const NO_CHECK: [u64; 10] = [1, 3, 6, 1, 5, 5, 7, 48, 1, 5];

/// Whether a responder's certificate is more than a day old, or not valid yet.
pub fn is_due(certificate: &ResponderCertificate, now: Millis) -> bool {
    !(certificate.not_before..certificate.not_before.plus(RENEWAL_MS)).contains(&now)
}

/// A responder's certificate that awaits its signature.
pub struct UnsignedResponder {
    pub unsigned: Unsigned,
    not_before: Millis,
    not_after: Millis,
}

impl UnsignedResponder {
    pub fn new(
        authority: &Authority,
        key: &AuthorityPublicKey,
        now: Millis,
    ) -> Result<UnsignedResponder, Error> {
        let not_before = not_before(now).max(authority.not_before);
        let not_after = seconds(now.plus(VALIDITY_MS)).min(authority.not_after);
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "Revoq OCSP responder");
        params.serial_number = Some(SerialNumber::from_slice(&random_serial()?));
        params.not_before = date(not_before)?;
        params.not_after = date(not_after)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::OcspSigning];
        params.custom_extensions = vec![CustomExtension::from_oid_content(&NO_CHECK, vec![5, 0])];
        params.use_authority_key_identifier_extension = true;
        let key = SubjectPublicKeyInfo::from_der(&key.spki()).map_err(signing_error)?;
        let unsigned = Unsigned::issued_by(&authority.der, |issuer| params.signed_by(&key, issuer))?;
        Ok(UnsignedResponder { unsigned, not_before, not_after })
    }

    pub fn with_signature(&self, signature: &[u8]) -> Result<ResponderCertificate, Error> {
        let der = self.unsigned.with_signature(signature)?;
        Ok(ResponderCertificate { der, not_before: self.not_before, not_after: self.not_after })
    }
}
