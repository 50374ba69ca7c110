//! Identifies the signer of a certificate.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::CertificateSummary;

/// Signature algorithms, common ones first. Weak algorithms are included, because the list is used to
/// identify the signer, not to establish trust.
static ALGORITHMS: [&dyn VerificationAlgorithm; 23] = [
    &signature::ECDSA_P256_SHA256_ASN1,
    &signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
    &signature::ECDSA_P384_SHA384_ASN1,
    &signature::RSA_PKCS1_2048_8192_SHA384,
    &signature::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
    &signature::ED25519,
    &signature::RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY,
    &signature::RSA_PSS_2048_8192_SHA256,
    &signature::RSA_PSS_2048_8192_SHA384,
    &signature::RSA_PSS_2048_8192_SHA512,
    &signature::ECDSA_P256_SHA1_ASN1,
    &signature::ECDSA_P256_SHA384_ASN1,
    &signature::ECDSA_P256_SHA512_ASN1,
    &signature::ECDSA_P384_SHA256_ASN1,
    &signature::ECDSA_P384_SHA512_ASN1,
    &signature::ECDSA_P521_SHA256_ASN1,
    &signature::ECDSA_P521_SHA384_ASN1,
    &signature::ECDSA_P521_SHA512_ASN1,
    &signature::ECDSA_P521_SHA1_ASN1,
    &signature::ECDSA_P256K1_SHA256_ASN1,
    &signature::ML_DSA_44,
    &signature::ML_DSA_65,
    &signature::ML_DSA_87,
];

/// Whether a DER certificate names `signer` as its issuer and was signed with the key of `signer`. The name
/// alone is not enough: an authority that is renewed with a new key keeps its name.
pub fn is_signed_by(certificate: &[u8], signer: &[u8]) -> bool {
    let (Some(signed), Some(signer)) = (CertificateSummary::of(certificate), CertificateSummary::of(signer))
    else {
        return false;
    };
    signed.issuer == signer.subject && is_signed_with(certificate, &signer.public_key)
}

/// Whether a public key, as in [`CertificateSummary`], verifies the signature of a DER certificate.
pub(crate) fn is_signed_with(certificate: &[u8], key: &[u8]) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return false };
    let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    ALGORITHMS
        .iter()
        .any(|algorithm| UnparsedPublicKey::new(*algorithm, key).verify(signed, signature).is_ok())
}
