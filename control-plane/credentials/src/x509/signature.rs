//! Identifies the signer of a certificate.

use std::cell::Cell;

use aws_lc_rs::signature::{self, ParsedPublicKey, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::AlgorithmIdentifier;

use super::key::bit_length;
use super::{CertificateSummary, dotted};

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

thread_local! {
    static CHECKS: Cell<u64> = const { Cell::new(0) };
}

/// How often this thread has called [`check_signature`]. Tests use it to bound the work of an operation.
pub fn signature_checks() -> u64 {
    CHECKS.get()
}

/// Whether a key made a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignatureCheck {
    /// The key made the signature.
    Valid,
    /// The algorithm, its parameters or the key are not supported. This counts for denial, never for admission.
    Unverifiable,
    /// The key did not make the signature.
    Invalid,
}

impl SignatureCheck {
    pub(crate) fn is_possible(self) -> bool {
        self != SignatureCheck::Invalid
    }
}

/// Whether a DER certificate names `signer` as its issuer and was signed with the key of `signer`. The name
/// alone is not enough: an authority that is renewed with a new key keeps its name.
pub fn is_signed_by(certificate: &[u8], signer: &[u8]) -> bool {
    check_issuer(certificate, signer) == SignatureCheck::Valid
}

/// Like [`is_signed_by`], but also true if that cannot be determined. Use it to deny, never to admit.
pub fn may_be_signed_by(certificate: &[u8], signer: &[u8]) -> bool {
    check_issuer(certificate, signer).is_possible()
}

fn check_issuer(certificate: &[u8], signer: &[u8]) -> SignatureCheck {
    match CertificateSummary::of(certificate).zip(CertificateSummary::of(signer)) {
        None => SignatureCheck::Unverifiable,
        Some((signed, signer)) if signed.issuer != signer.subject => SignatureCheck::Invalid,
        Some((_, signer)) => check_signature(certificate, &signer.public_key),
    }
}

/// Checks the signature of a DER certificate with a public key, as in [`CertificateSummary`]. `apply` depends on
/// the result, so supporting another algorithm needs a feature.
pub fn check_signature(certificate: &[u8], key: &[u8]) -> SignatureCheck {
    CHECKS.set(CHECKS.get() + 1);
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return SignatureCheck::Unverifiable;
    };
    let signed = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    if ALGORITHMS
        .iter()
        .any(|algorithm| UnparsedPublicKey::new(*algorithm, key).verify(signed, signature).is_ok())
    {
        SignatureCheck::Valid
    } else if Scheme::of(&certificate.signature_algorithm).is_decidable_with(key) {
        SignatureCheck::Invalid
    } else {
        SignatureCheck::Unverifiable
    }
}

/// Whether the signature of a DER certificate is either valid or invalid for every commonly used key.
pub(crate) fn has_common_signature(certificate: &[u8]) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, certificate)| {
        let scheme = Scheme::of(&certificate.signature_algorithm);
        matches!(scheme, Scheme::Rsa { bits_min: Some(_) } | Scheme::Ecdsa { is_sha_2: true } | Scheme::Fixed)
    })
}

/// A signature algorithm, by the keys for which [`ALGORITHMS`] implements it.
#[derive(Clone, Copy)]
enum Scheme {
    /// The size of the smallest supported key; `None` if the hash or the padding is not supported.
    Rsa {
        bits_min: Option<usize>,
    },
    /// Whether the hash is SHA-256, SHA-384 or SHA-512.
    Ecdsa {
        is_sha_2: bool,
    },
    /// Ed25519 and ML-DSA, which have no parameters.
    Fixed,
    Unknown,
}

impl Scheme {
    fn of(algorithm: &AlgorithmIdentifier<'_>) -> Scheme {
        match dotted(&algorithm.algorithm).rsplit_once('.').unwrap_or_default() {
            ("1.2.840.113549.1.1", number) => Scheme::Rsa {
                bits_min: match number {
                    "5" | "11" | "13" => Some(1_024),
                    "12" => Some(2_048),
                    "10" if has_standard_pss_parameters(algorithm) => Some(2_048),
                    _ => None,
                },
            },
            ("1.2.840.10045.4.3", "2" | "3" | "4") => Scheme::Ecdsa { is_sha_2: true },
            ("1.2.840.10045.4" | "1.2.840.10045.4.3", _) => Scheme::Ecdsa { is_sha_2: false },
            ("1.3.101", "112") | ("2.16.840.1.101.3.4.3", "17" | "18" | "19") => Scheme::Fixed,
            _ => Scheme::Unknown,
        }
    }

    /// Whether a failed verification proves that the key did not sign: the combination is supported, or the
    /// key is of another type.
    fn is_decidable_with(self, key: &[u8]) -> bool {
        match (self, key) {
            (Scheme::Rsa { bits_min }, [0x30, ..]) if key.len() > 64 => {
                let bits = RSAPublicKey::from_der(key).map_or(0, |(_, key)| bit_length(key.modulus));
                bits_min.is_some_and(|least| (least..=8_192).contains(&bits))
                    && ParsedPublicKey::new(&signature::RSA_PKCS1_2048_8192_SHA256, key).is_ok()
            }
            // The key does not name its curve, and only an uncompressed point reveals it.
            (Scheme::Ecdsa { is_sha_2 }, [form @ 2..=7, ..])
                if key.len() != signature::ED25519_PUBLIC_KEY_LEN =>
            {
                let curves = [
                    &signature::ECDSA_P256_SHA256_ASN1,
                    &signature::ECDSA_P384_SHA384_ASN1,
                    &signature::ECDSA_P521_SHA512_ASN1,
                ];
                is_sha_2
                    && *form == 4
                    && curves.into_iter().any(|curve| ParsedPublicKey::new(curve, key).is_ok())
            }
            (Scheme::Unknown, _) => false,
            _ => true,
        }
    }
}

/// Whether MGF1 uses the hash of the message, and the salt is as long as that hash.
fn has_standard_pss_parameters(algorithm: &AlgorithmIdentifier<'_>) -> bool {
    let Some(Ok(pss)) = algorithm.parameters.as_ref().map(RsaSsaPssParams::try_from) else { return false };
    let hash = dotted(pss.hash_algorithm_oid());
    let sha_2 = hash.strip_prefix("2.16.840.1.101.3.4.2.").unwrap_or_default();
    matches!((sha_2, pss.salt_length()), ("1", 32) | ("2", 48) | ("3", 64))
        && pss.trailer_field() == 1
        && pss
            .mask_gen_algorithm()
            .is_ok_and(|mask| dotted(&mask.mgf) == "1.2.840.113549.1.1.8" && dotted(&mask.hash) == hash)
}
