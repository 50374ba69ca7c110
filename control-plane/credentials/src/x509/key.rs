//! Public key types, and which of them a device can authenticate with.

use std::fmt;

use aws_lc_rs::signature::{self, ParsedPublicKey, VerificationAlgorithm};
use x509_parser::asn1_rs::Tag;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::dotted;

/// The supported key types, for messages.
pub const SUPPORTED_KEYS: &str =
    "supported keys are RSA of 2048 to 8192 bits, P-256, P-384, P-521, Ed25519 and ML-DSA";

const RSA: &str = "1.2.840.113549.1.1.1";
const RSA_BITS_MIN: usize = 2_048;
const RSA_BITS_MAX: usize = 8_192;

type OptionalVerificationAlgorithm = Option<&'static dyn VerificationAlgorithm>;

/// Key algorithms by OID or curve OID, each with its name and, if rustls supports it, an algorithm that
/// parses the key.
static KEY_ALGORITHMS: [(&str, &str, OptionalVerificationAlgorithm); 19] = [
    (RSA, "RSA", Some(&signature::RSA_PSS_2048_8192_SHA256)),
    ("1.2.840.10045.3.1.7", "P-256", Some(&signature::ECDSA_P256_SHA256_ASN1)),
    ("1.3.132.0.34", "P-384", Some(&signature::ECDSA_P384_SHA384_ASN1)),
    ("1.3.132.0.35", "P-521", Some(&signature::ECDSA_P521_SHA512_ASN1)),
    ("1.3.101.112", "Ed25519", Some(&signature::ED25519)),
    ("2.16.840.1.101.3.4.3.17", "ML-DSA-44", Some(&signature::ML_DSA_44)),
    ("2.16.840.1.101.3.4.3.18", "ML-DSA-65", Some(&signature::ML_DSA_65)),
    ("2.16.840.1.101.3.4.3.19", "ML-DSA-87", Some(&signature::ML_DSA_87)),
    ("1.2.840.113549.1.1.10", "RSA-PSS", None),
    ("1.2.840.10045.3.1.1", "P-192", None),
    ("1.3.132.0.33", "P-224", None),
    ("1.3.132.0.10", "secp256k1", None),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1", None),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1", None),
    ("1.3.36.3.3.2.8.1.1.13", "brainpoolP512r1", None),
    ("1.2.840.10040.4.1", "DSA", None),
    ("1.3.101.110", "X25519", None),
    ("1.3.101.111", "X448", None),
    ("1.3.101.113", "Ed448", None),
];

/// The type of a public key. Displayed as `RSA of 2048 bits`, `P-256` or `Ed448`, for example.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PublicKeyType {
    name: &'static str,
    /// The modulus length of an RSA key.
    bits: Option<usize>,
    can_authenticate: bool,
}

impl PublicKeyType {
    /// Determines the type of a public key.
    pub fn of(key: &SubjectPublicKeyInfo<'_>) -> PublicKeyType {
        let algorithm = dotted(&key.algorithm.algorithm);
        let parameters = key.algorithm.parameters.as_ref();
        let parsed = key.parsed();
        let (oid, bits) = match &parsed {
            Ok(PublicKey::RSA(rsa)) => (algorithm, Some(bit_length(rsa.modulus))),
            Ok(PublicKey::EC(_)) => {
                let curve = parameters.and_then(|parameters| parameters.as_oid().ok());
                (curve.map_or_default(|oid| dotted(&oid)), None)
            }
            _ => (algorithm, None),
        };
        let Some((_, name, reads)) = KEY_ALGORITHMS.iter().find(|(known, ..)| *known == oid) else {
            return PublicKeyType { name: "unknown key", bits: None, can_authenticate: false };
        };
        // The identifier must match the standards exactly: NULL parameters for RSA, no extra ones otherwise.
        let is_usual = match &parsed {
            Ok(PublicKey::RSA(_)) => parameters.is_some_and(|parameters| parameters.tag() == Tag::Null),
            Ok(PublicKey::EC(_)) => true,
            _ => parameters.is_none(),
        };
        let has_size = bits.is_none_or(|bits| (RSA_BITS_MIN..=RSA_BITS_MAX).contains(&bits));
        let is_read = reads
            .is_some_and(|algorithm| ParsedPublicKey::new(algorithm, &key.subject_public_key.data).is_ok());
        PublicKeyType { name, bits, can_authenticate: is_usual && has_size && is_read }
    }

    /// Whether broker nodes can verify signatures made with this key.
    pub fn can_authenticate(self) -> bool {
        self.can_authenticate
    }
}

impl fmt::Display for PublicKeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bits {
            Some(bits) => write!(f, "{} of {bits} bits", self.name),
            None => f.write_str(self.name),
        }
    }
}

/// The bit length of a big-endian number, ignoring leading zeros.
pub(super) fn bit_length(number: &[u8]) -> usize {
    let start = number.iter().position(|&byte| byte != 0).unwrap_or(number.len());
    match &number[start..] {
        [] => 0,
        digits @ [first, ..] => digits.len() * 8 - first.leading_zeros() as usize,
    }
}
